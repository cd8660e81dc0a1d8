//! Model serving: `sheaf serve` runs the HTTP prediction server in the foreground until it receives a shutdown signal.

use sheaf_cluster_runtime::shutdown::{ShutdownRequest, ShutdownSignal};
use sheaf_errors::ExitReason;
use sheaf_model_serve::{ModelServer, ServeOptions};
use sheaf_model_spec::user_code::{UserCodeRunner, UserCodeScope};

use super::coordinator::write_address;
use super::python::{LocalPython, create_scope};
use super::{block_on_with_threads, print, setup};
use crate::cli::{OnOff, ServeArgs};
use crate::command::setup::LOCAL_NAMESPACE;
use crate::error::CommandError;

/// Runs until SIGTERM or Ctrl-C.
pub fn serve(args: ServeArgs) -> Result<ExitReason, CommandError> {
    let options = ServeOptions {
        models: args.models,
        listen: args.listen,
        tls: args.tls_cert.zip(args.tls_key),
        token_file: args.token_file,
        max_body_bytes: args.max_body as usize,
        max_rate: args.max_rate,
        threads: args.threads.map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from),
        reload_interval: args.follow_every,
        monitor: args.monitor.map(OnOff::is_on),
        monitor_interval: args.monitor_every,
        alerts: args.alerts.webhook()?,
        user_code: UserCodeRunner::default(),
    };
    block_on_with_threads(options.threads, async {
        let (registry, scheme) = (setup::open_registry(&args.store)?, if options.tls.is_some() { "https" } else { "http" });
        let store = registry.json_store();
        let scope = UserCodeScope { namespace: find_namespace(&store.base).to_owned(), ..create_scope(&store.base, None) };
        let python = LocalPython::new(args.python.to_options(options.threads), &store.stores, scope);
        let options = ServeOptions { user_code: python.runner(), ..options };
        for model in &options.models {
            // Resolve each model first, so that a missing one gives the "not found" exit code.
            registry.resolve(model).await?;
        }
        let server = match args.behind_tls_proxy {
            true => ModelServer::start_behind_tls_proxy(registry, options).await?,
            false => ModelServer::start(registry, options).await?,
        };
        let mut shutdown = ShutdownSignal::listen()
            .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to install signal handlers: {e}")))?;
        print(&format!("{}\nlistening on {scheme}://{}", server.describe_models().join("\n"), server.address))?;
        write_address(args.address_file.as_deref(), Some(server.address))?;
        let mut forced_shutdown = shutdown.clone();
        tokio::select! {
            () = server.run(async { shutdown.wait_for(ShutdownRequest::Graceful).await; }) => Ok(ExitReason::Success),
            _ = forced_shutdown.wait_for(ShutdownRequest::Immediate) => Ok(ExitReason::Interrupted),
        }
    })
}

/// Returns the namespace that a store belongs to. The store of a created namespace is `STORE/namespaces/NAME`.
fn find_namespace(store: &str) -> &str {
    let name = store.trim_end_matches('/').rsplit_once("/namespaces/").map(|(_, name)| name);
    name.filter(|name| !name.contains('/')).unwrap_or(LOCAL_NAMESPACE)
}
