//! Coordinator process: `sheaf coordinator` runs in the foreground until it receives a shutdown signal.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use sheaf_cluster_providers::{ClusterFile, ProviderKind, open_provider};
use sheaf_cluster_runtime::connect::ClusterCredentials;
use sheaf_cluster_runtime::pki::EnrollmentOptions;
use sheaf_cluster_runtime::secret::ClusterSecret;
use sheaf_cluster_runtime::shutdown::{ShutdownRequest, ShutdownSignal};
use sheaf_coordinator::background_tasks::BackgroundTaskOptions;
use sheaf_coordinator::backups::stored_backups::BackupSchedule;
use sheaf_coordinator::fleet::{AutoscaleOptions, FleetOptions};
use sheaf_coordinator::{Coordinator, CoordinatorOptions};
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_errors::{ExecutionError, ExitReason};
use tracing::info;

use super::{print, setup, ui};
use crate::cli::{CoordinatorArgs, StoreArgs};
use crate::connect::{env_var, tls_from_env, tls_from_flags};
use crate::context::{self, ClusterContext, ContextFile, LOCAL_CONTEXT, read_secret, write_private};
use crate::error::CommandError;
use crate::machine_memory::default_worker_memory;

/// Hint for a job on a standalone cluster that accesses a location that is not allowed.
pub(super) const ALLOW_HINT: &str = "start the coordinator and its workers with `--allow` for this location";

/// Runs until SIGTERM or Ctrl-C.
pub async fn coordinator(args: CoordinatorArgs) -> Result<ExitReason, CommandError> {
    crate::allocator::configure_for_coordinator();
    let group = args.group.to_options();
    group.validate().map_err(|error| CommandError::usage(error.to_string()))?;
    let is_replicated = group.join_existing || group.peers.len() > 1;
    let store = setup::store_location(&StoreArgs { store: Some(args.store.clone()) })?;
    // The store directory exists by now, so it can be allowed like any other location.
    let locations: Vec<String> = args.allow.iter().chain([&store]).cloned().collect();
    let store_options = setup::allow_options(&locations, ALLOW_HINT)?;
    create_state_directory(&args.state)?;
    // Use TLS if the flags or the environment configure it, and a shared secret otherwise.
    let credentials = match tls_from_flags(&args.tls)?.map_or_else(|| tls_from_env(&env_var), |tls| Ok(Some(tls)))? {
        Some(tls) => ClusterCredentials::Tls(tls),
        None => ClusterCredentials::Secret(load_or_create_secret(&args.state, is_replicated)?),
    };
    let autoscale = open_autoscaler(&args, &credentials, &locations)?;
    let ui_endpoint = ui::bind_for_coordinator(&args).await?;
    let options = CoordinatorOptions {
        listen: args.listen,
        state: args.state.clone(),
        state_is_scratch: false,
        group: group.clone(),
        store: store.clone(),
        stores: store_options.clone(),
        credentials: credentials.clone(),
        enrollment: args.pki.clone().map(EnrollmentOptions::in_directory),
        worker_timeout: args.worker_timeout,
        max_running_jobs: args.running_jobs as usize,
        memory_bytes: Some(args.memory.unwrap_or_else(|| default_worker_memory(1))),
        speculation: args.speculation.is_on(),
        low_memory_queries: args.low_memory_queries.is_on(),
        replicate_after: args.replicate_after,
        reduce_scatter: args.reduce_scatter.into(),
        namespace_weights: args.namespace_weight.iter().cloned().collect(),
        namespace_limits: args.namespace_limit.iter().cloned().collect(),
        admin: args.admin,
        ui_url: ui_endpoint.as_ref().map(|endpoint| endpoint.url.clone()),
        checkpoint_interval: args.checkpoint_every,
        background: BackgroundTaskOptions {
            poll_interval: args.poll_every,
            alerts: args.alerts.webhook()?,
            retention: args.retention.to_policy(),
            backups: args.backup_name.clone().map(|name| BackupSchedule { name, interval: args.backup_every }),
        },
        fleet: FleetOptions { worker_price: args.worker_price, has_hard_budgets: args.hard_budgets, autoscale },
    };
    if let Some(restore) = &args.restore {
        let stores = StoreRegistry::new(store_options.clone()).map_err(ExecutionError::from)?;
        restore.apply(&JsonStore { stores, base: store.clone() }, &args.state, &group).await?;
    }
    // From here on, a signal causes a graceful shutdown.
    let mut shutdown = ShutdownSignal::listen()
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to install signal handlers: {e}")))?;
    let contexts = match &credentials {
        // A coordinator that joins does not know the addresses of its group, so it leaves the context to the others.
        ClusterCredentials::Secret(_) if !group.join_existing => load_contexts()?,
        ClusterCredentials::Secret(_) | ClusterCredentials::Tls(_) | ClusterCredentials::Token { .. } => None,
    };
    let server = Coordinator::start(options).await?;
    let address = server.address.to_string();
    if let (ClusterCredentials::Secret(secret), Some((file, contexts))) = (&credentials, contexts) {
        let addresses = if is_replicated { Vec::from_iter(group.peers.into_values()).join(",") } else { address.clone() };
        save_context(&file, contexts, &addresses, secret, &store_options)?;
    }
    write_address(args.admin_file.as_deref(), server.admin)?;
    write_address(args.address_file.as_deref(), Some(server.address))?;
    print(&format!("listening on {address}"))?;
    info!(address, store, "coordinator listening");
    let mut ui_server =
        ui_endpoint.map(|endpoint| ui::start_for_coordinator(endpoint, server.address, &credentials)).transpose()?;
    let mut ui_host = ui::UiHost::default();
    tokio::select! {
        () = ui_host.answer_requests(ui_server.as_mut()) => {}
        _ = shutdown.wait_for(ShutdownRequest::Graceful) => {}
        reason = server.failed() => {
            let consequence = if is_replicated { "it rejoins its group" } else { "jobs resume" };
            let state = args.state.display();
            let message = format!("{reason}; {consequence} when the coordinator is restarted with --state {state}");
            return Err(CommandError::new(ExitReason::LogStopped, message));
        }
    }
    info!("shutting down; jobs resume under the next leader, or when the coordinator is restarted with the same state directory");
    tokio::select! {
        result = server.stop() => result.map(|()| ExitReason::Success).map_err(CommandError::from),
        _ = shutdown.wait_for(ShutdownRequest::Immediate) => Ok(ExitReason::Interrupted),
    }
}

/// Reads the `--autoscale` file, if there is one, and checks that its workers will be able to join. Returns its pools.
fn open_autoscaler(
    args: &CoordinatorArgs,
    credentials: &ClusterCredentials,
    locations: &[String],
) -> Result<Vec<AutoscaleOptions>, CommandError> {
    let Some(path) = &args.autoscale else { return Ok(Vec::new()) };
    let mut file = ClusterFile::read(path)?;
    let reject = |problem: &str| Err(CommandError::usage(format!("--autoscale {}: {problem}", path.display())));
    if matches!(credentials, ClusterCredentials::Tls(_)) && args.pki.is_none() {
        return reject("each launched worker needs a join token; also pass --pki DIR, the directory of `sheaf pki init`");
    }
    let group = args.group.to_options();
    let is_replicated = group.join_existing || group.peers.len() > 1;
    if is_replicated && file.shutdown_after_idle.is_some() && matches!(file.provider, ProviderKind::Local | ProviderKind::Command)
    {
        return reject("this provider cannot stop replicated coordinators; remove `shutdown_after_idle`");
    }
    if file.provider == ProviderKind::Local && is_replicated && file.local.directory.is_none() {
        return reject("replicated coordinators must share their local workers; set the same `local.directory` for all");
    }
    if file.join.is_none() && !group.peers.is_empty() {
        file.join = Some(Vec::from_iter(group.peers.into_values()).join(","));
    }
    if file.join.is_none() && (group.join_existing || args.listen.ip().is_unspecified()) {
        return reject("the address at which workers reach the coordinators is unknown; set `join: HOST:PORT`");
    }
    let allowed_locations: Vec<String> =
        locations.iter().map(|location| setup::absolute_location(location)).collect::<Result<_, _>>()?;

    let mut pools = Vec::new();
    for (pool, mut file) in file.split_pools() {
        if file.provider == ProviderKind::Local {
            file.workers.memory = file.workers.memory.or(Some(default_worker_memory(file.workers.max)));
        }
        file.workers.price_per_hour = file.workers.price_per_hour.or(args.worker_price);
        let provider = open_provider(&file, &args.state)?;
        let revision = file.compute_worker_revision(&allowed_locations)?;
        pools.push(AutoscaleOptions { pool, file, provider, allowed_locations: allowed_locations.clone(), revision });
    }
    Ok(pools)
}

/// Writes `address` to `file`, if both are given.
pub(super) fn write_address(file: Option<&Path>, address: Option<SocketAddr>) -> Result<(), CommandError> {
    let (Some(file), Some(address)) = (file, address) else { return Ok(()) };
    write_private(file, format!("{address}\n").as_bytes())
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to write the address file {}: {e}", file.display())))
}

/// Creates the state directory, accessible only to its owner because it may hold the cluster secret.
pub(super) fn create_state_directory(directory: &Path) -> Result<(), CommandError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let result = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    result.map_err(|e| {
        CommandError::new(ExitReason::Failed, format!("failed to create the state directory {}: {e}", directory.display()))
    })
}

/// Returns the shared secret of a loopback cluster.
///
/// The secret comes from the environment or from the state directory. A new one is saved there, so that workers and
/// clients can reconnect after a restart. A member of a larger group cannot invent one, because all must have the same.
fn load_or_create_secret(state: &Path, is_replicated: bool) -> Result<ClusterSecret, CommandError> {
    if let Some(secret) = env_var("SHEAF_SECRET") {
        return Ok(ClusterSecret::from_text(secret));
    }
    if let Some(file) = env_var("SHEAF_SECRET_FILE") {
        return Ok(ClusterSecret::from_text(read_secret(Path::new(&file))?));
    }
    let file = state.join("secret");
    if file.exists() {
        return Ok(ClusterSecret::from_text(read_secret(&file)?));
    }
    if is_replicated {
        return Err(CommandError::usage(
            "replicated coordinators need common credentials; set SHEAF_SECRET or SHEAF_SECRET_FILE to the same secret for all \
             of them, or give --tls-ca, --tls-cert and --tls-key",
        ));
    }
    let secret = ClusterSecret::generate()
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to generate a secret: {e}")))?;
    write_private(&file, secret.expose().as_bytes())
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to write the secret file {}: {e}", file.display())))?;
    Ok(secret)
}

/// Returns the path and contents of the user's context file, or `None` if there is no configuration directory, as under
/// systemd.
pub(super) fn load_contexts() -> Result<Option<(PathBuf, ContextFile)>, CommandError> {
    match context::path(&env_var) {
        Ok(file) => context::read(&file).map(|contexts| Some((file, contexts))),
        Err(_) => {
            info!("neither SHEAF_CONFIG_DIR nor HOME is set, so no context is saved; clients need --secret-file");
            Ok(None)
        }
    }
}

/// Saves the context `local`, so that commands and workers of the same user find the cluster.
pub(super) fn save_context(
    file: &Path,
    mut contexts: ContextFile,
    address: &str,
    secret: &ClusterSecret,
    store_options: &StoreOptions,
) -> Result<(), CommandError> {
    if contexts.contexts.get(LOCAL_CONTEXT).is_some_and(|saved| saved.tls.is_some() || saved.api_token.is_some()) {
        super::print_warning(&format!(
            "the context `{LOCAL_CONTEXT}` has other credentials and is kept; add one for {address} with `sheaf context add`"
        ));
        return Ok(());
    }
    let allow = store_options.local_roots.iter().map(|root| root.to_string_lossy().into_owned()).collect();
    let secret = Some(secret.expose().to_owned());
    contexts.put(LOCAL_CONTEXT, ClusterContext { address: address.to_owned(), secret, allow, ..ClusterContext::default() })?;
    context::write(file, &contexts)
}
