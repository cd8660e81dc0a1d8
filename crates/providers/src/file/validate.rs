//! Cluster file validation: the rules that hold both for `sheaf cluster up` and for `--autoscale`.

use super::{AwsSettings, ClusterFile, CommandSettings, KubernetesSettings, LocalSettings, ProviderKind, WorkerPool};
use crate::error::{ProviderError, ensure};

/// Returns whether the text is safe as a file name, a tag and a part of a DNS label.
pub(crate) fn is_identifier(text: &str, max_length: usize) -> bool {
    let has_valid_characters = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    has_valid_characters && (1..=max_length).contains(&text.len()) && !text.starts_with('-') && !text.ends_with('-')
}

fn check_identifier(key: &str, text: &str, max_length: usize) -> Result<(), ProviderError> {
    let problem = if text.is_empty() { "missing".to_owned() } else { format!("`{text}`") };
    ensure(
        is_identifier(text, max_length),
        format!("`{key}` is {problem}; set it to a name of at most {max_length} lowercase letters, digits and inner hyphens"),
    )
}

pub(super) fn check_file(file: &ClusterFile) -> Result<(), ProviderError> {
    file.name.iter().try_for_each(|name| check_identifier("name", name, 24))?;
    file.id.iter().try_for_each(|id| check_identifier("id", id, 40))?;
    check_workers(&file.workers)?;
    check_foreign_keys(file)?;
    ensure(file.boot_time() < file.workers.join_timeout, "`workers.join_timeout` must be longer than `workers.boot_time`")?;
    if let Some(period) = file.shutdown_after_idle {
        ensure(file.workers.min == 0, "`shutdown_after_idle` requires `workers.min: 0`")?;
        ensure(period > file.workers.idle, "`shutdown_after_idle` must be longer than `workers.idle`")?;
    }
    let prices = [file.workers.price_per_hour, file.workers.on_demand_price_per_hour, file.coordinators.price_per_hour];
    for price in prices.into_iter().flatten() {
        ensure(price >= 0.0, format!("the price {price} is negative"))?;
    }
    match file.provider {
        ProviderKind::Local => Ok(()),
        ProviderKind::Command => check_commands(&file.command),
        ProviderKind::Kubernetes => check_kubernetes(file),
        ProviderKind::Aws => check_aws(file),
    }
}

fn check_workers(workers: &WorkerPool) -> Result<(), ProviderError> {
    ensure(workers.max > 0, "set `workers.max` to the highest number of workers, at least 1")?;
    ensure(workers.min <= workers.max, format!("`workers.min` is {}, but `workers.max` is only {}", workers.min, workers.max))?;
    ensure(workers.threads != Some(0), "`workers.threads` must be at least 1")?;
    ensure(workers.memory.is_none_or(|bytes| bytes >= 1 << 20), "`workers.memory` is below 1MiB; write a unit, as in 8GiB")?;
    if let Some(limit) = workers.monthly_spending_limit {
        ensure(limit > 0.0, format!("`workers.monthly_spending_limit` is {limit}; use a positive amount, or remove the key"))?;
        ensure(
            workers.price_per_hour.is_some_and(|price| price > 0.0),
            "`workers.monthly_spending_limit` requires a positive `workers.price_per_hour`",
        )?;
        ensure(
            !(workers.spot && workers.on_demand_fallback) || workers.on_demand_price_per_hour.is_some(),
            "`workers.monthly_spending_limit` requires `workers.on_demand_price_per_hour`, or `on_demand_fallback: false`",
        )?;
    }
    for flag in workers.arguments.iter().filter_map(|argument| argument.split('=').next()) {
        ensure(
            !["--threads", "--memory", "--join", "--launch"].contains(&flag),
            format!("`workers.arguments` must not contain {flag}; use the keys `workers.threads`, `workers.memory` and `join`"),
        )?;
    }
    Ok(())
}

/// Rejects the keys of other providers, which would have no effect.
fn check_foreign_keys(file: &ClusterFile) -> Result<(), ProviderError> {
    let keys = [
        ("local", ProviderKind::Local, file.local != LocalSettings::default()),
        ("command", ProviderKind::Command, file.command != CommandSettings::default()),
        ("coordinators.host", ProviderKind::Command, file.coordinators.host.is_some()),
        ("kubernetes", ProviderKind::Kubernetes, file.kubernetes != KubernetesSettings::default()),
        ("aws", ProviderKind::Aws, file.aws != AwsSettings::default()),
        ("coordinators.type", ProviderKind::Aws, file.coordinators.instance_type.is_some()),
        ("workers.types", ProviderKind::Aws, !file.workers.types.is_empty()),
        ("workers.spot", ProviderKind::Aws, file.workers.spot),
    ];
    for (key, owner, is_set) in keys {
        ensure(!is_set || owner == file.provider, format!("`{key}` applies only to `provider: {}`", owner.name()))?;
    }
    ensure(
        file.workers.spot || (file.workers.on_demand_fallback && file.workers.on_demand_price_per_hour.is_none()),
        "`workers.on_demand_fallback` and `workers.on_demand_price_per_hour` apply only with `spot: true`",
    )
}

fn check_commands(settings: &CommandSettings) -> Result<(), ProviderError> {
    for (key, command) in [("launch", &settings.launch), ("list", &settings.list), ("terminate", &settings.terminate)] {
        ensure(!command.is_empty(), format!("set `command.{key}` to a program and its arguments, such as [./slurm.sh, {key}]"))?;
    }
    Ok(())
}

fn check_kubernetes(file: &ClusterFile) -> Result<(), ProviderError> {
    ensure(!file.kubernetes.image.is_empty(), "set `kubernetes.image` to a container image of this version of Sheaf")?;
    check_identifier("kubernetes.namespace", &file.kubernetes.namespace, 63)?;
    ensure(
        file.workers.threads.is_some() && file.workers.memory.is_some(),
        "set `workers.threads` and `workers.memory`, which determine the resource requests of a pod",
    )?;
    check_endpoint("kubernetes.endpoint", file.kubernetes.endpoint.as_deref())
}

fn check_aws(file: &ClusterFile) -> Result<(), ProviderError> {
    let aws = &file.aws;
    ensure(!file.workers.types.is_empty(), "set `workers.types` to a list of instance types, such as [m7i.2xlarge]")?;
    check_identifier("aws.region", &aws.region, 32)?;
    ensure(
        !["cn-", "-gov-", "-iso", "eusc-"].into_iter().any(|part| aws.region.contains(part)),
        format!("the region {} is outside the partition `aws`; use `provider: command`", aws.region),
    )?;
    ensure(
        aws.endpoint.is_none() || aws.metadata_url.is_some(),
        "`aws.endpoint` requires `aws.metadata_url`, so that machines outside AWS do not contact its metadata address",
    )?;
    check_endpoint("aws.endpoint", aws.endpoint.as_deref())
}

/// Requests carry credentials, so only an endpoint on loopback may do without TLS.
fn check_endpoint(key: &str, endpoint: Option<&str>) -> Result<(), ProviderError> {
    let Some(endpoint) = endpoint else { return Ok(()) };
    let is_safe = url::Url::parse(endpoint).is_ok_and(|url| {
        url.scheme() == "https" || (url.scheme() == "http" && matches!(url.host_str(), Some("127.0.0.1" | "localhost" | "[::1]")))
    });
    ensure(is_safe, format!("`{key}` is `{endpoint}`; use an https URL, or an http URL on loopback"))
}
