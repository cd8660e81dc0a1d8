//! Train/test splits that depend on the data: time boundaries, stratification cut points, and the assignment of groups
//! to folds.

use sheaf_data_features::statistics::{group_folds, stratification, time_quantiles};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{GroupFolds, Job, PeriodStart, SplitSpec, Stratification, TimeSplit, format_time};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use sheaf_table_spec::feature_type::FeatureType;

use super::{JobDriver, phases};

/// Returns the job with the data-dependent parts of its split resolved.
pub async fn resolve_split(
    driver: &mut JobDriver,
    job: &Job,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<Job, ExecutionError> {
    let resolved = match &job.split {
        Some(SplitSpec::Time(split)) => resolve_time_split(driver, job, split, dataset_plan, dataset).await?,
        Some(split @ SplitSpec::Random { strata: Some(strata), .. }) => {
            resolve_stratified_split(driver, job, (split, strata), dataset_plan, dataset).await?
        }
        Some(split) => resolve_group_folds(driver, job, split, dataset_plan, dataset).await?,
        None => return Ok(job.clone()),
    };
    Ok(Job { split: Some(resolved), ..job.clone() })
}

/// Computes the boundaries of a time-based split from the quantiles of its time column.
async fn resolve_time_split(
    driver: &mut JobDriver,
    job: &Job,
    split: &TimeSplit,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<SplitSpec, ExecutionError> {
    let resolved = match driver.enter_phase::<TimeSplit>("split", "by time").await? {
        Some(resolved) => resolved,
        None => {
            let resolved = compute_time_bounds(driver, job, split, dataset_plan, dataset).await?;
            driver.finish_phase(&resolved).await?;
            resolved
        }
    };
    driver.emit(WatchEvent::Note(v1::Note { text: describe_time_split(&resolved) }));
    Ok(SplitSpec::Time(resolved))
}

async fn compute_time_bounds(
    driver: &mut JobDriver,
    job: &Job,
    split: &TimeSplit,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<TimeSplit, ExecutionError> {
    let column = split.column.as_ref().or(job.columns.time.as_ref()).map_or("", String::as_str);
    let request_quantiles = |split: &TimeSplit| {
        let mut request = time_quantiles::quantiles_request(column, &dataset_plan.schema, &split.quantile_probabilities());
        // The future rows of a forecast do not count as the most recent ones.
        request.encoding.filter = job.forecast.as_ref().map(|forecast| forecast.observed_predicate());
        request
    };
    let request = request_quantiles(split);
    let is_date_column = request.encoding.columns.iter().any(|(name, ty)| name == column && *ty == FeatureType::Date);
    let split = TimeSplit { is_date_column, ..split.clone() };
    let output = phases::run_algorithm(driver, dataset, request.clone(), /* use_checkpoints */ false).await?.0;
    let mut times = time_quantiles::read_quantiles(&request, output)?;

    // A validation fraction is counted back from the rows before the test period, whose number may not be known yet.
    let is_fraction = |start: &Option<PeriodStart>| matches!(start, Some(PeriodStart::Fraction(_)));
    if is_fraction(&split.validation) && split.test.is_some() && !is_fraction(&split.test) {
        let test_only = TimeSplit { validation: None, ..split.clone() }.resolve(&times, job.calendar_settings())?;
        let count = time_quantiles::later_rows_request(&request, column, test_only.bounds.map_or(i64::MAX, |b| b.train_end));
        let output = phases::run_algorithm(driver, dataset, count.clone(), /* use_checkpoints */ false).await?.0;
        let later_fraction = time_quantiles::read_later_fraction(&count, output)?;

        let request = request_quantiles(&TimeSplit { test: Some(PeriodStart::Fraction(later_fraction)), ..split.clone() });
        let output = phases::run_algorithm(driver, dataset, request.clone(), /* use_checkpoints */ false).await?.0;
        times = time_quantiles::read_quantiles(&request, output)?;
    }
    Ok(split.resolve(&times, job.calendar_settings())?)
}

/// Computes the per-class cut points of a stratified random split.
async fn resolve_stratified_split(
    driver: &mut JobDriver,
    job: &Job,
    (split, strata): (&SplitSpec, &Stratification),
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<SplitSpec, ExecutionError> {
    let SplitSpec::Random { test, validation, seed, folds, .. } = split else { return Ok(split.clone()) };
    let cuts = match driver.enter_phase::<Vec<stratification::ClassCuts>>("split", "by class").await? {
        Some(cuts) => cuts,
        None => {
            let column = strata.column.as_ref().or(job.columns.target.as_ref()).map_or("", String::as_str);
            let request = stratification::cuts_request(
                column,
                &dataset_plan.schema,
                seed.unwrap_or(job.seed),
                &cumulative_fractions(*test, *validation, *folds),
            );
            let output = phases::run_algorithm(driver, dataset, request.clone(), /* use_checkpoints */ false).await?.0;
            let cuts = stratification::read_cuts(&request, output)?;
            driver.finish_phase(&cuts).await?;
            cuts
        }
    };
    let strata = Some(Stratification { bucket_boundaries: cuts, ..strata.clone() });
    Ok(SplitSpec::Random { test: *test, validation: *validation, seed: *seed, folds: *folds, strata, groups: Vec::new() })
}

/// Assigns groups to folds, if the job has both.
async fn resolve_group_folds(
    driver: &mut JobDriver,
    job: &Job,
    split: &SplitSpec,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<SplitSpec, ExecutionError> {
    let mut split = split.clone();
    let Some(column) = job.fold_group().filter(|_| job.folds().is_some()) else { return Ok(split) };
    // A job that was started by an older release has no such phase in its journal, and continues with hashed folds.
    if driver.journal.name(driver.phase_number).is_some_and(|name| name != "split") {
        return Ok(split);
    }
    let assignment = match driver.enter_phase::<GroupFolds>("split", "by group").await? {
        Some(assignment) => assignment,
        None => {
            let request = group_folds::count_request(job, column, &dataset_plan.schema);
            let group_counts = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?.0;
            let assignment = group_folds::assign_groups(job, column, group_counts)?;
            driver.finish_phase(&assignment).await?;
            assignment
        }
    };
    if let SplitSpec::Random { groups, .. } | SplitSpec::Column { groups, .. } = &mut split {
        *groups = assignment;
    }
    Ok(split)
}

/// Returns the cumulative row fractions at the end of the test split, the validation split, and every fold except the
/// last.
fn cumulative_fractions(test: f64, validation: f64, folds: Option<u32>) -> Vec<f64> {
    let (held_out, fold_count) = (test + validation, folds.unwrap_or(1));
    let fold_ends = (1..fold_count).map(|fold_ends| held_out + (1.0 - held_out) * f64::from(fold_ends) / f64::from(fold_count));
    [test, held_out].into_iter().chain(fold_ends).collect()
}

/// Returns a human-readable description of a job's resolved split.
pub fn describe_split(job: &Job) -> String {
    let kind = match (&job.split, job.columns.query.as_ref().or(job.columns.group.as_ref())) {
        (None, _) => "none: all rows are used for training".to_owned(),
        (Some(SplitSpec::Time(split)), _) => format!("by time: {}", describe_time_split(split)),
        (Some(SplitSpec::Column { column, .. }), _) => format!("by column {column}"),
        (Some(SplitSpec::Random { strata: Some(_), .. }), _) => "at random, stratified by class".to_owned(),
        (Some(SplitSpec::Random { .. }), Some(group)) => format!("at random, grouped by {group}"),
        (Some(SplitSpec::Random { .. }), None) => "at random".to_owned(),
    };
    kind + &job.folds().map(|folds| format!("; {folds} folds")).unwrap_or_default()
}

/// Returns a human-readable description of the boundaries of a time-based split.
fn describe_time_split(split: &TimeSplit) -> String {
    let Some(bounds) = split.bounds else { return String::new() };
    let mut text = format!("training uses rows before {}", format_time(split.round_up(bounds.train_end)));
    for (name, length, [from, _]) in [("validation", &split.validation, bounds.validation), ("test", &split.test, bounds.test)] {
        if length.is_some() {
            text.push_str(&format!(", {name} begins at {}", format_time(split.round_up(from))));
        }
    }
    text
}
