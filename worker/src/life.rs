//! Worker startup and the reconnect loop.
//!
//! A worker runs one session after another. When it loses its coordinator, it reconnects with backoff and keeps its
//! shard cache. It exits when it is drained or stopped, when the coordinator rejects it, or when the reconnect timeout
//! expires.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use sheaf_dataflow::scratch::Scratch;
use sheaf_dataflow::stores::Stores;
use sheaf_learn::kernels::Level;
use sheaf_records::exit::Exit;
use sheaf_records::retry::Backoff;
use sheaf_runtime::admin::{Admin, check_address};
use sheaf_runtime::memory::MemoryBudget;
use sheaf_runtime::shutdown::{Asked, Shutdown};
use tracing::{debug, info, warn};

use crate::cache::ShardCache;
pub use crate::error::WorkerError;
use crate::metrics::{Metrics, WorkerPages};
pub use crate::options::WorkerOptions;
use crate::queries::Queries;
use crate::session::{Ending, stay};
use crate::stage::Bench;

/// The default time that a worker has to finish its work when it is drained.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// A session that lasts at least this long resets the reconnect backoff.
const GOOD_STAY: Duration = Duration::from_secs(2);

/// The interval between warnings while the coordinator is unreachable.
const REMIND: Duration = Duration::from_secs(10);

/// The stack size of all threads. Decoding and evaluating the deepest accepted SQL expression needs more than the default of
/// 2 MiB in a debug build. Only the pages that are used take memory.
const THREAD_STACK_BYTES: usize = 16 << 20;

/// The way in which a worker exited without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The worker drained after a signal or at the coordinator's request.
    Left,
    /// The worker received a second signal and exited immediately.
    Stopped,
}

/// Runs a worker until it exits. Control traffic, data transfer and reading each have their own tokio runtime, and
/// partials are computed on a rayon pool.
pub fn run(options: WorkerOptions) -> anyhow::Result<Ended> {
    if let Some(parent) = options.parent {
        end_with(parent)?;
    }
    options.admin.map(check_address).transpose()?;
    let threads = options.threads.max(1);
    let start_runtime = |name: &str, threads: usize| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name(name).thread_stack_size(THREAD_STACK_BYTES).enable_all().build()
    };
    let (control, reading) = (start_runtime("control", 1)?, start_runtime("reading", threads)?);
    let network = start_runtime("network", threads.div_ceil(4).min(8))?;
    let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).stack_size(THREAD_STACK_BYTES);
    let pool = pool.thread_name(|i| format!("compute-{i}")).build()?;
    let spill = Scratch::new(options.spill.as_deref(), "sheaf-spill-").context("create the spill directory")?;
    let level = match &options.kernel_level {
        Some(name) => Level::named(name)?,
        None => Level::detect(),
    };
    let budget = MemoryBudget::of_process(options.memory_bytes);
    let bench = Bench {
        stores: Stores::new(options.stores.clone())?,
        cache: ShardCache::new(budget.clone(), spill.path()),
        pool: Arc::new(pool),
        reading: reading.handle().clone(),
        network: network.handle().clone(),
        exchange: Default::default(),
        threads,
        paranoid: options.paranoid,
        level,
        metrics: Metrics::new(),
    };
    let result = control.block_on(async {
        let shutdown = Shutdown::listen().context("listen for signals")?;
        let pages = WorkerPages { metrics: bench.metrics.clone(), cache: bench.cache.clone(), budget };
        let _admin = match options.admin {
            Some(listen) => Some(Admin::start(listen, Arc::new(pages)).await?),
            None => None,
        };
        let queries = Queries::start(&options, &bench, spill.path()).await?;
        live(&options, &bench, &queries, shutdown).await
    });
    reading.shutdown_timeout(Duration::from_secs(1));
    network.shutdown_timeout(Duration::from_secs(1));
    control.shutdown_timeout(Duration::from_secs(1));
    result
}

/// Runs sessions until the worker exits. The cache survives a reconnect, but the commands of the previous session are
/// canceled.
async fn live(options: &WorkerOptions, bench: &Bench, queries: &Queries, mut shutdown: Shutdown) -> anyhow::Result<Ended> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    let mut away = Away::default();
    let mut welcome = false;
    loop {
        let began = Instant::now();
        let ending = stay(options, bench, queries, &mut shutdown).await;
        bench.metrics.left(ending.why());
        let (why, joined) = match ending {
            Ending::Left => return Ok(Ended::Left),
            Ending::Stopped => return Ok(Ended::Stopped),
            // If the worker has joined before, treat a denial as temporary: credentials may be being rotated, or
            // another process may have the port for now.
            Ending::Refused(error) if welcome && error.exit() == Exit::Denied => (error.to_string(), false),
            Ending::Refused(error) => return Err(error.into()),
            Ending::Broken { why, joined } => (why, joined),
        };
        if shutdown.so_far() > Asked::No {
            info!("shutdown requested while disconnected from the coordinator");
            return Ok(Ended::Left);
        }
        welcome |= joined;
        if joined && began.elapsed() >= GOOD_STAY {
            backoff.reset();
        }
        if joined {
            away = Away::default();
        }
        if let Some(after) = options.give_up_after.filter(|after| away.since.elapsed() >= *after) {
            return Err(WorkerError::GaveUp { after_s: after.as_secs(), last: why }.into());
        }
        let pause = backoff.pause();
        away.say(&why, pause);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = shutdown.asked(Asked::ToLeave) => {}
        }
    }
}

/// A period without a connection to the coordinator.
struct Away {
    since: Instant,
    said: Option<Instant>,
}

impl Default for Away {
    fn default() -> Self {
        Self { since: Instant::now(), said: None }
    }
}

impl Away {
    /// Logs a failed attempt, as a warning at most once per `WARNING_INTERVAL` and at the debug level otherwise.
    fn say(&mut self, why: &str, pause: Duration) {
        let (away_s, pause_ms) = (self.since.elapsed().as_secs(), pause.as_millis() as u64);
        if self.said.is_none_or(|said| said.elapsed() >= REMIND) {
            self.said = Some(Instant::now());
            warn!(why, away_s, pause_ms, "not connected to the coordinator; retrying");
        } else {
            debug!(why, away_s, pause_ms, "not connected to the coordinator; retrying");
        }
    }
}

/// Asks the kernel to kill this process when `parent` exits. This also works while this process is suspended.
#[cfg(target_os = "linux")]
fn end_with(parent: u32) -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .context("set the parent-death signal")?;
    // The parent may have exited before the signal was set.
    is_parent(parent)
}

/// Aborts this process when `parent` exits, which a thread checks twice a second.
#[cfg(not(target_os = "linux"))]
fn end_with(parent: u32) -> anyhow::Result<()> {
    is_parent(parent)?;
    let watch = move || {
        while is_parent(parent).is_ok() {
            std::thread::sleep(Duration::from_millis(500));
        }
        std::process::abort();
    };
    std::thread::Builder::new().name("parent".into()).spawn(watch).context("watch the parent process")?;
    Ok(())
}

fn is_parent(parent: u32) -> anyhow::Result<()> {
    anyhow::ensure!(std::os::unix::process::parent_id() == parent, WorkerError::Orphan(parent));
    Ok(())
}
