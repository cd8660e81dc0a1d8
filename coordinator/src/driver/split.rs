//! Train/test splits that depend on the data: time boundaries, stratification cut points, and the assignment of groups
//! to folds.

use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::plan::Planned;
use sheaf_dataflow::{group_folds, strata, times};
use sheaf_job::features::Type;
use sheaf_job::{GroupFolds, Job, Split, Strata, TimeSplit, written_time};
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_records::fault::Fault;

use super::{Driver, phases};

/// Returns the job with the data-dependent parts of its split resolved.
pub async fn settle(driver: &mut Driver, job: &Job, planned: &Planned, dataset: &Dataset) -> Result<Job, Fault> {
    let settled = match &job.split {
        Some(Split::Time(split)) => by_time(driver, job, split, planned, dataset).await?,
        Some(split @ Split::Random { strata: Some(strata), .. }) => {
            by_class(driver, job, (split, strata), planned, dataset).await?
        }
        Some(split) => by_group(driver, job, split, planned, dataset).await?,
        None => return Ok(job.clone()),
    };
    Ok(Job { split: Some(settled), ..job.clone() })
}

async fn by_time(
    driver: &mut Driver,
    job: &Job,
    split: &TimeSplit,
    planned: &Planned,
    dataset: &Dataset,
) -> Result<Split, Fault> {
    let settled = match driver.enter::<TimeSplit>("split", "by time").await? {
        Some(settled) => settled,
        None => {
            let column = split.column.as_ref().or(job.columns.time.as_ref());
            let request = times::look(column.map_or("", String::as_str), &planned.schema, &split.shares());
            let found = phases::measure(driver, dataset, request.clone(), false).await?.0;
            let dates = request.view.columns.iter().any(|(name, ty)| Some(name) == column && *ty == Type::Date);
            let settled = TimeSplit { dates, ..split.clone() }.settle(&times::found(&request, found)?)?;
            driver.finish(&settled).await?;
            settled
        }
    };
    driver.show(Watch::Note(v1::Note { text: told(&settled) }));
    Ok(Split::Time(settled))
}

async fn by_class(
    driver: &mut Driver,
    job: &Job,
    (split, strata): (&Split, &Strata),
    planned: &Planned,
    dataset: &Dataset,
) -> Result<Split, Fault> {
    let Split::Random { test, validation, seed, folds, .. } = split else { return Ok(split.clone()) };
    let cuts = match driver.enter::<Vec<strata::Cuts>>("split", "by class").await? {
        Some(cuts) => cuts,
        None => {
            let column = strata.column.as_ref().or(job.columns.target.as_ref()).map_or("", String::as_str);
            let request = strata::look(column, &planned.schema, seed.unwrap_or(job.seed), &shares(*test, *validation, *folds));
            let found = phases::measure(driver, dataset, request.clone(), false).await?.0;
            let cuts = strata::found(&request, found)?;
            driver.finish(&cuts).await?;
            cuts
        }
    };
    let strata = Some(Strata { cuts, ..strata.clone() });
    Ok(Split::Random { test: *test, validation: *validation, seed: *seed, folds: *folds, strata, groups: Vec::new() })
}

/// Assigns groups to folds, if the job has both.
async fn by_group(driver: &mut Driver, job: &Job, split: &Split, planned: &Planned, dataset: &Dataset) -> Result<Split, Fault> {
    let mut split = split.clone();
    let Some(column) = job.fold_group().filter(|_| job.folds().is_some()) else { return Ok(split) };
    // A job that was started by an older release has no such phase in its journal, and continues with hashed folds.
    if driver.journal.name(driver.phase).is_some_and(|name| name != "split") {
        return Ok(split);
    }
    let assigned = match driver.enter::<GroupFolds>("split", "by group").await? {
        Some(assigned) => assigned,
        None => {
            let request = group_folds::count_request(job, column, &planned.schema);
            let counted = phases::measure(driver, dataset, request, false).await?.0;
            let assigned = group_folds::assign_groups(job, column, counted)?;
            driver.finish(&assigned).await?;
            assigned
        }
    };
    if let Split::Random { groups, .. } | Split::Column { groups, .. } = &mut split {
        *groups = assigned;
    }
    Ok(split)
}

/// Returns the cumulative row fractions at the end of the test split, the validation split, and every fold except the
/// last.
fn shares(test: f64, validation: f64, folds: Option<u32>) -> Vec<f64> {
    let (measured, of) = (test + validation, folds.unwrap_or(1));
    let fold = (1..of).map(|fold| measured + (1.0 - measured) * f64::from(fold) / f64::from(of));
    [test, measured].into_iter().chain(fold).collect()
}

/// Returns a human-readable description of a job's resolved split.
pub fn in_words(job: &Job) -> String {
    let kind = match (&job.split, job.columns.query.as_ref().or(job.columns.group.as_ref())) {
        (None, _) => "none: all rows are used for training".to_owned(),
        (Some(Split::Time(split)), _) => format!("by time: {}", told(split)),
        (Some(Split::Column { column, .. }), _) => format!("by column {column}"),
        (Some(Split::Random { strata: Some(_), .. }), _) => "at random, stratified by class".to_owned(),
        (Some(Split::Random { .. }), Some(group)) => format!("at random, grouped by {group}"),
        (Some(Split::Random { .. }), None) => "at random".to_owned(),
    };
    kind + &job.folds().map(|folds| format!("; {folds} folds")).unwrap_or_default()
}

/// Returns a human-readable description of the boundaries of a time-based split.
fn told(split: &TimeSplit) -> String {
    let Some(bounds) = split.bounds else { return String::new() };
    let mut text = format!("training uses rows before {}", written_time(split.round_up(bounds.train)));
    for (name, is_there, [from, _]) in [("validation", &split.validation, bounds.validation), ("test", &split.test, bounds.test)]
    {
        if is_there.is_some() {
            text.push_str(&format!(", {name} begins at {}", written_time(split.round_up(from))));
        }
    }
    text
}
