//! Cluster deployment: `sheaf cluster up` and `sheaf cluster down`.

mod unfinished_jobs;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sheaf_errors::{ExecutionError, ExitReason};
use sheaf_proto::v1;
use sheaf_providers::{ClusterFile, ClusterHome, ManagedCluster};
use sheaf_runtime::connect::FailoverOptions;

use self::unfinished_jobs::{UnfinishedJobs, end_stored_jobs};
use super::print;
use crate::cli::{ConnectArgs, DownArgs, UpArgs};
use crate::connect::{ClusterConnection, connect_with_options, env_var, resolve_connection};
use crate::context::{self, ClusterContext, ContextTlsFiles};
use crate::error::CommandError;
use crate::render::escape::escape_message;

/// Creates or updates a cluster, and makes it the current context.
pub async fn up(args: UpArgs) -> Result<ExitReason, CommandError> {
    let file = ClusterFile::read(&args.file)?;
    let home = ClusterHome::new(&find_config_directory()?, &file);
    let name = &home.name;
    if context::read(&context::path(&env_var)?)?.contexts.get(name).is_some_and(|saved| !is_own_context(saved, &home)) {
        return Err(CommandError::usage(format!(
            "the context `{name}` belongs to another cluster; set another `name`, or run `sheaf context remove {name}`"
        )));
    }
    let _lock = if args.dry_run { None } else { Some(home.lock()?) };
    let cluster = ManagedCluster::from_file(&home, file)?;
    print_resources(&cluster, name)?;
    print(&match cluster.highest_hourly_cost() {
        Ok(cost) => format!("highest hourly cost: ${cost:.2} for the machines, at the file's prices"),
        Err(keys) => format!("highest hourly cost: unknown; set `{}`", keys.join("`, `")),
    })?;
    if let Some(location) = cluster.find_exposing_location() {
        print_progress(&format!(
            "warning: jobs may read {location}, which contains the cluster's keys; choose a narrower directory before you add users"
        ));
    }
    if args.dry_run {
        return Ok(ExitReason::Success);
    }
    let result = start_cluster(&cluster, &home, &args).await;
    if result.is_err() && ManagedCluster::open(&home)?.is_some() {
        print_progress(&format!("note: repeat this command to continue, or remove the cluster with `sheaf cluster down {name}`"));
    }
    result
}

async fn start_cluster(cluster: &ManagedCluster, home: &ClusterHome, args: &UpArgs) -> Result<ExitReason, CommandError> {
    let address = cluster.create(&args.file, print_progress).await?;
    let path = context::path(&env_var)?;
    let mut contexts = context::read(&path)?;
    let files = home.admin_files();
    let tls = Some(ContextTlsFiles { ca: files.ca, certificate: files.certificate, key: files.key });
    let saved = contexts.contexts.remove(&home.name).unwrap_or_default();
    contexts.put(&home.name, ClusterContext { address: address.clone(), tls, ..saved })?;
    contexts.current = Some(home.name.clone());
    context::write(&path, &contexts)?;
    print_progress(&format!("waiting for {address}"));
    let connection = resolve_connection(&ConnectArgs { context: Some(home.name.clone()), ..ConnectArgs::default() })?;
    wait_for_leader(&connection, args.timeout).await?;
    let link = home.restart_ui().await?;
    print(&format!("cluster `{}` is up, and is the current context\nweb UI: {link}", home.name))
}

async fn wait_for_leader(connection: &ClusterConnection, timeout: Duration) -> Result<(), CommandError> {
    let start = Instant::now();
    loop {
        match call_leader(connection).await {
            Err(error) if error.exit == ExitReason::Unreachable && start.elapsed() < timeout => {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            result => return result,
        }
    }
}

async fn call_leader(connection: &ClusterConnection) -> Result<(), CommandError> {
    let mut client =
        connect_with_options(connection, FailoverOptions { timeout: Duration::from_secs(10), on_wait: None }).await?;
    client.get_cluster(v1::GetClusterRequest {}).await?;
    Ok(())
}

/// Removes a cluster, its context and its certificates. The store remains.
pub async fn down(args: DownArgs) -> Result<ExitReason, CommandError> {
    // A name has neither dots nor slashes.
    let file_path = args.cluster.as_deref().filter(|argument| argument.contains(['.', '/'])).map(Path::new);
    let file = file_path.map(ClusterFile::read).transpose()?;
    let home = select_cluster(file.as_ref().map(ClusterFile::name).or(args.cluster.as_deref()))?;
    let name = &home.name;
    let _lock = home.lock()?;
    let cluster = ManagedCluster::open(&home)?
        .ok_or_else(|| CommandError::new(ExitReason::NotFound, format!("cluster `{name}` not found")))?;
    if let Some((path, file)) = file_path.zip(file) {
        cluster.check_described_by(path, &file)?;
    } else if args.cluster.is_none() {
        check_default_file(&cluster)?;
    }
    // No job may be cancelled for a removal that will be refused.
    cluster.check_scope().await?;

    print_resources(&cluster, name)?;
    let path = context::path(&env_var)?;
    let has_context = context::read(&path)?.contexts.get(name).is_some_and(|saved| is_own_context(saved, &home));
    let jobs = if has_context { UnfinishedJobs::connect(name).await? } else { None };
    if !args.yes {
        confirm_removal()?;
    }

    let was_idle = match jobs {
        Some(jobs) => jobs.cancel().await,
        None => false,
    };
    cluster.destroy(print_progress).await.inspect_err(|_| print_progress("note: resources may remain; repeat this command"))?;
    end_stored_jobs(&cluster, was_idle).await?;

    let mut contexts = context::read(&path)?;
    if contexts.contexts.get(name).is_some_and(|saved| is_own_context(saved, &home)) {
        contexts.remove(name)?;
        context::write(&path, &contexts)?;
    }
    home.remove()?;
    print(&format!("removed cluster `{name}`; the store {} remains", cluster.store()))
}

/// Fails if `up` without an argument would mean another cluster here, so that `down` never undoes an `up` that was refused.
fn check_default_file(cluster: &ManagedCluster) -> Result<(), CommandError> {
    let path = Path::new("cluster.yaml");
    if !path.exists() || cluster.was_created_from(path) {
        return Ok(());
    }
    let file = ClusterFile::read(path).map_err(|error| CommandError::usage(format!("name the cluster to remove; {error}")))?;
    Ok(cluster.check_described_by(path, &file)?)
}

/// Returns the cluster with a name, or else the only one.
fn select_cluster(name: Option<&str>) -> Result<ClusterHome, CommandError> {
    let mut homes = ClusterHome::list(&find_config_directory()?)?;
    let known = Vec::from_iter(homes.iter().map(|home| home.name.as_str())).join(", ");
    match name {
        _ if homes.is_empty() => {
            Err(CommandError::new(ExitReason::NotFound, "you have no cluster from `sheaf cluster up` on this machine"))
        }
        Some(name) => homes.into_iter().find(|home| home.name == name).ok_or_else(|| {
            CommandError::new(ExitReason::NotFound, format!("cluster `{name}` not found; your clusters are: {known}"))
        }),
        None if homes.len() == 1 => Ok(homes.remove(0)),
        None => Err(CommandError::usage(format!("name the cluster to remove; your clusters are: {known}"))),
    }
}

fn confirm_removal() -> Result<(), CommandError> {
    if !std::io::stdin().is_terminal() {
        return Err(CommandError::usage("removing a cluster needs confirmation; run this in a terminal, or pass --yes"));
    }
    eprint!("Remove all this, with the cluster's jobs, triggers and users? The store remains. [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(ExecutionError::internal)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CommandError::new(ExitReason::Cancelled, "nothing was removed")),
    }
}

fn find_config_directory() -> Result<PathBuf, CommandError> {
    let mut path = std::path::absolute(context::path(&env_var)?).map_err(ExecutionError::internal)?;
    path.pop();
    Ok(path)
}

fn is_own_context(context: &ClusterContext, home: &ClusterHome) -> bool {
    context.tls.as_ref().is_some_and(|tls| tls.ca == home.admin_files().ca)
}

fn print_resources(cluster: &ManagedCluster, name: &str) -> Result<ExitReason, CommandError> {
    print(&format!("cluster `{name}` consists of:\n  {}", cluster.describe_resources().join("\n  ")))
}

fn print_progress(message: &str) {
    eprintln!("{}", escape_message(message));
}
