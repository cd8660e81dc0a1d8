//! Model serving: `sheaf serve` runs the HTTP prediction server in the foreground until it receives a shutdown signal.

use sheaf_records::exit::Exit;
use sheaf_runtime::shutdown::{Asked, Shutdown};
use sheaf_serve::{ServeOptions, Server};

use super::coordinator::write_address;
use super::{models, print, wait_on};
use crate::cli::{ServeArgs, Switch};
use crate::failure::Failure;

/// Runs until SIGTERM or Ctrl-C.
pub fn serve(args: ServeArgs) -> Result<Exit, Failure> {
    let options = ServeOptions {
        models: args.models,
        listen: args.listen,
        tls: args.tls_cert.zip(args.tls_key),
        tokens: args.token_file,
        max_body_bytes: args.max_body as usize,
        max_rate: args.max_rate,
        threads: args.threads.map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from),
        follow_every: args.follow_every,
        monitor: args.monitor.map(Switch::is_on),
        monitor_every: args.monitor_every,
        alerts: args.alerts.webhook()?,
    };
    wait_on(options.threads, async {
        let (registry, scheme) = (models::registry(&args.store)?, if options.tls.is_some() { "https" } else { "http" });
        for model in &options.models {
            // Resolve each model first, so that a missing one gives the "not found" exit code.
            registry.resolve(model).await?;
        }
        let server = Server::start(registry, options).await?;
        let mut shutdown = Shutdown::listen().map_err(|e| Failure::new(Exit::Failed, format!("failed to install signal handlers: {e}")))?;
        print(&format!("{}\nlistening on {scheme}://{}", server.described().join("\n"), server.address))?;
        write_address(args.address_file.as_deref(), Some(server.address))?;
        let mut again = shutdown.clone();
        tokio::select! {
            () = server.run(async { shutdown.asked(Asked::ToLeave).await; }) => Ok(Exit::Done),
            _ = again.asked(Asked::ToStop) => Ok(Exit::Interrupted),
        }
    })
}
