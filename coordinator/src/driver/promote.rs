//! The aliases of a model that was just published: one that it gets in any case, and one that it has to win.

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

/// Moves them; gives what the result says of the contest, null where there is none.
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
        None => (true, format!("there was no {alias} yet")),
        Some(rival) if rival.model.version == Some(version) => (false, format!("it is {alias} already")),
        Some(rival) => match barred(registry, job, (name, version, alias), &rival.model).await? {
            Some(why) => (false, format!("{why}; a person decides, by `sheaf models promote`")),
            None => judge(contest, difference, &rival.model.pinned()),
        },
    };
    let instead_of = Some(rival.and_then(|rival| rival.model.version));
    if promoted && !registry.set_alias(name, alias, version, &Reason { instead_of, ..reason(&why) }).await? {
        (promoted, why) = (false, format!("{alias} has moved since the two were compared"));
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

/// Why no gain would count: somebody has taken this version back, or the rival was measured by columns that it does not know.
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
        return Ok(Some(format!("{} has rolled it back at {}", change.reason.by, change.at)));
    }
    let record = registry.resolve(&rival.pinned()).await?;
    let inputs = Artifact::load(&registry.documents(), &rival.artifact, &rival.sha256).await?.pipeline.inputs;
    let other = made_otherwise(&record.job, job, inputs.iter().map(|(column, _)| column).chain(&record.job.columns.target));
    let other = other.filter(|_| record.imported.is_none());
    Ok(other.map(|column| {
        format!("the SQL that makes `{column}` is not that of {}, which these rows may not do justice", rival.pinned())
    }))
}

/// Whether the new model less its rival is a gain for certain, and that in words.
fn judge(contest: &Contest, found: Option<&Difference>, rival: &str) -> (bool, String) {
    let Contest { metric, maximize, by, .. } = contest;
    let Some(Difference { difference, interval: [low, high], .. }) = found else {
        return (false, format!("{metric} cannot be compared with that of {rival} over the test rows"));
    };
    let [gain, low, high] = if *maximize { [*difference, *low, *high] } else { [-difference, -high, -low] };
    let side = if low > *by { "above" } else { "not all above" };
    (low > *by, format!("it gains {gain:.4} in {metric} on {rival}, between {low:.4} and {high:.4}, {side} {by}"))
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
