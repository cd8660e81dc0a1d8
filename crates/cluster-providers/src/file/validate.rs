//! Cluster file validation: the rules that hold both for `sheaf cluster up` and for `--autoscale`.

use super::aws::check_aws;
use super::kubernetes::check_kubernetes;
use super::pools::locate_in_pool;
use super::sections::has_flag;
use super::values::{check_identifier, is_identifier};
use super::{AwsSettings, ClusterFile, CommandSettings, KubernetesSettings, LocalSettings, ProviderKind, WorkerPool};
use crate::error::{ProviderError, ensure};

pub(super) fn check_file(file: &ClusterFile) -> Result<(), ProviderError> {
    for (name, pool) in &file.pools {
        check_identifier("pools", name, 24)?;
        ensure(name != "default", "`workers` is the default pool; give `pools.default` another name")?;
        ensure(
            pool.monthly_spending_limit.is_none(),
            format!("`workers.monthly_spending_limit` covers all pools; remove the key from `pools.{name}`"),
        )?;
    }
    ensure(
        file.all_pools().all(|pool| !has_flag(&pool.arguments, "--pool")),
        "the `arguments` of workers must not contain --pool; define the pool in `pools`",
    )?;
    // Budgets would not count a pool without a price.
    ensure(
        file.all_pools().all(|pool| pool.price_per_hour.is_some() == file.workers.price_per_hour.is_some()),
        "set `price_per_hour` in `workers` and in every pool, or in none of them",
    )?;
    file.split_pools()
        .iter()
        .try_for_each(|(name, file)| check_single_pool(file).map_err(|error| locate_in_pool(name, error)))?;
    // The coordinators need this image even if every pool has its own.
    ensure(
        file.provider != ProviderKind::Kubernetes || !file.kubernetes.image.is_empty(),
        "set `kubernetes.image` to a container image of this version of Sheaf",
    )
}

fn check_single_pool(file: &ClusterFile) -> Result<(), ProviderError> {
    file.name.iter().try_for_each(|name| check_identifier("name", name, 24))?;
    file.id.iter().try_for_each(|id| check_identifier("id", id, 40))?;
    check_workers(&file.workers)?;
    check_foreign_keys(file)?;
    check_addresses(file)?;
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
    if let Some(count) = workers.gpus {
        ensure((1..=64).contains(&count), format!("`workers.gpus` is {count}; use a number from 1 to 64, or remove the key"))?;
        ensure(
            has_flag(&workers.extend_arguments(&[]), "--allow-python"),
            "`workers.gpus` requires `workers.python`, because only Python code uses GPUs",
        )?;
    }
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

fn check_addresses(file: &ClusterFile) -> Result<(), ProviderError> {
    for host in &file.coordinators.extra_hosts {
        let is_name = host.split('.').all(|label| is_identifier(&label.to_ascii_lowercase(), 63));
        ensure(
            is_name || host.parse::<std::net::IpAddr>().is_ok(),
            format!("`coordinators.extra_hosts` contains `{host}`; use host names or IP addresses, without ports"),
        )?;
    }
    let Some(ui) = &file.ui else { return Ok(()) };
    ensure(ui.host().is_some(), "set `ui.url` to the address that browsers use, such as https://sheaf.example.net:7480")?;
    ensure(ui.certificate.is_some() == ui.key.is_some(), "set both `ui.certificate` and `ui.key`, or neither")?;
    ensure(
        ui.port >= 1024 && ui.port != file.coordinators.port,
        format!("`ui.port` is {}; use a port from 1024 that differs from `coordinators.port`", ui.port),
    )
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
        ("workers.disk_gib", ProviderKind::Aws, file.workers.disk_gib.is_some()),
        ("workers.pod", ProviderKind::Kubernetes, !file.workers.pod.is_empty()),
    ];
    // For those two providers, splitting the file has moved the image.
    ensure(file.workers.image.is_none(), "`workers.image` applies only to `provider: aws` and `provider: kubernetes`")?;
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
