//! Model promotion: sets the aliases of a newly published model.
//!
//! `publish.alias` is set unconditionally. The alias in `publish.promote` moves only if the new model (the challenger)
//! is significantly better than its current holder (the champion).

use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, PromotionRule};
use sheaf_learn::metrics::intervals::MetricDifference;
use sheaf_model_registry::job_result::{self, PromotionResult};
use sheaf_model_registry::models::{AliasChangeReason, ModelId, ModelRegistry};
use sheaf_sql_planner::frontend::prepare_diff::first_changed_column;

use super::JobDriver;
use super::model_analysis::ModelAnalysis;
use crate::access::AuditAction;
use crate::tenancy;

/// Sets the aliases. Returns the outcome of the promotion for the job result, if the job requests one.
pub async fn update_aliases(
    driver: &JobDriver,
    job: &Job,
    (name, version): (&str, u32),
    analysis: &ModelAnalysis,
) -> Result<Option<PromotionResult>, ExecutionError> {
    let registry = &driver.context.registry;
    let reason = |explanation: &str| AliasChangeReason {
        author: format!("job {}", job.name),
        message: driver.cause.as_ref().map_or_else(|| explanation.to_owned(), |cause| format!("{explanation}; trigger {cause}")),
        job: Some(driver.job.0.clone()),
        first_job: driver.first_job.clone(),
        is_resumed: driver.may_be_repeated,
        ..AliasChangeReason::default()
    };
    if let Some(alias) = job.publish.as_ref().and_then(|publish| publish.alias.as_ref()) {
        registry.set_alias(name, alias, version, &reason("published")).await?;
        record_promotion(driver, (name, version, alias)).await?;
    }
    let Some(rule @ PromotionRule { alias, metric, .. }) = &job.evaluate.promotion else { return Ok(None) };
    let champion = analysis.baselines.get(alias);
    let difference =
        champion.filter(|champion| champion.splits.contains_key("test")).and_then(|champion| champion.differences.get(metric));
    let (mut promoted, mut explanation) = match champion {
        None => (true, format!("no version had the alias {alias}")),
        Some(champion) if champion.model.version == Some(version) => (false, format!("it already has the alias {alias}")),
        Some(champion) => match find_promotion_blocker(registry, job, (name, version, alias), &champion.model).await? {
            Some(explanation) => (false, format!("{explanation}; use `sheaf models promote` to promote it manually")),
            None => {
                let (is_better, mut explanation) = compare_with_champion(rule, difference, &champion.model.pinned_reference());
                champion.warnings.get("test").into_iter().flatten().for_each(|warning| explanation += &format!("; {warning}"));
                (is_better, explanation)
            }
        },
    };
    // Move the alias only if it still points to the version that the model was compared with.
    let expected_version = Some(champion.and_then(|champion| champion.model.version));
    if promoted
        && !registry.set_alias(name, alias, version, &AliasChangeReason { expected_version, ..reason(&explanation) }).await?
    {
        (promoted, explanation) = (false, format!("the alias {alias} was moved after the models were compared"));
    }
    if promoted {
        record_promotion(driver, (name, version, alias)).await?;
    }
    let text = format!("{name}@{version} is {}promoted to {alias}: {explanation}", if promoted { "" } else { "not " });
    let champion = champion.map(|champion| champion.model.pinned_reference());
    Ok(Some(PromotionResult {
        alias: alias.clone(),
        promoted,
        rival: champion,
        metric: metric.clone(),
        difference: difference.map(job_result::MetricDifference::from),
        text,
    }))
}

/// Records an alias change, in the audit log under the user who submitted the job. A resumed job repeats this.
async fn record_promotion(driver: &JobDriver, (name, version, alias): (&str, u32, &str)) -> Result<(), ExecutionError> {
    driver.effects.record_published(format!("the alias {name}@{alias}"));
    let Some(user) = &driver.submitted_by else { return Ok(()) };
    let object = format!("{name}@{version} as {alias} by job {}", driver.job);
    tenancy::record_action(&driver.context, user, &driver.namespace, AuditAction::ModelPromoted, &object).await
}

/// Returns the reason why automatic promotion is not allowed, if any.
///
/// Either a user has rolled this version back, or the champion was evaluated on columns that are computed differently
/// than in its own training.
async fn find_promotion_blocker(
    registry: &ModelRegistry,
    job: &Job,
    (name, version, alias): (&str, u32, &str),
    champion: &ModelId,
) -> Result<Option<String>, ExecutionError> {
    let history = registry.history(name).await?;
    let rollback =
        history.iter().find(|change| change.alias == alias && change.reason.rollback && change.previous_version == Some(version));
    if let Some(change) = rollback {
        return Ok(Some(format!("{} rolled it back at {}", change.reason.author, change.changed_at)));
    }
    let record = registry.resolve(&champion.pinned_reference()).await?;
    let describe_examples = |job: &Job| {
        let settings = &job.forecast.as_ref()?.examples;
        let frequency = settings.frequency?;
        Some((
            settings.method.is_some(),
            settings.events.is_some(),
            settings.predicts_ratio,
            frequency,
            settings.seasons_at(frequency),
        ))
    };
    if describe_examples(&record.job) != describe_examples(job) {
        return Ok(Some(format!(
            "the forecast features of {} are those of another release, frequency, season or objective, so the comparison may be \
             unfair",
            champion.pinned_reference()
        )));
    }

    let inputs = ModelArtifact::load(&registry.documents(), &champion.artifact, &champion.sha256).await?.pipeline.inputs;
    let changed_column = first_changed_column(
        record.job.sql(),
        job.sql(),
        inputs.iter().map(|(column, _)| column).chain(&record.job.columns.target),
    );
    // Imported models are exempt, because they were not trained by the SQL of a job.
    let changed_column = changed_column.filter(|_| record.imported.is_none());
    Ok(changed_column.map(|column| {
        format!(
            "the SQL that computes `{column}` differs from that of {}, so the comparison may be unfair",
            champion.pinned_reference()
        )
    }))
}

/// Returns whether the whole confidence interval of the improvement exceeds the required margin, with an explanation.
fn compare_with_champion(rule: &PromotionRule, comparison: Option<&MetricDifference>, champion: &str) -> (bool, String) {
    let PromotionRule { metric, maximize, margin, .. } = rule;
    let Some(MetricDifference { difference, interval: [low, high], .. }) = comparison else {
        return (false, format!("{metric} cannot be compared with that of {champion} on the test rows"));
    };
    // Negate the difference of a minimized metric, so that a positive value is always an improvement.
    let [gain, low, high] = if *maximize { [*difference, *low, *high] } else { [-difference, -high, -low] };
    let relation = if low > *margin { "above" } else { "not entirely above" };
    (
        low > *margin,
        format!(
            "it improves {metric} by {gain:.4} over {champion}; the confidence interval [{low:.4}, {high:.4}] is {relation} {margin}"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promotion_requires_the_whole_interval_to_exceed_the_margin() {
        let wins = |maximize, margin, interval| {
            let rule = PromotionRule { alias: String::new(), metric: String::new(), maximize, margin };
            compare_with_champion(
                &rule,
                Some(&MetricDifference { difference: 0.0, interval, p_value: 0.0, test: String::new() }),
                "",
            )
            .0
        };
        assert!(wins(true, 0.0, [0.1, 0.3]) && wins(false, 0.0, [-0.3, -0.1]) && wins(true, -0.2, [-0.1, 0.3]));
        assert!(
            !wins(true, 0.0, [-0.1, 0.3])
                && !wins(false, 0.0, [-0.3, 0.1])
                && !wins(true, 0.2, [0.1, 0.3])
                && !wins(true, 0.0, [0.0, 0.0])
        );
    }
}
