//! Training data profile: selects the prepared columns whose statistics are computed.
//!
//! Numeric columns are always profiled. A job that trains a model also profiles dates, timestamps, and string columns
//! that are the target or potential features. String identifiers are skipped, because they can be long and their
//! distribution is not informative.

use std::collections::BTreeSet;

use arrow::datatypes::Schema as ArrowSchema;
use serde_json::json;
use sheaf_job::Job;
use sheaf_job::features::Planned;
use sheaf_job::features::frame::Col;
use sheaf_learn::program::ProgramSpec;
use sheaf_learn::statistics::profile::Draw;

use crate::features::Type;
use crate::pipeline::FitRequest;
use crate::roles;
use crate::roles::plan;
use crate::split::SplitRule;
use crate::view::{Output, Source, Test, View};

/// Returns the request that profiles a dataset of `rows` rows. A job without training computes only the moments of
/// numeric columns.
pub fn request(job: &Job, prepared: &ArrowSchema, rows: u64) -> FitRequest {
    // Role errors were already reported when the job was submitted.
    let frame = roles::frame(job, prepared, &mut Vec::new());
    let trains = job.train.is_some();
    let fitted = fitted_as_text(job, prepared);
    let source = |column: &Col| {
        let (name, ty) = (column.name.clone(), column.ty()?);
        match ty {
            _ if ty.is_numeric_feature() => Some(Source::Number(name)),
            Type::Date | Type::Timestamp if trains && column.role.as_deref() != Some("ignore") => Some(Source::Number(name)),
            Type::Text if trains && column.role.as_deref() == Some("target") => Some(Source::Text(name)),
            Type::Text if trains && column.role.is_none() => match fitted.contains(&name) {
                true => Some(Source::Text(name)),
                false => Some(Source::Glimpse(name)),
            },
            _ => None,
        }
    };
    let outputs = frame.cols.iter().filter_map(|column| Some(Output { name: column.name.clone(), source: source(column)? }));
    let mut outputs: Vec<Output> = outputs.collect();
    // The rows of each split are counted from a column, so a transform job without numeric columns gets a constant one.
    if outputs.is_empty() && !trains {
        outputs.push(Output { name: String::new(), source: Source::Flag { test: Test::Row, filter: None } });
    }
    let view = View { outputs, split: SplitRule::of(job), ..View::of(frame.inputs()) };
    let (program, params) = match trains {
        true => ("profile", json!({"draw": draw(job, rows)})),
        false => ("moments", json!({})),
    };
    let program = ProgramSpec { name: program.into(), params, schema: view.schema() };
    FitRequest { label: "profile".into(), view, program }
}

/// Returns the sampling parameters for profiling a dataset of `rows` rows. A job with a `monitor` section gets finer
/// bins.
pub fn draw(job: &Job, rows: u64) -> Draw {
    Draw { seed: job.seed, rows, edges: if job.monitor.is_some() { 1000 } else { 100 } }
}

/// Returns the columns whose full strings are read anyway to fit their categories. The set is empty if the steps come
/// from an earlier model and cannot be planned against these columns.
fn fitted_as_text(job: &Job, prepared: &ArrowSchema) -> BTreeSet<String> {
    let steps = plan(job, prepared).map(|plan| plan.steps).unwrap_or_default();
    let columns = |what| match what {
        Planned::Learn(mut learn) => {
            learn.columns.retain(|column| learn.statistic.reads_text(column));
            learn.columns
        }
        Planned::Ready(_) => Vec::new(),
    };
    steps.into_iter().flat_map(|step| columns(step.what)).collect()
}
