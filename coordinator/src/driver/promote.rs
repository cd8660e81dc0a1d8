//! Model promotion: sets the aliases of a newly published model.
//!
//! `publish.alias` is set unconditionally. The alias in `publish.promote` moves only if the new model (the challenger)
//! is significantly better than its current holder (the champion).

use sheaf_dataflow::sql::at_work::made_otherwise;
use sheaf_job::{Contest, Job};
use sheaf_learn::metrics::intervals::Difference;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{MetricDifference, PromotionResult};
use sheaf_records::order::ModelId;
use sheaf_records::registry::{Reason, Registry};

use super::Driver;
use super::scrutiny::Scrutiny;

/// Sets the aliases. Returns the outcome of the promotion for the job result, if the job requests one.
pub async fn aliases(
    driver: &Driver,
    job: &Job,
    (name, version): (&str, u32),
    scrutiny: &Scrutiny,
) -> Result<Option<PromotionResult>, Fault> {
    let registry = &driver.context.registry;
    let reason = |why: &str| Reason {
        by: format!("job {}", job.name),
        why: driver.cause.as_ref().map_or_else(|| why.to_owned(), |cause| format!("{why}; trigger {cause}")),
        job: Some(driver.job.0.clone()),
        ..Reason::default()
    };
    if let Some(alias) = job.publish.as_ref().and_then(|publish| publish.alias.as_ref()) {
        registry.set_alias(name, alias, version, &reason("published")).await?;
    }
    let Some(contest @ Contest { alias, metric, .. }) = &job.evaluate.contest else { return Ok(None) };
    let rival = scrutiny.baselines.get(alias);
    let difference = rival.filter(|rival| rival.segments.contains_key("test")).and_then(|rival| rival.differences.get(metric));
    let (mut promoted, mut why) = match rival {
        None => (true, format!("no version had the alias {alias}")),
        Some(rival) if rival.model.version == Some(version) => (false, format!("it already has the alias {alias}")),
        Some(rival) => match barred(registry, job, (name, version, alias), &rival.model).await? {
            Some(why) => (false, format!("{why}; use `sheaf models promote` to promote it manually")),
            None => judge(contest, difference, &rival.model.pinned()),
        },
    };
    let instead_of = Some(rival.and_then(|rival| rival.model.version));
    if promoted && !registry.set_alias(name, alias, version, &Reason { instead_of, ..reason(&why) }).await? {
        (promoted, why) = (false, format!("the alias {alias} was moved after the models were compared"));
    }
    let text = format!("{name}@{version} is {}promoted to {alias}: {why}", if promoted { "" } else { "not " });
    let rival = rival.map(|rival| rival.model.pinned());
    Ok(Some(PromotionResult {
        alias: alias.clone(),
        promoted,
        rival,
        metric: metric.clone(),
        difference: difference.map(MetricDifference::from),
        text,
    }))
}

/// Returns the reason why automatic promotion is not allowed, if any.
///
/// Either a user has rolled this version back, or the champion was evaluated on columns that are computed differently
/// than in its own training.
async fn barred(
    registry: &Registry,
    job: &Job,
    (name, version, alias): (&str, u32, &str),
    rival: &ModelId,
) -> Result<Option<String>, Fault> {
    let history = registry.history(name).await?;
    let taken_back =
        history.iter().find(|change| change.alias == alias && change.reason.rollback && change.before == Some(version));
    if let Some(change) = taken_back {
        return Ok(Some(format!("{} rolled it back at {}", change.reason.by, change.at)));
    }
    let record = registry.resolve(&rival.pinned()).await?;
    let inputs = Artifact::load(&registry.documents(), &rival.artifact, &rival.sha256).await?.pipeline.inputs;
    let other = made_otherwise(&record.job, job, inputs.iter().map(|(column, _)| column).chain(&record.job.columns.target));
    let other = other.filter(|_| record.imported.is_none());
    Ok(other.map(|column| {
        format!("the SQL that computes `{column}` differs from that of {}, so the comparison may be unfair", rival.pinned())
    }))
}

/// Returns whether the whole confidence interval of the improvement exceeds the required margin, with an explanation.
fn judge(contest: &Contest, found: Option<&Difference>, rival: &str) -> (bool, String) {
    let Contest { metric, maximize, by, .. } = contest;
    let Some(Difference { difference, interval: [low, high], .. }) = found else {
        return (false, format!("{metric} cannot be compared with that of {rival} on the test rows"));
    };
    let [gain, low, high] = if *maximize { [*difference, *low, *high] } else { [-difference, -high, -low] };
    let side = if low > *by { "above" } else { "not entirely above" };
    (low > *by, format!("it improves {metric} by {gain:.4} over {rival}; the confidence interval [{low:.4}, {high:.4}] is {side} {by}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_interval_must_be_a_gain() {
        let wins = |maximize, by, interval| {
            let contest = Contest { alias: String::new(), metric: String::new(), maximize, by };
            judge(&contest, Some(&Difference { difference: 0.0, interval, p_value: 0.0, test: String::new() }), "").0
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
