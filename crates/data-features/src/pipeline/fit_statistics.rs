//! Statistics for fitting feature steps: builds the requests of a [`PipelineFitter`] and interprets their results.
//!
//! Each precondition on the key, split and target takes one request. Steps that do not depend on each other's output
//! form a [`FitBatch`] and share one request, and therefore one pass over the data.
//!
//! A request names a distributed algorithm (`counts`, `vocabulary`, `moments`, ...) and gives its parameters as JSON.
//! The parameter `segment` selects the data split that the algorithm reads.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sheaf_job_spec::features::statistics::{self, FeatureStatistic};
use sheaf_job_spec::features::{FeatureOp, PlannedStep, StepAction, StepFitResult, UnfittedStep};
use sheaf_learn::registry::shared_scan;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::counts::CountsOutput;
use sheaf_learn_statistics::moments::{ColumnMoments, MomentsOutput};

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource, RowIds, RowPredicate, find_label_columns};
use crate::features::{FeatureType, FitError, FittedStep};
use crate::pipeline::{FitPrecondition, FitRequest, PipelineFitter};
use crate::roles::target::{self, TargetKind};

/// Maximum number of distinct values in a split column.
const MAX_SPLIT_VALUES: u64 = 1_000;
/// Every integer up to this magnitude (2^53) is exactly representable as an `f64`.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

/// Returns a request that runs `program`, an algorithm name and its parameters, over `columns`. Each column is encoded
/// as `source` specifies.
pub(crate) fn request(
    label: String,
    mut encoding: EncodingSpec,
    columns: &[String],
    source: impl Fn(String) -> OutputSource,
    program: (&str, Value),
) -> FitRequest {
    encoding.outputs = columns.iter().map(|name| EncodedOutput { name: name.clone(), source: source(name.clone()) }).collect();
    let schema = encoding.schema();
    FitRequest { label, encoding, program: ProgramSpec { name: program.0.into(), params: program.1, schema } }
}

/// Returns the request that verifies a precondition.
pub(crate) fn precondition_request(fitter: &PipelineFitter, precondition: FitPrecondition) -> FitRequest {
    let encoding = EncodingSpec::new(fitter.inputs.clone());
    let roles = &fitter.roles;
    match precondition {
        FitPrecondition::Key => {
            let null_flag = |column| OutputSource::Flag { test: RowPredicate::Null(column), filter: None };
            request(format!("check key {}", abbreviate_names(&roles.key)), encoding, &roles.key, null_flag, ("counts", json!({})))
        }
        FitPrecondition::Split => {
            let column: Vec<String> = fitter.split.column().map(String::from).into_iter().collect();
            let program = ("vocabulary", json!({"limit": MAX_SPLIT_VALUES, "segment": "all"}));
            request(format!("check split {}", column.join(", ")), encoding, &column, OutputSource::Text, program)
        }
        FitPrecondition::Classes => {
            let column: Vec<String> = roles.target.iter().cloned().collect();
            let params = json!({"limit": target::MAX_CLASSES, "segment": "all", "advice": target::TOO_MANY_CLASSES_HINT});
            let program = ("vocabulary", params);
            request(format!("check target {}", column.join(", ")), encoding, &column, OutputSource::Text, program)
        }
        FitPrecondition::Numbers => {
            let columns: Vec<String> = numeric_roles(fitter).into_iter().map(|(_, column)| column).collect();
            let encoding = EncodingSpec { split: fitter.split.clone(), ..encoding };
            request(format!("check {}", columns.join(", ")), encoding, &columns, OutputSource::Number, ("moments", json!({})))
        }
    }
}

/// Returns the `(role, column)` pairs whose columns must be numeric.
fn numeric_roles(fitter: &PipelineFitter) -> Vec<(&'static str, String)> {
    let roles = &fitter.roles;
    let target = roles.target.as_ref().filter(|_| fitter.is_classification == Some(false));
    let role_columns = [("target", target), ("weight", roles.weight.as_ref()), ("offset", roles.offset.as_ref())];
    role_columns.into_iter().filter_map(|(role, column)| Some((role, column?.clone()))).collect()
}

/// Verifies a precondition from the result of its request. For `Classes`, returns the kind of the target.
pub(crate) fn verify_precondition(
    fitter: &mut PipelineFitter,
    precondition: FitPrecondition,
    result: Value,
) -> Result<Option<TargetKind>, FitError> {
    let label = format!("{precondition:?}").to_lowercase();
    match precondition {
        FitPrecondition::Key => {
            let output: CountsOutput = statistics::decode_result(&label, result)?;
            match output.overall.columns.iter().find(|c| c.count > 0) {
                None => Ok(None),
                Some(null_column) => Err(null_key_error(&null_column.name, null_column.count, output.overall.rows)),
            }
        }
        FitPrecondition::Split => {
            let vocabulary = statistics::decode_distinct_values(&label, result)?;
            let column = fitter.split.column().unwrap_or_default();
            fitter.split.validate_values(statistics::find_column("split", &vocabulary, column)?)?;
            Ok(None)
        }
        FitPrecondition::Classes => {
            let vocabulary = statistics::decode_distinct_values(&label, result)?;
            let column = fitter.roles.target.clone().unwrap_or_default();
            let ty = fitter.type_of(&column).unwrap_or(FeatureType::Text);
            let vocabulary = statistics::find_column("columns.target", &vocabulary, &column)?;
            if !fitter.has_learner && !fitter.is_multiclass && vocabulary.values.len() > 2 {
                let classes = vocabulary.values.len();
                return Err(FitError::Data(format!(
                    "target `{column}` has {classes} classes, but the feature steps need two; make it binary in `prepare`"
                )));
            }
            target::determine_classes(ty, vocabulary, fitter.roles.positive.as_ref(), fitter.is_multiclass).map(Some)
        }
        FitPrecondition::Numbers => {
            let output: MomentsOutput = statistics::decode_result(&label, result)?;
            for (role, column) in numeric_roles(fitter) {
                verify_numeric_role(fitter, role, &column, &output)?;
            }
            Ok(None)
        }
    }
}

fn null_key_error(column: &str, nulls: u64, rows: u64) -> FitError {
    FitError::Data(format!(
        "key `{column}` is null in {nulls} of {rows} rows; filter them out in `prepare`, or remove `columns.key`"
    ))
}

/// Rejects missing, infinite or out-of-range values in a target, weight or offset column, and warns about a constant
/// target.
fn verify_numeric_role(fitter: &mut PipelineFitter, role: &str, column: &str, output: &MomentsOutput) -> Result<(), FitError> {
    let find_column = |columns: &'_ Vec<ColumnMoments>| columns.iter().find(|c| c.name == column).cloned();
    let by_split: Vec<(&String, ColumnMoments)> = output.splits.iter().filter_map(|(s, c)| Some((s, find_column(c)?))).collect();
    let sum = |count: fn(&ColumnMoments) -> u64| by_split.iter().map(|(_, m)| count(m)).sum::<u64>();
    let (rows, missing, infinite) = (sum(|m| m.rows), sum(|m| m.missing), sum(|m| m.infinite));
    if missing > 0 && role == "target" {
        return Err(target::null_error(column, missing, rows));
    }
    if missing > 0 {
        return Err(crate::encoding::null_role_error(role, column, missing, rows));
    }
    if infinite > 0 {
        let message = format!("{role} `{column}` is infinite in {infinite} of {rows} rows; remove these rows in `prepare`");
        return Err(FitError::Data(message));
    }
    if let Some(transform) = fitter.roles.target_transform.filter(|_| role == "target") {
        for minimum in by_split.iter().filter_map(|(_, m)| m.min) {
            target::transform_value(column, transform, minimum)?;
        }
    }
    if role == "weight" && by_split.iter().any(|(_, m)| m.min.is_some_and(|min| min < 0.0)) {
        return Err(FitError::Data(format!("weight `{column}` is negative in some rows; weights must be non-negative")));
    }
    let train = by_split.iter().find(|(split, _)| *split == DataSplit::Train.name()).map(|(_, m)| m);
    // Implicit feedback often has the same target in every row.
    if role == "target" && fitter.roles.user.is_none() && train.is_some_and(|m| m.min.is_some() && m.min == m.max) {
        fitter.warn(format!("target `{column}` is constant in the training rows"));
    }
    Ok(())
}

/// A step's index and its fitted state.
type IndexedFit = (usize, StepFitResult);

/// Steps that can be fitted in the same pass, because none reads a column that an earlier unfitted step changes.
pub(crate) struct FitBatch<'a> {
    /// The preceding steps, which are already fitted.
    fitted_steps: Vec<FittedStep>,
    /// The index of each step in the batch, and the step itself.
    unfitted_steps: Vec<(usize, &'a UnfittedStep)>,
    /// The statistics to compute, each with its deduplicated columns.
    statistics: Vec<(&'a FeatureStatistic, Vec<&'a String>)>,
}

impl<'a> FitBatch<'a> {
    /// Returns the next batch of steps, or `None` if every step is fitted.
    pub(crate) fn next(steps: &'a [PlannedStep]) -> Option<Self> {
        let first = steps.iter().position(|step| matches!(step.action, StepAction::Fit(_)))?;
        let mut fit_batch =
            FitBatch { fitted_steps: to_fitted_steps(&steps[..first]), unfitted_steps: Vec::new(), statistics: Vec::new() };
        let mut changed_columns = BTreeSet::new();
        for (index, step) in steps.iter().enumerate().skip(first) {
            if let StepAction::Fit(unfitted) = &step.action
                && !unfitted.columns.iter().any(|column| changed_columns.contains(column.as_str()))
            {
                fit_batch.add_statistic(unfitted);
                fit_batch.unfitted_steps.push((index, unfitted));
            }
            // Every step from the first unfitted one on changes its output columns, whether or not it joins the batch.
            // A rename also changes the columns that it reads.
            for op in step.action.ops() {
                changed_columns.extend(op.writes());
                changed_columns.extend(matches!(op, FeatureOp::Rename(_)).then(|| op.reads()).into_iter().flatten());
            }
        }
        Some(fit_batch)
    }

    /// Adds the step's statistic and columns, merging them with an equal statistic that is already in the batch.
    fn add_statistic(&mut self, unfitted: &'a UnfittedStep) {
        let index = self.statistics.iter().position(|(statistic, _)| *statistic == &unfitted.statistic).unwrap_or_else(|| {
            self.statistics.push((&unfitted.statistic, Vec::new()));
            self.statistics.len() - 1
        });
        let columns = &mut self.statistics[index].1;
        let existing: BTreeSet<&String> = columns.iter().copied().collect();
        let new_columns: Vec<&String> = unfitted.columns.iter().filter(|column| !existing.contains(column)).collect();
        columns.extend(new_columns);
    }

    /// Returns a single request for all statistics of the batch.
    pub(crate) fn request(&self, fitter: &PipelineFitter) -> FitRequest {
        let describe =
            |(_, unfitted): &(usize, &UnfittedStep)| format!("{} {}", unfitted.label, abbreviate_names(&unfitted.columns));
        let label = format!("fit {}", self.unfitted_steps.iter().map(describe).collect::<Vec<_>>().join("; "));
        let source = |statistic: &FeatureStatistic, column: &String| match statistic.reads_text(column) {
            true => OutputSource::Text(column.clone()),
            false => OutputSource::Number(column.clone()),
        };
        let outputs = self.statistics.iter().flat_map(|(statistic, columns)| {
            columns.iter().map(|column| EncodedOutput { name: (*column).clone(), source: source(statistic, column) })
        });
        let (steps, split, held_out) = (self.fitted_steps.clone(), fitter.split.clone(), fitter.held_out_fold);
        let mut encoding = EncodingSpec {
            steps,
            split,
            held_out_fold: held_out,
            outputs: outputs.collect(),
            ..EncodingSpec::new(fitter.inputs.clone())
        };
        if encoding.steps.iter().flat_map(|step| &step.ops).any(|op| matches!(op, FeatureOp::Python(_))) {
            encoding.label_columns = find_label_columns(&fitter.roles);
        }
        if self.statistics.iter().any(|(statistic, _)| statistic.reads_target()) {
            (encoding.target, encoding.weight) = (fitter.target.clone(), fitter.roles.weight.clone());
            encoding.target_transform = fitter.roles.target_transform;
            if fitter.is_forecast {
                encoding.use_scaled_target();
            }
            // Target encoders assign their folds by group, unless the folds are time periods.
            let has_random_folds = self
                .statistics
                .iter()
                .any(|(statistic, _)| matches!(statistic, FeatureStatistic::CategoryTargets { cuts, .. } if cuts.is_empty()));
            let group = fitter.roles.split_group().filter(|_| has_random_folds);
            encoding.row_ids = group.map_or(RowIds::OfRows, |group| RowIds::OfGroups(group.to_owned()));
        }
        // Several statistics are computed together in a shared scan.
        let (name, params) = match self.statistics.as_slice() {
            [(statistic, _)] => statistic.program(),
            several => (shared_scan::NAME, shared_scan::params(several.iter().map(|(s, columns)| (s.program(), columns.len())))),
        };
        let program = ProgramSpec { name: name.into(), params, schema: encoding.schema() };
        FitRequest { label, encoding, program }
    }

    /// Fits each step of the batch from the computed statistics.
    pub(crate) fn fit(&self, steps: &[PlannedStep], result: Value) -> Result<Vec<IndexedFit>, FitError> {
        let results: Vec<Value> = match self.statistics.len() {
            1 => vec![result],
            _ => statistics::decode_result("steps", result)?,
        };
        let mut fits = Vec::new();
        for (step_index, unfitted) in &self.unfitted_steps {
            let statistic_index = self.statistics.iter().position(|(statistic, _)| *statistic == &unfitted.statistic);
            let result = statistic_index.and_then(|statistic_index| results.get(statistic_index)).cloned().unwrap_or_default();
            let earlier_ops = steps[..*step_index].iter().flat_map(|step| step.action.ops()).collect();
            fits.push((*step_index, unfitted.fit(&steps[*step_index].path, earlier_ops, result)?));
        }
        Ok(fits)
    }
}

/// Converts planned steps to the form stored in a pipeline. Steps that are not fitted yet have placeholder constants.
pub(crate) fn to_fitted_steps(steps: &[PlannedStep]) -> Vec<FittedStep> {
    let convert =
        |step: &PlannedStep| FittedStep { id: step.id.clone(), key_path: step.path.clone(), ops: step.action.ops().to_vec() };
    steps.iter().map(convert).collect()
}

/// Formats the first three names, followed by the number of remaining ones.
fn abbreviate_names(names: &[String]) -> String {
    let listed = names.iter().take(3).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > 3 { format!("{listed} and {} more", names.len() - 3) } else { listed }
}

/// See [`crate::pipeline::profile_warnings`].
pub(crate) fn profile_warnings(inputs: &BTreeMap<String, FeatureType>, profile: &Value) -> Result<Vec<String>, FitError> {
    let output: MomentsOutput = statistics::decode_result("profile", profile.clone())?;
    let mut by_column = BTreeMap::<&str, Vec<&ColumnMoments>>::new();
    for moments in output.splits.values().flatten() {
        by_column.entry(moments.name.as_str()).or_default().push(moments);
    }
    let mut warnings = Vec::new();
    for m in output.splits.get(DataSplit::Train.name()).into_iter().flatten() {
        let Some(ty) = inputs.get(&m.name).filter(|ty| ty.is_integer()) else { continue };
        let (Some(min), Some(max)) = (m.min, m.max) else { continue };
        if min < -MAX_EXACT_INTEGER || max > MAX_EXACT_INTEGER {
            warnings.push(format!(
                "column `{}` ({}) contains integers beyond 2^53, which lose precision as a feature",
                m.name,
                ty.name()
            ));
        } else if looks_like_row_number(&by_column[m.name.as_str()]) {
            warnings.push(format!(
                "feature `{}` looks like a row number (unique consecutive integers); list it in columns.key or \
                 columns.ignore if it is an identifier",
                m.name
            ));
        }
    }
    Ok(warnings)
}

/// Returns whether a column's moments match a permutation of `n` consecutive integers: range `n - 1` and variance
/// `(n² - 1) / 12`.
fn looks_like_row_number(split_moments: &[&ColumnMoments]) -> bool {
    let rows: u64 = split_moments.iter().map(|m| m.rows).sum();
    let n = rows as f64;
    let low = split_moments.iter().filter_map(|m| m.min).fold(f64::INFINITY, f64::min);
    let high = split_moments.iter().filter_map(|m| m.max).fold(f64::NEG_INFINITY, f64::max);
    let mean = split_moments.iter().filter_map(|m| Some(m.mean? * m.rows as f64)).sum::<f64>() / n;
    // Pool the splits' sums of squared deviations around the overall mean.
    let squared_deviations = |m: &ColumnMoments| Some(m.m2? + m.rows as f64 * (m.mean? - mean) * (m.mean? - mean));
    let variance = split_moments.iter().filter_map(|m| squared_deviations(m)).sum::<f64>() / n;
    let expected = (n * n - 1.0) / 12.0;
    // Require more than 20 rows, because a few values can be consecutive by chance.
    rows > 20
        && split_moments.iter().all(|m| m.missing == 0)
        && high - low == n - 1.0
        && (variance - expected).abs() <= expected * 1e-9
}
