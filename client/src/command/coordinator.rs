//! Coordinator process: `sheaf coordinator` runs in the foreground until it receives a shutdown signal.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use sheaf_coordinator::duty::DutyOptions;
use sheaf_coordinator::{Coordinator, CoordinatorOptions};
use sheaf_dataflow::stores::StoreOptions;
use sheaf_records::exit::Exit;
use sheaf_runtime::connect::Trust;
use sheaf_runtime::pki::Enrolling;
use sheaf_runtime::secret::Secret;
use sheaf_runtime::shutdown::{Asked, Shutdown};
use tracing::info;

use super::{print, setup};
use crate::cli::{CoordinatorArgs, StoreArgs};
use crate::connect::{environment, from_env_tls, tls_of};
use crate::context::{self, Context, Contexts, LOCAL, read_secret, write_private};
use crate::failure::Failure;

/// Hint for a job on a standalone cluster that accesses a location that is not allowed.
pub(super) const REMEDY: &str = "start the coordinator and its workers with `--allow` for this location";

/// Runs until SIGTERM or Ctrl-C.
pub async fn coordinator(args: CoordinatorArgs) -> Result<Exit, Failure> {
    let store = setup::store(&StoreArgs { store: args.store.clone() })?;
    // The store directory exists by now, so it can be allowed like any other location.
    let places: Vec<String> = args.allow.iter().chain([&store]).cloned().collect();
    let stores = setup::allowed(&places, REMEDY)?;
    make_folder(&args.state)?;
    let trust = match tls_of(&args.tls).map_or_else(|| from_env_tls(&environment), |tls| Ok(Some(tls)))? {
        Some(tls) => Trust::Tls(tls),
        None => Trust::Secret(secret(&args.state)?),
    };
    let options = CoordinatorOptions {
        listen: args.listen,
        state: args.state.clone(),
        state_is_scratch: false,
        store: store.clone(),
        stores: stores.clone(),
        trust: trust.clone(),
        enrolling: args.pki.clone().map(Enrolling::at),
        worker_timeout: args.worker_timeout,
        running_jobs: args.running_jobs as usize,
        speculation: args.speculation.is_on(),
        reduce_scatter: args.reduce_scatter.into(),
        namespace_weights: args.namespace_weight.iter().cloned().collect(),
        namespace_limits: args.namespace_limit.iter().cloned().collect(),
        admin: args.admin,
        checkpoint_every: args.checkpoint_every,
        duty: DutyOptions { poll_every: args.poll_every, alerts: args.alerts.webhook()?, retention: args.keep.retention() },
    };
    // From here on, a signal causes a graceful shutdown.
    let mut shutdown = Shutdown::listen().map_err(|e| Failure::new(Exit::Failed, format!("failed to install signal handlers: {e}")))?;
    let contexts = match &trust {
        Trust::Secret(_) => known_contexts()?,
        Trust::Tls(_) => None,
    };
    let running = Coordinator::start(options).await?;
    let address = running.address.to_string();
    if let (Trust::Secret(secret), Some((file, contexts))) = (&trust, contexts) {
        save_context(&file, contexts, &address, secret, &stores)?;
    }
    write_address(args.admin_file.as_deref(), running.admin)?;
    write_address(args.address_file.as_deref(), Some(running.address))?;
    print(&format!("listening on {address}"))?;
    info!(address, store, "coordinator listening");
    tokio::select! {
        _ = shutdown.asked(Asked::ToLeave) => {}
        reason = running.failed() => {
            let message = format!("{reason}; jobs resume when the coordinator is restarted with --state {}", args.state.display());
            return Err(Failure::new(Exit::LogStopped, message));
        }
    }
    info!("shutting down; jobs resume when the coordinator is restarted with the same state directory");
    tokio::select! {
        stopped = running.stop() => stopped.map(|()| Exit::Done).map_err(Failure::from),
        _ = shutdown.asked(Asked::ToStop) => Ok(Exit::Interrupted),
    }
}

/// Writes `address` to `file`, if both are given.
pub(super) fn write_address(file: Option<&Path>, address: Option<SocketAddr>) -> Result<(), Failure> {
    let (Some(file), Some(address)) = (file, address) else { return Ok(()) };
    write_private(file, format!("{address}\n").as_bytes())
        .map_err(|e| Failure::new(Exit::Failed, format!("failed to write the address file {}: {e}", file.display())))
}

fn make_folder(folder: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt as _;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder);
    made.map_err(|e| Failure::new(Exit::Failed, format!("failed to create the state directory {}: {e}", folder.display())))
}

/// Returns the shared secret of a loopback cluster.
///
/// The secret comes from the environment or from the state directory. A new one is saved there, so that workers and
/// clients can reconnect after a restart.
fn secret(state: &Path) -> Result<Secret, Failure> {
    if let Some(secret) = environment("SHEAF_SECRET") {
        return Ok(Secret::given(secret));
    }
    if let Some(file) = environment("SHEAF_SECRET_FILE") {
        return Ok(Secret::given(read_secret(Path::new(&file))?));
    }
    let file = state.join("secret");
    if file.exists() {
        return Ok(Secret::given(read_secret(&file)?));
    }
    let secret = Secret::generate().map_err(|e| Failure::new(Exit::Failed, format!("failed to generate a secret: {e}")))?;
    write_private(&file, secret.expose().as_bytes())
        .map_err(|e| Failure::new(Exit::Failed, format!("failed to write the secret file {}: {e}", file.display())))?;
    Ok(secret)
}

/// Returns the path and contents of the user's context file, or `None` if there is no configuration directory, as under
/// systemd.
pub(super) fn known_contexts() -> Result<Option<(PathBuf, Contexts)>, Failure> {
    match context::path(&environment) {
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
    mut contexts: Contexts,
    address: &str,
    secret: &Secret,
    stores: &StoreOptions,
) -> Result<(), Failure> {
    let allow = stores.local_roots.iter().map(|root| root.to_string_lossy().into_owned()).collect();
    let secret = Some(secret.expose().to_owned());
    contexts.put(LOCAL, Context { address: address.to_owned(), secret, allow, ..Context::default() })?;
    context::write(file, &contexts)
}
