//! Train-test overlap: sketches the rows that a model is trained on, and decides which rows a comparison of models leaves out.
//!
//! Jobs and `sheaf models compare` share these rules, which `docs/decisions/0068-unseen-rows.md` explains.

use std::sync::Arc;

use arrow::datatypes::Schema;
use serde_json::json;
use sheaf_job_spec::Job;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_statistics::moments::ColumnMoments;
use sheaf_learn_statistics::row_sketch::{self, RowIdentity, RowSketch, RowSketchPass, SKETCH_ROWS};

use crate::encoding::{AuxiliaryColumn, EncodedOutput, EncodingSpec, OutputSource, is_fingerprinted_as_number};
use crate::features::FeatureType;
use crate::fitted::fitted_pipeline::FeaturePipeline;
use crate::pipeline::FitRequest;
use crate::roles;
use crate::split::SplitRule;

/// The fraction of repeated training rows above which the key is needed to tell rows apart.
const MAX_REPEATS_WITHOUT_KEY: f64 = 0.01;
/// The fraction of repeated training rows above which no row is excluded, because only atypical rows would remain.
const MAX_REPEATS_FOR_EXCLUSION: f64 = 0.5;
/// The fraction of the rows that may equal training rows by chance without a warning.
const MAX_SILENT_MATCHES: f64 = 0.05;
/// If none of this many sampled rows is a training row, fewer than 0.3% of all rows are, with 95% confidence.
const MIN_CHECKED_ROWS: u64 = 1_000;
/// Models are not compared on fewer remaining rows.
const MIN_UNSEEN_ROWS: u64 = 30;

/// Returns the name that types with equal fingerprints share.
fn name_kind(ty: FeatureType) -> String {
    if ty.is_numeric_feature() { "number".to_owned() } else { ty.name() }
}

/// Returns the identity of a model's `rows` training rows: its inputs and its target, and optionally the key and the time.
pub fn identify_rows(job: &Job, pipeline: &FeaturePipeline, prepared: &Schema, rows: u64, with_key: bool) -> RowIdentity {
    let roles = &job.columns;
    // Ranking and top-k metrics need all rows of a query or a user.
    let group = roles.query.as_ref().or(roles.user.as_ref()).filter(|_| rows > SKETCH_ROWS);
    let mut names: Vec<&String> = group.into_iter().collect();
    match &job.forecast {
        // The examples of one observation differ in their origin.
        Some(forecast) => names.extend(forecast.series.iter().chain([&forecast.time, &forecast.target])),
        None => {
            names.extend(pipeline.inputs.iter().map(|(name, _)| name).chain(pipeline.raw_target_inputs().map(|(name, _)| name)));
            names.extend(pipeline.target.iter().map(|target| &target.column));
            names.extend(roles.key.iter().chain(&roles.time).filter(|_| with_key));
        }
    }

    let types = roles::to_feature_schema(prepared);
    let describe = |name: &String| Some((name.clone(), name_kind(types.get(name)?.ty()?)));
    RowIdentity {
        columns: names.into_iter().filter_map(describe).collect(),
        is_grouped: group.is_some(),
        has_key: job.forecast.is_some() || (with_key && !roles.key.is_empty()),
    }
}

/// Returns whether the rows of a sketch repeat so often that it should be made again with the job's key and time.
pub fn needs_key(job: &Job, sketch: &RowSketch) -> bool {
    sketch.repeated_fraction > MAX_REPEATS_WITHOUT_KEY && (!job.columns.key.is_empty() || job.columns.time.is_some())
}

/// Returns the request that sketches a job's training rows.
pub fn sketch_request(job: &Job, prepared: &Schema, pass: &RowSketchPass) -> FitRequest {
    // Workers have usually cached the numeric columns.
    let encode = |(name, kind): &(String, String)| {
        let source = match FeatureType::parse(kind).is_none_or(is_fingerprinted_as_number) {
            true => OutputSource::Number(name.clone()),
            false => OutputSource::Auxiliary(AuxiliaryColumn::ValueHash(name.clone())),
        };
        EncodedOutput { name: name.clone(), source }
    };
    let outputs = pass.identity.columns.iter().map(encode).collect();
    let encoding = EncodingSpec {
        outputs,
        split: SplitRule::for_job(job),
        ..EncodingSpec::new(roles::to_feature_schema(prepared).inputs())
    };
    let program = ProgramSpec { name: row_sketch::NAME.into(), params: json!(pass), schema: encoding.schema() };
    FitRequest { label: "sketch the training rows".into(), encoding, program }
}

/// Returns the request that computes the moments of [`AuxiliaryColumn::InSketch`], over the rows that are not `excluded`.
pub fn overlap_request(job: &Job, sketch: &Arc<RowSketch>, excluded: &[Arc<RowSketch>]) -> FitRequest {
    let mut encoding =
        EncodingSpec { split: SplitRule::for_job(job), excluded_rows: excluded.to_vec(), ..EncodingSpec::new(Vec::new()) };
    encoding.add_auxiliary(AuxiliaryColumn::InSketch(Arc::clone(sketch)));
    let program = ProgramSpec { name: "moments".into(), params: json!({}), schema: encoding.schema() };
    FitRequest { label: "find training rows".into(), encoding, program }
}

/// The result of looking rows up in a sketch.
#[derive(Debug, Clone, Copy, Default)]
pub struct RowOverlap {
    /// The number of rows.
    pub rows: u64,
    /// The number of those that the sketch covers.
    pub checked: u64,
    /// The number of those that it contains.
    pub matches: u64,
}

impl From<&ColumnMoments> for RowOverlap {
    /// Converts a column in the result of [`overlap_request`].
    fn from(column: &ColumnMoments) -> Self {
        let checked = column.rows - column.missing;
        Self { rows: column.rows, checked, matches: (column.mean.unwrap_or_default() * checked as f64).round() as u64 }
    }
}

/// Returns the sketch of a model if it applies to the prepared rows, and otherwise a warning.
pub fn check_sketch(model: &str, sketch: Option<RowSketch>, prepared: &Schema) -> Result<Arc<RowSketch>, String> {
    let problem = format!("cannot check whether {model} was trained on the compared rows, which would favor it");
    let Some(sketch) = sketch else {
        return Err(format!(
            "{problem}: it has no record of its training rows, because it comes from another library or a release before 0.6; \
             compare on rows that are newer than the model"
        ));
    };
    let types = roles::to_feature_schema(prepared);
    let is_absent =
        |(name, kind): &&(String, String)| types.get(name).and_then(|column| column.ty()).is_none_or(|ty| name_kind(ty) != *kind);
    match sketch.identity.columns.iter().find(is_absent) {
        Some((name, kind)) => Err(format!("{problem}: they have no column `{name}` of type {kind}; add or cast it")),
        None => Ok(Arc::new(sketch)),
    }
}

/// Decides which rows a comparison leaves out, and collects the warnings about it.
pub struct OverlapReview {
    /// The name of the rows in messages, such as "test rows".
    rows_name: String,
    /// The models whose training rows should be left out.
    models: Vec<String>,
    /// The warnings so far.
    pub warnings: Vec<String>,
}

impl OverlapReview {
    /// Starts the review of the rows that messages call `rows_name`.
    pub fn new(rows_name: String) -> Self {
        Self { rows_name, models: Vec::new(), warnings: Vec::new() }
    }

    /// Returns whether a model's training rows should be left out, because more rows equal them than chance explains.
    pub fn needs_exclusion(&mut self, model: &str, sketch: &RowSketch, overlap: RowOverlap) -> bool {
        let RowOverlap { rows, checked, matches } = overlap;
        let rows_name = &self.rows_name;
        let matching = matches as f64 / checked.max(1) as f64;

        // The estimate of the chance is uncertain too. Repeated rows come in pairs, which doubles its variance.
        let chance = sketch.repeated_fraction;
        let variance = chance * (1.0 - chance) * (1.0 / checked.max(1) as f64 + 2.0 / sketch.count_distinct().max(1) as f64);
        if chance <= MAX_REPEATS_FOR_EXCLUSION && matching > chance + 3.0 * variance.sqrt() {
            self.models.push(model.to_owned());
            return true;
        }

        if matching > MAX_SILENT_MATCHES {
            self.warnings.push(format!(
                "cannot tell whether {model} was trained on the {rows_name}, so all are compared: {:.0}% of them equal one of \
                 its training rows, but {:.0}% of those are repeated too; train it with `columns.key`",
                100.0 * matching,
                100.0 * chance
            ));
        } else if checked < rows.min(MIN_CHECKED_ROWS) {
            self.warnings.push(format!(
                "cannot rule out that {model} was trained on some of the {rows} {rows_name}: it records a sample of its training \
                 rows, with which only {checked} of them can be checked; compare on more rows, or on newer ones"
            ));
        }
        false
    }

    /// Returns whether the exclusions apply, given the number of rows that would remain.
    pub fn accept_exclusions(&mut self, remaining: u64, rows: u64) -> bool {
        let models = self.models.join(" and ");
        let verb = if self.models.len() == 1 { "was" } else { "were" };
        let rows_name = &self.rows_name;
        let is_enough = remaining >= MIN_UNSEEN_ROWS;
        self.warnings.push(match is_enough {
            true => format!(
                "{models} {verb} trained on some of the {rows} {rows_name}, so the comparison uses only the {remaining} that are \
                 known to be new"
            ),
            false => format!(
                "the comparison is biased, because {models} {verb} trained on the {rows_name}: only {remaining} of {rows} are \
                 known to be new, so all are used; compare on newer rows"
            ),
        });
        is_enough
    }
}
