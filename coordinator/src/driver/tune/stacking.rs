//! Stacking: combines the best trials of a search, with weights that are fitted on their out-of-fold predictions.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_errors::ExecutionError;
use sheaf_learn::model::Model;
use sheaf_learn::model::ensemble::{EnsembleMember, EnsembleModel};
use sheaf_learn::search::SearchCandidate;
use sheaf_learn::stacking::{self, ResidualProducts, StackingSpec};
use sheaf_model_registry::job_result::{EnsembleResult, EnsembleWeight, TrialState};
use sheaf_numeric::partial::MergeablePartial;

use super::TuningOutcome;
use super::batches::TrialContext;
use super::leaderboard::Leaderboard;
use crate::driver::evaluation_requests::build_fit_request;
use crate::driver::folds::FoldResults;
use crate::driver::holdout::{HoldoutEvaluator, HoldoutResult};
use crate::driver::stage_runner::StageRunner;

const MAX_MEMBERS: usize = 10;

/// A trial that is part of the ensemble.
#[derive(Clone, Serialize, Deserialize)]
pub struct StackedTrial {
    pub summary: EnsembleWeight,
    pub candidate: SearchCandidate,
    pub folds: FoldResults,
}

/// Combines the pipeline and the model of each member.
pub fn combine(members: &[StackedTrial], fitted: Vec<(FeaturePipeline, Model)>) -> (FeaturePipeline, EnsembleModel) {
    let (pipelines, models): (Vec<_>, Vec<_>) = fitted.into_iter().unzip();
    let (pipeline, columns) = FeaturePipeline::concatenate(&pipelines);
    let members = members.iter().zip(columns).zip(models).map(|((StackedTrial { summary, .. }, columns), model)| {
        EnsembleMember { algorithm: summary.algorithm.clone(), weight: summary.weight, columns, model }
    });
    (pipeline, EnsembleModel { members: members.collect() })
}

async fn load_fold(
    context: &TrialContext<'_>,
    members: &[StackedTrial],
    fold: u32,
) -> Result<(FeaturePipeline, EnsembleModel), ExecutionError> {
    let mut fitted = Vec::new();
    for member in members {
        fitted.push(context.driver.context.documents.get(&member.folds.models[fold as usize]).await?);
    }
    Ok(combine(members, fitted))
}

/// Computes the residual products of the candidates on one fold. Only the workers load their models.
async fn compute_products(
    context: &TrialContext<'_>,
    runner: &mut StageRunner<'_>,
    candidates: &[StackedTrial],
    fold: u32,
) -> Result<ResidualProducts, ExecutionError> {
    let documents: Vec<String> = candidates.iter().map(|candidate| candidate.folds.models[fold as usize].clone()).collect();
    let mut pipelines = Vec::new();
    for document in &documents {
        let (pipeline, _): (FeaturePipeline, IgnoredAny) = context.driver.context.documents.get(document).await?;
        pipelines.push(pipeline);
    }

    let (pipeline, columns) = FeaturePipeline::concatenate(&pipelines);
    let encoding = HoldoutEvaluator::new(context.job, fold).encoding(&pipeline);
    let spec = StackingSpec { candidates: documents.into_iter().zip(columns).collect() };
    runner.compute(build_fit_request("stack", stacking::NAME, encoding, json!(spec))).await
}

/// Returns the best completed trial of each learner, and then the best of the others, in the order of their numbers.
fn choose_candidates(leaderboard: &Leaderboard<'_>, tuning: &TuningOutcome) -> Vec<StackedTrial> {
    let completed: Vec<_> = tuning.summary.trials.iter().filter(|trial| trial.state == TrialState::Done).collect();
    let mut chosen = completed.clone();
    chosen.sort_by_cached_key(|trial| completed.iter().any(|other| other.learner == trial.learner && other.rank < trial.rank));
    chosen.truncate(MAX_MEMBERS);
    chosen.sort_by_key(|trial| trial.trial);
    let members = chosen.into_iter().map(|trial| StackedTrial {
        summary: EnsembleWeight { trial: trial.trial, algorithm: trial.algorithm.clone(), weight: 1.0 },
        candidate: SearchCandidate { learner: trial.learner, settings: trial.settings.clone() },
        folds: leaderboard.fold_results(trial.trial - 1),
    });
    members.collect()
}

/// Fits and evaluates the ensemble. It replaces the winner, unless it has a single member or a worse metric.
pub(super) async fn run(
    context: &TrialContext<'_>,
    runner: &mut StageRunner<'_>,
    leaderboard: &Leaderboard<'_>,
    tuning: &mut TuningOutcome,
) -> Result<(), ExecutionError> {
    let (job, candidates, mut products) = (context.job, choose_candidates(leaderboard, tuning), ResidualProducts::default());
    let fold_count = job.folds().unwrap_or(1);
    for fold in 0..fold_count {
        products.merge(compute_products(context, runner, &candidates, fold).await?);
    }
    let mut members = Vec::new();
    for (index, weight) in products.choose_weights() {
        let candidate = candidates[index].clone();
        members.push(StackedTrial { summary: EnsembleWeight { weight, ..candidate.summary }, ..candidate });
    }
    let mut results = Vec::new();
    for fold in (0..fold_count).filter(|_| !members.is_empty()) {
        let (pipeline, ensemble) = load_fold(context, &members, fold).await?;
        let (model, mut result) = (Model::Ensemble(ensemble), HoldoutResult::default());
        if job.evaluate.needs_holdout() || job.has_baseline_trial() {
            result.model = Some(context.driver.context.documents.put(&(&pipeline, &model)).await?);
        }
        let evaluator = HoldoutEvaluator::new(job, fold);
        result.metrics =
            evaluator.evaluate(runner, context.evaluation_data, &pipeline, vec![model], &context.metrics).await?.swap_remove(0);
        results.push(result);
    }
    let (folds, summary) = (FoldResults::from_results(job, results), &mut tuning.summary);
    let score = |folds: &FoldResults| folds.mean(&summary.metric).map(|mean| if summary.maximize { mean } else { -mean });
    let selected = members.len() > 1 && score(&folds) >= score(&tuning.folds);
    let weights = members.iter().map(|member| member.summary.clone()).collect();
    summary.ensemble = Some(EnsembleResult { selected, members: weights, metrics: folds.summary().metrics });
    if selected {
        (tuning.folds, tuning.members) = (folds, members);
    }
    Ok(())
}
