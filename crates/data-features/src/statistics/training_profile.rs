//! Training data profile: selects the prepared columns whose statistics are computed.
//!
//! Numeric columns are always profiled. A job that trains a model also profiles dates, timestamps, and string columns
//! that are the target or potential features. String identifiers are skipped, because they can be long and their
//! distribution is not informative. The user and item keys of a recommender are skipped whatever their type, and
//! so are the raw texts of a user's network.

pub mod seen_rows;

use std::collections::BTreeSet;

use arrow::datatypes::Schema as ArrowSchema;
use serde_json::json;
use sheaf_job_spec::Job;
use sheaf_job_spec::features::StepAction;
use sheaf_job_spec::features::schema::FeatureColumn;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_statistics::profile::ProfileSampler;
use sheaf_model_spec::user_code::list_raw_columns;

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowPredicate};
use crate::features::FeatureType;
use crate::pipeline::FitRequest;
use crate::roles::{self, plan};
use crate::split::SplitRule;

/// Returns the request that profiles a dataset of `rows` rows. A job without training computes only the moments of
/// numeric columns.
pub fn request(job: &Job, prepared: &ArrowSchema, rows: u64) -> FitRequest {
    // Role errors were already reported when the job was submitted.
    let feature_schema = roles::assign_roles(job, prepared, &mut Vec::new());
    let has_training = job.train.is_some();
    let categorical_columns = columns_fitted_as_text(job, prepared);
    let raw_columns = job.train.as_ref().map(|train| list_raw_columns(&train.params)).unwrap_or_default();
    let source = |column: &FeatureColumn| {
        let (name, ty) = (column.name.clone(), column.ty()?);
        match ty {
            _ if job.columns.learner_keys().any(|key| *key == name) => None,
            _ if raw_columns.iter().any(|raw| raw.name == name) => None,
            _ if ty.is_numeric_feature() => Some(OutputSource::Number(name)),
            FeatureType::Date | FeatureType::Timestamp if has_training && column.role.as_deref() != Some("ignore") => {
                Some(OutputSource::Number(name))
            }
            FeatureType::Text if has_training && column.role.as_deref() == Some("target") => Some(OutputSource::Text(name)),
            // Read full strings only if a step reads them anyway. Otherwise, long values are abbreviated.
            FeatureType::Text if has_training && column.role.is_none() => match categorical_columns.contains(&name) {
                true => Some(OutputSource::Text(name)),
                false => Some(OutputSource::AbbreviatedText(name)),
            },
            _ => None,
        }
    };
    let outputs = feature_schema
        .cols
        .iter()
        .filter_map(|column| Some(EncodedOutput { name: column.name.clone(), source: source(column)? }));
    let mut outputs: Vec<EncodedOutput> = outputs.collect();
    // The rows of each split are counted from a column, so a job without profiled columns gets a constant one.
    if outputs.is_empty() {
        outputs.push(EncodedOutput {
            name: String::new(),
            source: OutputSource::Flag { test: RowPredicate::AllRows, filter: None },
        });
    }
    let split = SplitRule::for_job(job);
    let columns = &job.columns;
    let roles = [
        columns.target.as_deref(),
        columns.weight.as_deref(),
        columns.offset.as_deref(),
        split.input_column(),
        split.fold_column(),
    ];
    let reused_columns = roles.into_iter().flatten().map(String::from).chain(categorical_columns).collect();
    let encoding = EncodingSpec { outputs, split, reused_columns, ..EncodingSpec::new(feature_schema.inputs()) };
    // The parameter `draw` configures the row sample.
    let (program, params) = match has_training {
        true => ("profile", json!({"draw": sample_spec(job, rows)})),
        false => ("moments", json!({})),
    };
    let program = ProgramSpec { name: program.into(), params, schema: encoding.schema() };
    FitRequest { label: "profile".into(), encoding, program }
}

/// Returns the sampling parameters for profiling a dataset of `rows` rows. A job with a `monitor` section gets finer
/// bins.
pub fn sample_spec(job: &Job, rows: u64) -> ProfileSampler {
    ProfileSampler { seed: job.seed, rows, edges: if job.monitor.is_some() { 1000 } else { 100 } }
}

/// Returns the columns whose full strings are read anyway to fit their categories. The set is empty if the steps come
/// from an earlier model and cannot be planned against these columns.
fn columns_fitted_as_text(job: &Job, prepared: &ArrowSchema) -> BTreeSet<String> {
    let steps = plan(job, prepared).map(|plan| plan.steps).unwrap_or_default();
    let text_columns = |action| match action {
        StepAction::Fit(mut fit) => {
            fit.columns.retain(|column| fit.statistic.reads_text(column));
            fit.columns
        }
        StepAction::Ready(_) => Vec::new(),
    };
    steps.into_iter().flat_map(|step| text_columns(step.action)).collect()
}
