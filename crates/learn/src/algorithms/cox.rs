//! The Cox proportional hazards learner, which maximizes the partial likelihood by Newton's method.
//!
//! The rows are never sorted. One pass sums the relative hazards and their products with the features by event time, and
//! cumulative sums over the times give the risk sets. A second pass computes the rest of the Hessian as a Gram matrix, in
//! which each row is weighted by its cumulative hazard.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::kernels::elementwise::ElementwiseFunction;
use sheaf_learn_core::kernels::feature_rows::{FeatureTransform, add_scaled};
use sheaf_learn_core::kernels::weighted_gram::weighted_gram;
use sheaf_learn_core::kernels::{AffineTransform, DesignStatistics};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::{ClassWeight, FeatureScaling, ScalingOptions, numeric_feature_mask};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_statistics::SinglePassAlgorithm;
use sheaf_learn_statistics::value_grid::{GridPass, GridSource, ValueGrid};
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::math::ln;
use sheaf_numeric::simd::SimdLevel;

use super::linear_messages::LinearFunction;
use super::linear_objective::standardize_gradient;
use super::linear_regression::rows::{L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::m_estimator::{compute_margins, warn_about_features};
use crate::model::survival::{SurvivalBaseline, SurvivalModel, no_events_error};
use crate::model::{FitResult, LinearModel, Model};
use crate::optimizer::penalized::PenalizedOptimizer;
use crate::optimizer::{NewtonOptimizer, OptimizerStatus, StoppingCriteria};
use crate::registry_entry::{RegistryEntry, check_by_building};
use crate::summation::{SumAlgorithm, SumRunner, TrainingRows, check_finite};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "cox",
    summary: "survival regression with the Cox proportional hazards model, for times that are censored by `columns.event`",
    aliases: &["coxph", "CoxPHFitter", "CoxPHSurvivalAnalysis"],
    params: PARAMS,
    external_param_hints: &[("penalizer", "use `l1` and `l2`"), ("event_col", "name the column in `columns.event`")],
    tasks: &[PredictionTask::Survival],
    task: |_| Some(PredictionTask::Survival),
    accepts_offset: true,
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("ties", ParameterRange::OneOf(&["efron", "breslow"]), Fixed("efron"), "approximation for events that have the same time"),
    define_parameter("times", ParameterRange::Other("a list of up to 100 numbers at or above 0", r#"{"type": ["array", "number"], "items": {"type": "number"}}"#), Fixed("[]"), "times at which predictions include the probability of survival"),
    define_parameter("max_times", ParameterRange::Integer(2, 1 << 20), Fixed("4096"), "maximum number of distinct event times; if there are more, neighboring times are grouped and treated as ties"),
    L1, L2, STANDARDIZATION, MAX_ITERATIONS, TOLERANCE,
];

const MAX_COEFFICIENTS: usize = 2048;
/// The maximum product of the event times and the coefficients.
const MAX_CELLS: usize = 1 << 23;
/// The number of tied events up to which every term of Efron's approximation is computed.
const EXACT_TIES: f64 = 16.0;
/// The sums of a time start with the number of events, their weight, and their weighted margins.
const EVENT_SUMS: usize = 3;

struct CoxLearner {
    is_efron: bool,
    times: Vec<f64>,
    l1: f64,
    l2: Option<f64>,
    standardization: Option<bool>,
    stopping: StoppingCriteria,
    grid: SinglePassAlgorithm<GridPass>,
    simd: SimdLevel,
    schema: EncodedSchema,
}

#[derive(Serialize, Deserialize)]
struct CoxState {
    scaling: FeatureScaling,
    grid: ValueGrid,
    optimizer: PenalizedOptimizer,
    /// The result of the first pass at the current point.
    pending: Option<RiskSetTotals>,
    /// Breslow's estimate at the best point.
    cumulative_hazard: Vec<f64>,
}

#[derive(Serialize, Deserialize)]
struct RiskSetTotals {
    loss: f64,
    gradient: Vec<f64>,
    /// The part of the Hessian that the means of the risk sets contribute.
    hessian: SymmetricMatrix,
    /// For each time, the factors of the Gram weights of a censored row and of an event.
    factors: Vec<[f64; 2]>,
    cumulative_hazard: Vec<f64>,
}

#[derive(Serialize, Deserialize)]
struct CoxStep {
    function: LinearFunction,
    times: Vec<f64>,
    /// For the second pass, [`RiskSetTotals::factors`] and the standardization.
    gram: Option<(Vec<[f64; 2]>, FeatureTransform)>,
}

/// Returns the means of ln d, 1/d, f/d, 1/d², f/d² and f²/d² over the fractions f = 0, 1/n, … of Efron's approximation for n
/// tied events, where d = `others` + (1 − f) · `tied`.
fn average_efron_terms(count: f64, others: f64, tied: f64) -> [f64; 6] {
    let (mut means, mut done) = ([0.0; 6], 0.0);
    while done < count {
        // The terms are smooth, so a two-point Gauss rule sums a run of them that is short compared with its distance
        // from the pole at d = 0. The cost is then logarithmic in the number of ties.
        let distance = (done + count * others / tied).min(1e18);
        let run = if count <= EXACT_TIES { 1.0 } else { (distance / 200.0).floor().clamp(1.0, count - done) };
        let spread = ((run * run - 1.0) / 12.0).sqrt();
        for node in [-spread, spread] {
            let remaining = (done + (run + 1.0) / 2.0 + node) / count;
            let (f, d) = (1.0 - remaining, others + remaining * tied);
            add_scaled(&mut means, 0.5 * run / count, &[ln(d), 1.0 / d, f / d, 1.0 / (d * d), f / (d * d), f * f / (d * d)]);
        }
        done += run;
    }
    means
}

impl CoxLearner {
    /// Each time has its event sums, and then Σ h and Σ h·x for its censored rows and for its events.
    fn stride(&self) -> usize {
        EVENT_SUMS + 2 * (self.schema.width() + 1)
    }

    /// Accumulates the risk sets from the last time to the first.
    fn scan_risk_sets(&self, scaling: &FeatureScaling, sums: &[f64]) -> RiskSetTotals {
        let (width, is_numeric) = (self.schema.width(), numeric_feature_mask(&self.schema));
        let standardize = |sums: &[f64]| {
            let mut standardized = vec![0.0; width];
            standardize_gradient(&is_numeric, scaling, (sums[0], &sums[1..=width]), 1.0, &mut standardized);
            standardized
        };
        let (mut loss, mut gradient) = (0.0, standardize(sums).into_iter().map(|sum| -sum).collect::<Vec<_>>());
        let mut hessian = SymmetricMatrix::new(width, vec![0.0; width * (width + 1) / 2]);
        let (mut at_risk, mut increments) = (vec![0.0; width + 1], Vec::new());
        for time in sums[width + 1..].chunks_exact(self.stride()).rev() {
            let (weight, (censored, tied)) = (time[1], time[EVENT_SUMS..].split_at(width + 1));
            add_scaled(&mut at_risk, 1.0, censored);
            let [log, a, b, aa, ab, bb] = average_efron_terms(if self.is_efron { time[0] } else { 1.0 }, at_risk[0], tied[0]);
            add_scaled(&mut at_risk, 1.0, tied);
            let (mut all, tied) = (standardize(&at_risk), standardize(tied));
            loss += weight * log - time[2];
            add_scaled(&mut gradient, weight * a, &all);
            if b != 0.0 {
                add_scaled(&mut gradient, -weight * b, &tied);
                add_scaled(&mut all, -ab / aa, &tied);
                hessian.add_outer_product(&tied, -weight * (bb - ab * ab / aa));
            }
            hessian.add_outer_product(&all, -weight * aa);
            increments.push([weight * a, weight * b, weight / at_risk[0]]);
        }
        let (mut factor, mut hazard) = (0.0, 0.0);
        let accumulate = |[all, tied, breslow]: [f64; 3]| {
            (factor, hazard) = (factor + all, hazard + breslow);
            ([factor, factor - tied], hazard)
        };
        let (factors, cumulative_hazard) = increments.into_iter().rev().map(accumulate).unzip();
        RiskSetTotals { loss, gradient, hessian, factors, cumulative_hazard }
    }
}

impl SumAlgorithm for CoxLearner {
    type State = CoxState;
    type Input = CoxStep;
    /// For each row, the number of event times at which it is at risk.
    type Cache = Vec<u32>;
    type Prelude = SinglePassAlgorithm<GridPass>;

    fn schema(&self) -> &EncodedSchema {
        &self.schema
    }

    fn task(&self) -> PredictionTask {
        PredictionTask::Survival
    }

    fn prelude(&self) -> Option<&Self::Prelude> {
        Some(&self.grid)
    }

    fn start(&self, statistics: &DesignStatistics, grid: Option<ValueGrid>) -> Result<CoxState, LearnError> {
        let grid = grid.filter(|grid| !grid.edges.is_empty()).ok_or_else(no_events_error)?;
        let (width, times) = (self.schema.width(), grid.edges.len());
        if times * width > MAX_CELLS {
            let error = LearnError::param("max_times", format!("{times} event times are too many for {width} coefficients"));
            return Err(error.hint(format!("set it to at most {}", MAX_CELLS / width)));
        }
        let options = ScalingOptions {
            fit_intercept: true,
            standardization: self.standardization,
            class_weight: &ClassWeight::None,
            l2: self.l2,
        };
        let scaling = FeatureScaling::new(&self.schema, statistics, options)?;
        let penalties = scaling.penalty_factor.iter().map(|f| (self.l1 * f, scaling.l2 * f * f)).unzip();
        let optimizer = PenalizedOptimizer::new(vec![0.0; width], penalties, true, self.stopping);
        Ok(CoxState { scaling, grid, optimizer, pending: None, cumulative_hazard: Vec::new() })
    }

    fn input(&self, CoxState { scaling, grid, optimizer, pending, .. }: &CoxState) -> CoxStep {
        CoxStep {
            function: LinearFunction::from_standardized(&self.schema, scaling, 0.0, optimizer.ask()),
            times: grid.edges.clone(),
            gram: pending
                .as_ref()
                .map(|totals| (totals.factors.clone(), (scaling.center.clone(), scaling.factor.clone()).into())),
        }
    }

    fn count_sums(&self, state: &CoxState) -> usize {
        self.stride() * if state.pending.is_some() { self.stride() / 8 } else { state.grid.edges.len() }
    }

    fn refresh_cache(&self, step: &CoxStep, rows: &TrainingRows<'_>, bins: &mut Vec<u32>) -> usize {
        if bins.is_empty() {
            *bins = rows.roles.target.iter().map(|y| step.times.partition_point(|time| *time <= y.abs()) as u32).collect();
        }
        size_of_val(bins.as_slice())
    }

    fn sum(&self, step: &CoxStep, rows: &TrainingRows<'_>, bins: &Vec<u32>) -> Vec<f64> {
        let (mut margins, shift) = compute_margins(self.simd, &self.schema, &step.function, &rows.design);
        add_scaled(&mut margins, 1.0, rows.roles.offset.unwrap_or_default());
        let mut hazards = margins.clone();
        ElementwiseFunction::Exp.apply(&mut hazards);
        let read = |row: usize| {
            let time = (bins[row] as usize).checked_sub(1).filter(|_| rows.weight(row) > 0.0)?;
            Some((time, usize::from(rows.roles.target[row].is_sign_positive()), rows.weight(row) * hazards[row]))
        };
        if let Some((factors, FeatureTransform { shift, scale })) = &step.gram {
            let weights: Vec<f64> =
                (0..bins.len()).map(|row| read(row).map_or(0.0, |(time, event, hazard)| hazard * factors[time][event])).collect();
            return weighted_gram(self.simd, &rows.design, AffineTransform { shift, scale }, &weights);
        }
        let (size, stride) = (shift.len() + 1, self.stride());
        let mut sums = vec![0.0; size + step.times.len() * stride];
        FeatureTransform { shift: shift.to_vec(), scale: vec![1.0; size - 1] }.for_each_row(&rows.design, |row, features| {
            let Some((time, event, hazard)) = read(row) else { return };
            let mut add = |start: usize, factor: f64| {
                sums[start] += factor;
                features.iter().for_each(|(j, x)| sums[start + 1 + j] += factor * x);
            };
            let (start, weight) = (size + time * stride, rows.weight(row));
            add(start + EVENT_SUMS + event * size, hazard);
            if event == 1 {
                add(0, weight);
                add_scaled(&mut sums[start..], 1.0, &[1.0, weight, weight * margins[row]]);
            }
        });
        sums
    }

    fn update(&self, state: &mut CoxState, sums: Vec<f64>) -> Result<AlgorithmProgress, LearnError> {
        let (width, weight) = (self.schema.width(), state.scaling.weight);
        let Some(RiskSetTotals { loss, gradient, mut hessian, cumulative_hazard, .. }) = state.pending.take() else {
            state.pending = Some(self.scan_risk_sets(&state.scaling, &sums));
            return Ok(AlgorithmProgress::Continue);
        };
        let pairs = (0..width).flat_map(|i| (i..width).map(move |j| (i, j)));
        pairs.zip(&sums[width + 1..]).for_each(|((i, j), sum)| hessian.set(i, j, (hessian.get(i, j) + sum) / weight));
        let trial = state.optimizer.ask().to_vec();
        state.optimizer.tell(loss / weight, gradient.into_iter().map(|sum| sum / weight).collect(), Some(hessian))?;
        if trial == state.optimizer.point() {
            state.cumulative_hazard = cumulative_hazard;
        }
        Ok(if state.optimizer.status == OptimizerStatus::Continue {
            AlgorithmProgress::Continue
        } else {
            AlgorithmProgress::Done
        })
    }

    fn loss(&self, state: &CoxState) -> Option<f64> {
        Some(state.optimizer.loss)
    }

    fn finish(&self, CoxState { scaling, grid, optimizer, cumulative_hazard, .. }: CoxState) -> Result<FitResult, LearnError> {
        let (intercept, coefficients) = scaling.to_schema_scale(&self.schema, 0.0, optimizer.point());
        check_finite(coefficients.iter().chain(&cumulative_hazard).chain([&intercept]))?;
        let (width, converged) = (coefficients.len(), optimizer.has_converged());
        let mut warnings = Vec::from_iter(warn_about_features(
            &self.schema,
            &scaling,
            optimizer.newton().map_or(&[], NewtonOptimizer::dependent),
        ));
        if !converged || optimizer.is_diverging() {
            warnings.push("the coefficients did not converge, possibly because a feature separates the events or has extreme outliers; clip those, or increase `l2` or `max_iterations`".into());
        }
        if !grid.is_exact {
            warnings.push(format!(
                "the event times were grouped into {} ties; for an exact fit, increase `max_times`",
                grid.edges.len()
            ));
        }
        let select = |term: usize| (0..width).map(|j| if j == term { scaling.factor[j] } else { 0.0 }).collect();
        let variances = optimizer.compute_variances(scaling.weight, (0..width).map(select));
        let baseline = SurvivalBaseline::Breslow { event_times: grid.edges, cumulative_hazard, times: self.times.clone() };
        let linear = LinearModel { task: PredictionTask::Survival, link: None, intercept, coefficients };
        let model = Model::Survival(SurvivalModel::new(linear, baseline, variances));
        Ok(FitResult { converged, warnings, ..FitResult::new(model, optimizer.iterations()) })
    }
}

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    if spec.schema.width() > MAX_COEFFICIENTS {
        return Err(LearnError::Data(format!(
            "the features need {} coefficients, but the Cox model supports at most {MAX_COEFFICIENTS}: use fewer, or use `aft`",
            spec.schema.width()
        )));
    }
    let learner = CoxLearner {
        is_efron: params.choice("ties", &[("efron", true), ("breslow", false)])?,
        times: params.distinct_numbers("times", |time| time >= 0.0)?,
        l1: params.number("l1")?,
        l2: params.optional_number("l2")?,
        standardization: params.optional_flag("standardization")?,
        stopping: super::linear_regression::parse_stopping_criteria(&params, &spec.schema)?,
        grid: SinglePassAlgorithm(GridPass { source: GridSource::EventTimes, max_values: params.integer("max_times")? as usize }),
        simd,
        schema: spec.schema.clone(),
    };
    Ok(SumRunner(learner, simd).into_program())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn efron_quadrature_matches_the_direct_sum() {
        for (count, others) in [(5, 2.0), (100_000, 0.0), (100_000, 3.0), (300, 1e4)] {
            let direct: f64 = (1..=count).map(|k| 1.0 / (others + f64::from(k) / f64::from(count))).sum();
            let found = average_efron_terms(f64::from(count), others, 1.0)[1] * f64::from(count);
            assert!((found / direct - 1.0).abs() < 1e-10, "{count} {others}: {found} {direct}");
        }
    }
}
