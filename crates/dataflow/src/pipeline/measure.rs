//! Statistics for fitting feature steps: builds the requests and interprets their results.
//!
//! Each precondition on the key, split and target takes one request. Steps that do not depend on each other's output
//! share one request.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use sheaf_job::features::facts::{self, Statistic};
use sheaf_job::features::{Learn, Learnt, Op, Planned, PlannedStep};
use sheaf_learn::program::{ProgramSpec, together};
use sheaf_learn::shard::Segment;
use sheaf_learn::statistics::counts::CountsOutput;
use sheaf_learn::statistics::moments::{ColumnMoments, MomentsOutput};

use crate::features::{FitError, FittedStep, Type};
use crate::pipeline::{Fact, FitRequest, Fitting};
use crate::target::{self, TargetKind};
use crate::view::{Output, RowIds, Source, Test, View};

/// Maximum number of distinct values in a split column.
const MOST_PARTS: u64 = 1_000;
/// Every integer up to this magnitude (2^53) is exactly representable as an `f64`.
const EXACT: f64 = 9_007_199_254_740_992.0;

/// Returns a request that runs `program` over `columns`, each encoded as `source` specifies.
pub(crate) fn request(
    label: String,
    mut view: View,
    columns: &[String],
    source: impl Fn(String) -> Source,
    program: (&str, Value),
) -> FitRequest {
    view.outputs = columns.iter().map(|name| Output { name: name.clone(), source: source(name.clone()) }).collect();
    let schema = view.schema();
    FitRequest { label, view, program: ProgramSpec { name: program.0.into(), params: program.1, schema } }
}

/// Returns the request that verifies a precondition.
pub(crate) fn fact_request(fitting: &Fitting, fact: Fact) -> FitRequest {
    let view = View::of(fitting.inputs.clone());
    let roles = &fitting.roles;
    match fact {
        Fact::Key => {
            let null = |column| Source::Flag { test: Test::Null(column), filter: None };
            request(format!("check key {}", some_of(&roles.key)), view, &roles.key, null, ("counts", json!({})))
        }
        Fact::Split => {
            let column: Vec<String> = fitting.split.column().map(String::from).into_iter().collect();
            let program = ("vocabulary", json!({"limit": MOST_PARTS, "segment": "all"}));
            request(format!("check split {}", column.join(", ")), view, &column, Source::Text, program)
        }
        Fact::Classes => {
            let column: Vec<String> = roles.target.iter().cloned().collect();
            let params = json!({"limit": target::MOST_CLASSES, "segment": "all", "advice": target::TOO_MANY});
            let program = ("vocabulary", params);
            request(format!("check target {}", column.join(", ")), view, &column, Source::Text, program)
        }
        Fact::Numbers => {
            let columns: Vec<String> = number_roles(fitting).into_iter().map(|(_, column)| column).collect();
            let view = View { split: fitting.split.clone(), ..view };
            request(format!("check {}", columns.join(", ")), view, &columns, Source::Number, ("moments", json!({})))
        }
    }
}

/// Returns the `(role, column)` pairs whose columns must be numeric.
fn number_roles(fitting: &Fitting) -> Vec<(&'static str, String)> {
    let roles = &fitting.roles;
    let target = roles.target.as_ref().filter(|_| fitting.classifier == Some(false));
    let all = [("target", target), ("weight", roles.weight.as_ref()), ("offset", roles.offset.as_ref())];
    all.into_iter().filter_map(|(role, column)| Some((role, column?.clone()))).collect()
}

/// Verifies a precondition from the result of its request. For `Classes`, returns the kind of the target.
pub(crate) fn judge(fitting: &mut Fitting, fact: Fact, result: Value) -> Result<Option<TargetKind>, FitError> {
    let label = format!("{fact:?}").to_lowercase();
    match fact {
        Fact::Key => {
            let output: CountsOutput = facts::read(&label, result)?;
            match output.all.columns.iter().find(|c| c.count > 0) {
                None => Ok(None),
                Some(null) => Err(null_key(&null.name, null.count, output.all.rows)),
            }
        }
        Fact::Split => {
            let seen = facts::vocabulary(&label, result)?;
            let column = fitting.split.column().unwrap_or_default();
            fitting.split.judge(facts::column("split", &seen, column)?)?;
            Ok(None)
        }
        Fact::Classes => {
            let seen = facts::vocabulary(&label, result)?;
            let column = fitting.roles.target.clone().unwrap_or_default();
            let ty = fitting.type_of(&column).unwrap_or(Type::Text);
            let seen = facts::column("columns.target", &seen, &column)?;
            if !fitting.trains && !fitting.multiclass && seen.values.len() > 2 {
                let classes = seen.values.len();
                return Err(FitError::Data(format!(
                    "target `{column}` has {classes} classes, but the feature steps need two; make it binary in `prepare`"
                )));
            }
            target::classes(ty, seen, fitting.roles.positive.as_ref(), fitting.multiclass).map(Some)
        }
        Fact::Numbers => {
            let output: MomentsOutput = facts::read(&label, result)?;
            for (role, column) in number_roles(fitting) {
                judge_numbers(fitting, role, &column, &output)?;
            }
            Ok(None)
        }
    }
}

fn null_key(column: &str, nulls: u64, rows: u64) -> FitError {
    FitError::Data(format!(
        "key `{column}` is null in {nulls} of {rows} rows; filter them out in `prepare`, or remove `columns.key`"
    ))
}

/// Rejects missing, infinite or out-of-range values in a target, weight or offset column, and warns about a constant
/// target.
fn judge_numbers(fitting: &mut Fitting, role: &str, column: &str, output: &MomentsOutput) -> Result<(), FitError> {
    let of = |columns: &'_ Vec<ColumnMoments>| columns.iter().find(|c| c.name == column).cloned();
    let parts: Vec<(&String, ColumnMoments)> = output.segments.iter().filter_map(|(s, c)| Some((s, of(c)?))).collect();
    let sum = |count: fn(&ColumnMoments) -> u64| parts.iter().map(|(_, m)| count(m)).sum::<u64>();
    let (rows, missing, infinite) = (sum(|m| m.rows), sum(|m| m.missing), sum(|m| m.infinite));
    if missing > 0 && role == "target" {
        return Err(target::null_error(column, missing, rows));
    }
    if missing > 0 {
        return Err(crate::view::role_error(role, column, missing, rows));
    }
    if infinite > 0 {
        let message = format!("{role} `{column}` is infinite in {infinite} of {rows} rows; remove these rows in `prepare`");
        return Err(FitError::Data(message));
    }
    if let Some(transform) = fitting.roles.target_transform.filter(|_| role == "target") {
        for least in parts.iter().filter_map(|(_, m)| m.min) {
            target::transform_value(column, transform, least)?;
        }
    }
    if role == "weight" && parts.iter().any(|(_, m)| m.min.is_some_and(|min| min < 0.0)) {
        return Err(FitError::Data(format!("weight `{column}` is negative in some rows; weights must be non-negative")));
    }
    let train = parts.iter().find(|(segment, _)| *segment == Segment::Train.name()).map(|(_, m)| m);
    if role == "target" && train.is_some_and(|m| m.min.is_some() && m.min == m.max) {
        fitting.warn(format!("target `{column}` is constant in the training rows"));
    }
    Ok(())
}

/// A step's index and its fitted state.
type Placed = (usize, Learnt);

/// Steps that can be fitted in the same pass, because none reads a column that an earlier unfitted step changes.
pub(crate) struct Wave<'a> {
    /// The preceding steps, which are already fitted.
    fitted: Vec<FittedStep>,
    /// The index of each step in the wave, and what it has to learn.
    learns: Vec<(usize, &'a Learn)>,
    /// The statistics to compute, each with its deduplicated columns.
    asked: Vec<(&'a Statistic, Vec<&'a String>)>,
}

impl<'a> Wave<'a> {
    /// Returns the next wave, or `None` if every step is fitted.
    pub(crate) fn next(steps: &'a [PlannedStep]) -> Option<Self> {
        let first = steps.iter().position(|step| matches!(step.what, Planned::Learn(_)))?;
        let mut wave = Wave { fitted: fitted(&steps[..first]), learns: Vec::new(), asked: Vec::new() };
        let mut changed = BTreeSet::new();
        for (at, step) in steps.iter().enumerate().skip(first) {
            if let Planned::Learn(learn) = &step.what
                && !learn.columns.iter().any(|column| changed.contains(column.as_str()))
            {
                wave.ask(learn);
                wave.learns.push((at, learn));
            }
            for op in step.what.ops() {
                changed.extend(op.writes());
                changed.extend(matches!(op, Op::Rename(_)).then(|| op.reads()).into_iter().flatten());
            }
        }
        Some(wave)
    }

    fn ask(&mut self, learn: &'a Learn) {
        let at = self.asked.iter().position(|(statistic, _)| *statistic == &learn.statistic).unwrap_or_else(|| {
            self.asked.push((&learn.statistic, Vec::new()));
            self.asked.len() - 1
        });
        let columns = &mut self.asked[at].1;
        let known: BTreeSet<&String> = columns.iter().copied().collect();
        let new: Vec<&String> = learn.columns.iter().filter(|column| !known.contains(column)).collect();
        columns.extend(new);
    }

    /// Returns a single request for all statistics of the wave.
    pub(crate) fn request(&self, fitting: &Fitting) -> FitRequest {
        let of = |(_, learn): &(usize, &Learn)| format!("{} {}", learn.label, some_of(&learn.columns));
        let label = format!("fit {}", self.learns.iter().map(of).collect::<Vec<_>>().join("; "));
        let source = |statistic: &Statistic, column: &String| match statistic.reads_text(column) {
            true => Source::Text(column.clone()),
            false => Source::Number(column.clone()),
        };
        let outputs = self.asked.iter().flat_map(|(statistic, columns)| {
            columns.iter().map(|column| Output { name: (*column).clone(), source: source(statistic, column) })
        });
        let (steps, split, held_out) = (self.fitted.clone(), fitting.split.clone(), fitting.held_out);
        let mut view = View { steps, split, held_out, outputs: outputs.collect(), ..View::of(fitting.inputs.clone()) };
        if self.asked.iter().any(|(statistic, _)| statistic.reads_target()) {
            (view.target, view.weight) = (fitting.target.clone(), fitting.roles.weight.clone());
            view.target_transform = fitting.roles.target_transform;
            // Target encoders assign their folds by group, unless the folds are time periods.
            let draws =
                self.asked.iter().any(|(statistic, _)| matches!(statistic, Statistic::Targets { cuts, .. } if cuts.is_empty()));
            let group = fitting.roles.split_group().filter(|_| draws);
            view.row_ids = group.map_or(RowIds::OfRows, |group| RowIds::OfGroups(group.to_owned()));
        }
        let (name, params) = match self.asked.as_slice() {
            [(statistic, _)] => statistic.program(),
            several => (together::NAME, together::params(several.iter().map(|(s, columns)| (s.program(), columns.len())))),
        };
        let program = ProgramSpec { name: name.into(), params, schema: view.schema() };
        FitRequest { label, view, program }
    }

    /// Fits each step of the wave from the computed statistics.
    pub(crate) fn fit(&self, steps: &[PlannedStep], result: Value) -> Result<Vec<Placed>, FitError> {
        let results: Vec<Value> = match self.asked.len() {
            1 => vec![result],
            _ => facts::read("steps", result)?,
        };
        let mut all = Vec::new();
        for (at, learn) in &self.learns {
            let asked = self.asked.iter().position(|(statistic, _)| *statistic == &learn.statistic);
            let result = asked.and_then(|asked| results.get(asked)).cloned().unwrap_or_default();
            all.push((*at, learn.fit(&steps[*at].place, result)?));
        }
        Ok(all)
    }
}

/// Converts planned steps to the form stored in a pipeline. Steps that are not fitted yet have placeholder constants.
pub(crate) fn fitted(steps: &[PlannedStep]) -> Vec<FittedStep> {
    let of = |step: &PlannedStep| FittedStep { id: step.id.clone(), place: step.place.clone(), ops: step.what.ops().to_vec() };
    steps.iter().map(of).collect()
}

/// Formats the first three names, followed by the number of remaining ones.
fn some_of(names: &[String]) -> String {
    let shown = names.iter().take(3).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > 3 { format!("{shown} and {} more", names.len() - 3) } else { shown }
}

/// See [`crate::pipeline::profile_warnings`].
pub(crate) fn profile_warnings(inputs: &BTreeMap<String, Type>, profile: &Value) -> Result<Vec<String>, FitError> {
    let output: MomentsOutput = facts::read("profile", profile.clone())?;
    let mut by_column = BTreeMap::<&str, Vec<&ColumnMoments>>::new();
    for moments in output.segments.values().flatten() {
        by_column.entry(moments.name.as_str()).or_default().push(moments);
    }
    let mut out = Vec::new();
    for m in output.segments.get(Segment::Train.name()).into_iter().flatten() {
        let Some(ty) = inputs.get(&m.name).filter(|ty| ty.is_integer()) else { continue };
        let (Some(min), Some(max)) = (m.min, m.max) else { continue };
        if min < -EXACT || max > EXACT {
            out.push(format!("column `{}` ({}) contains integers beyond 2^53, which lose precision as a feature", m.name, ty.name()));
        } else if counts_rows(&by_column[m.name.as_str()]) {
            out.push(format!(
                "feature `{}` looks like a row number (unique consecutive integers); list it in columns.key or columns.ignore if it is an identifier",
                m.name
            ));
        }
    }
    Ok(out)
}

/// Returns whether a column's moments match a permutation of `n` consecutive integers: range `n - 1` and variance
/// `(n² - 1) / 12`.
fn counts_rows(parts: &[&ColumnMoments]) -> bool {
    let rows: u64 = parts.iter().map(|m| m.rows).sum();
    let n = rows as f64;
    let low = parts.iter().filter_map(|m| m.min).fold(f64::INFINITY, f64::min);
    let high = parts.iter().filter_map(|m| m.max).fold(f64::NEG_INFINITY, f64::max);
    let mean = parts.iter().filter_map(|m| Some(m.mean? * m.rows as f64)).sum::<f64>() / n;
    let spread = |m: &ColumnMoments| Some(m.m2? + m.rows as f64 * (m.mean? - mean) * (m.mean? - mean));
    let variance = parts.iter().filter_map(|m| spread(m)).sum::<f64>() / n;
    let expected = (n * n - 1.0) / 12.0;
    rows > 20 && parts.iter().all(|m| m.missing == 0) && high - low == n - 1.0 && (variance - expected).abs() <= expected * 1e-9
}
