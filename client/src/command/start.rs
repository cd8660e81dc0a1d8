//! Local cluster: `sheaf cluster start` runs a coordinator and worker processes on this machine until it is stopped.

use std::io::Read as _;

use serde_json::json;
use sheaf_records::exit::Exit;
use sheaf_runtime::auth::Role;

use super::coordinator::{REMEDY, known_contexts, save_context};
use super::{print, print_json, setup};
use crate::cli::{Format, StartArgs};
use crate::embedded::{Embedded, EmbeddedOptions};
use crate::failure::Failure;
use crate::watch::interrupted;

/// Maximum number of concurrent jobs, the same as the default of `sheaf coordinator`.
const RUNNING_JOBS: usize = 4;

/// Runs until Ctrl-C or SIGTERM.
pub async fn start(args: StartArgs) -> Result<Exit, Failure> {
    let store = setup::store(&args.store)?;
    let here = || [".".to_owned()];
    let mut places = if args.allow.is_empty() { here().to_vec() } else { args.allow.clone() };
    places.push(store.clone());
    let stores = setup::allowed(&places, REMEDY)?;
    let contexts = if args.no_context { None } else { known_contexts()? };
    let options = setup::embedded(&args.cluster, args.workers, store, stores.clone());
    let mut cluster = Embedded::start(EmbeddedOptions { running_jobs: RUNNING_JOBS, ..options }).await?;
    let address = cluster.address().to_string();
    if let Some((file, contexts)) = contexts {
        save_context(&file, contexts, &address, cluster.secret(), &stores)?;
    }
    match args.output {
        Format::Json => print_json(&json!({"address": address, "secret": cluster.secret().of(Role::Client).expose()}))?,
        Format::Table => print(&format!("{} workers; listening on {address}", args.workers))?,
    };
    let ended = tokio::select! {
        () = interrupted() => Ok(Exit::Done),
        () = end_of_input(), if args.until_eof => Ok(Exit::Done),
        why = cluster.given_up() => Err(Failure::new(Exit::Failed, why)),
    };
    cluster.stop().await?;
    ended
}

/// Waits until standard input is closed. Any input is discarded.
async fn end_of_input() {
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    // Use a dedicated thread, because a blocking read on a tokio thread would delay the runtime's shutdown.
    let read = move || {
        let mut bytes = [0; 256];
        while std::io::stdin().read(&mut bytes).is_ok_and(|read| read > 0) {}
        drop(ended);
    };
    match std::thread::Builder::new().name("input".into()).spawn(read) {
        // The sender is dropped on end of input and on a read error.
        Ok(_) => drop(end.await),
        Err(_) => std::future::pending().await,
    }
}
