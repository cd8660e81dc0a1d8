//! The life of a worker process: it joins, works, and joins again whenever it was cut off, with what its
//! cache holds, until it is asked to leave or told to give up.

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

/// Time that a worker takes to leave in order unless it is told otherwise.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// A stay of this length was a good one: the next pause is a short one again.
const GOOD_STAY: Duration = Duration::from_secs(2);

/// While the coordinator is away this often a line says so.
const REMIND: Duration = Duration::from_secs(10);

/// The stack size of all threads. Decoding and evaluating the deepest accepted SQL expression needs more than the default of
/// 2 MiB in a debug build. Only the pages that are used take memory.
const THREAD_STACK_BYTES: usize = 16 << 20;

/// How a worker ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// It left in order, asked by a signal or by the coordinator.
    Left,
    /// It was asked twice and ended at once.
    Stopped,
}

/// Runs a worker to its end. Control, data transfer and reading have runtimes of their own.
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
    let spill = Scratch::new(options.spill.as_deref(), "sheaf-spill-").context("create the spill folder")?;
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

/// Joins again and again. What is cached stays; orders of an earlier stay are broken off.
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
            // Who was welcome before is only early: credentials are being exchanged, or it is another's port for now.
            Ending::Refused(error) if welcome && error.exit() == Exit::Denied => (error.to_string(), false),
            Ending::Refused(error) => return Err(error.into()),
            Ending::Broken { why, joined } => (why, joined),
        };
        if shutdown.so_far() > Asked::No {
            info!("asked to leave while cut off from the coordinator");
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

/// A time without a coordinator.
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
    /// Says once, and then now and then, that the coordinator is away.
    fn say(&mut self, why: &str, pause: Duration) {
        let (away_s, pause_ms) = (self.since.elapsed().as_secs(), pause.as_millis() as u64);
        if self.said.is_none_or(|said| said.elapsed() >= REMIND) {
            self.said = Some(Instant::now());
            warn!(why, away_s, pause_ms, "not in the cluster; trying again");
        } else {
            debug!(why, away_s, pause_ms, "not in the cluster; trying again");
        }
    }
}

/// Has the system end this process when `parent` ends, even if this one is stopped then.
#[cfg(target_os = "linux")]
fn end_with(parent: u32) -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .context("ask the system to end this process with its parent")?;
    // It may have ended before it could be watched.
    is_parent(parent)
}

/// Elsewhere this process looks for itself, twice a second.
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
