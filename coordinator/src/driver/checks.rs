//! Data quality checks of a job.
//!
//! The driver first prepares any other tables that the checks read. It then computes the statistics, evaluates each
//! check, and fetches example rows for failed checks.

use sheaf_dataflow::checks::{self, CheckOutcome, Known, Planned, Rows};
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::plan::{self, plan};
use sheaf_dataflow::times;
use sheaf_job::checks::no_look_ahead::Past;
use sheaf_job::{Job, Severity};
use sheaf_learn::statistics::examples::ExamplesOutput;
use sheaf_records::fault::Fault;

use super::{Driver, Part, phases};

/// The maximum number of failed checks for which example rows are fetched. Each one needs a pass over the data.
const LOOKED_AT: usize = 10;

/// Runs a job's checks over its prepared rows and other tables. Returns the outcomes in job file order.
pub async fn run(driver: &mut Driver, job: &Job, planned: &plan::Planned, dataset: &Dataset) -> Result<Vec<CheckOutcome>, Fault> {
    if job.checks.is_empty() {
        return Ok(Vec::new());
    }
    let mut groups = Vec::new();
    for (number, group) in checks::groups(job).into_iter().enumerate() {
        groups.push(match &group.rows {
            Rows::Prepared => (group, planned.schema.clone(), dataset.clone()),
            rows => {
                driver.part = Part::Check(number as u32);
                let dates = match rows {
                    Rows::Past(past) => dates(driver, job, past, planned, dataset).await?,
                    _ => Vec::new(),
                };
                let own = rows.job(job, &group.place(), Known { prepared: &planned.schema, dates: &dates })?;
                let planned = plan(&own, &driver.context.stores, driver.now_ns).await?;
                let dataset = phases::bring(driver, &own, &planned).await?;
                driver.part = Part::Job;
                (group, planned.schema, dataset)
            }
        });
    }
    if let Some(outcomes) = driver.enter("check", &format!("{} checks", job.checks.len())).await? {
        return Ok(outcomes);
    }
    let mut outcomes: Vec<(usize, CheckOutcome)> = Vec::new();
    for (group, schema, dataset) in &groups {
        let looked_at = outcomes.iter().filter(|(_, outcome)| outcome.examples.is_some()).count();
        let planned = Planned::new(job, group, schema).map_err(Fault::job)?;
        outcomes.extend(judge(driver, &planned, dataset, LOOKED_AT.saturating_sub(looked_at)).await?);
    }
    outcomes.sort_by_key(|(at, _)| *at);
    let outcomes: Vec<CheckOutcome> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    for outcome in outcomes.iter().filter(|o| !o.passed && o.severity == Severity::Warn) {
        driver.warn(format!("check `{}`: {}", outcome.name, outcome.message));
    }
    driver.finish(&outcomes).await?;
    Ok(outcomes)
}

/// Returns the past dates at which the look-ahead check recomputes the rows.
async fn dates(
    driver: &mut Driver,
    job: &Job,
    past: &Past,
    planned: &plan::Planned,
    dataset: &Dataset,
) -> Result<Vec<i64>, Fault> {
    if let Some(dates) = driver.enter("look for dates", "").await? {
        return Ok(dates);
    }
    let request = checks::dates(job, past, &planned.schema)?;
    let found = phases::measure(driver, dataset, request.clone(), false).await?.0;
    let dates = times::found(&request, found)?;
    driver.finish(&dates).await?;
    Ok(dates)
}

/// Evaluates a group of checks, and fetches example rows for at most `examples_left` failed ones.
async fn judge(
    driver: &mut Driver,
    planned: &Planned<'_>,
    dataset: &Dataset,
    mut looks: usize,
) -> Result<Vec<(usize, CheckOutcome)>, Fault> {
    let mut results = if dataset.rows() == 0 { planned.of_no_rows() } else { Vec::new() };
    for request in planned.requests().into_iter().filter(|_| dataset.rows() > 0) {
        results.push(phases::measure(driver, dataset, request, false).await?.0);
    }
    let mut outcomes = Vec::new();
    for mut judged in planned.judge(&results)? {
        if let Some(request) = planned.look(&judged).filter(|_| looks > 0) {
            looks -= 1;
            let (value, _) = phases::measure(driver, dataset, request, false).await?;
            let examples: ExamplesOutput =
                serde_json::from_value(value).map_err(|e| Fault::internal(format!("read the rows that fail a check: {e}")))?;
            judged.outcome.examples = Some(examples).filter(|examples| !examples.rows.is_empty());
        }
        outcomes.push((judged.at, judged.outcome));
    }
    Ok(outcomes)
}
