//! The process pool: reuse of subprocesses, limits on their number, GPU assignment and cancellation.
//!
//! The limit applies to each job separately, so a job whose calls hang cannot starve another one of subprocesses. GPUs
//! are exclusive: jobs take turns, and a hanging call holds its device until it times out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sheaf_model_spec::user_code::{ComputeDevice, PythonEnvironment, UserCodeScope};

use crate::lock;
use crate::process::{POLL_INTERVAL, PythonProcess};

/// The bounds of the time after which an idle subprocess of a job ends.
const MIN_JOB_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_JOB_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The idle timeout for a served model, whose next request would have to wait for a new subprocess.
const SERVING_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The number of idle subprocesses that are kept in addition to those that one job can use.
const SPARE_PROCESSES: usize = 16;
/// The time for which a subprocess keeps a contended GPU. Loading a model takes too long to switch after every call.
const GPU_TIME_SLICE: Duration = Duration::from_secs(60);
/// The idle time after which a subprocess loses a contended GPU before the end of its time slice.
const GPU_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that shutdown waits for cancelled calls to return.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the idle timeout of a job's subprocess that was `age` old after its last call.
///
/// A replica is idle while another worker starts one. If it ended meanwhile, the workers would restart in turns.
fn choose_job_idle_timeout(age: Duration) -> Duration {
    (2 * age).clamp(MIN_JOB_IDLE_TIMEOUT, MAX_JOB_IDLE_TIMEOUT)
}

/// The identity of one call.
pub(crate) struct Caller {
    namespace: String,
    environment: PythonEnvironment,
    job: Option<String>,
    pub(crate) is_cancelled: AtomicBool,
}

impl Caller {
    fn can_share_with(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.environment == other.environment
    }
}

struct IdleProcess {
    process: PythonProcess,
    last_caller: Arc<Caller>,
    gpu: Option<usize>,
    since: Instant,
}

/// The resources that a waiting call receives.
enum Grant {
    /// The idle subprocess at this index.
    Reuse(usize),
    /// The GPU of the idle subprocess at this index, which must end first.
    Replace(usize),
    /// A new subprocess, with this GPU.
    Start(Option<usize>),
}

#[derive(Default)]
struct PoolState {
    /// The idle subprocesses, from the least to the most recently used.
    idle: Vec<IdleProcess>,
    /// The waiting calls, in their order of arrival.
    waiting: Vec<Arc<Caller>>,
    /// The running calls, with their GPUs.
    running: Vec<(Arc<Caller>, Option<usize>)>,
    is_shut_down: bool,
}

impl PoolState {
    fn callers(&self) -> impl Iterator<Item = &Arc<Caller>> {
        self.waiting.iter().chain(self.running.iter().map(|(caller, _)| caller))
    }
}

/// The subprocesses of a host. They are always dropped outside the lock, because that waits for their end.
pub(crate) struct ProcessPool {
    state: Mutex<PoolState>,
    changed: Condvar,
    max_processes: usize,
    gpu_count: usize,
}

/// The right to run one subprocess. Dropping it returns `process` to the pool.
pub(crate) struct ProcessLease<'a> {
    pool: &'a ProcessPool,
    pub(crate) caller: Arc<Caller>,
    pub(crate) gpu: Option<usize>,
    pub(crate) process: Option<PythonProcess>,
}

impl ProcessPool {
    pub(crate) fn new(max_processes: usize, gpu_count: usize) -> Self {
        Self { state: Mutex::default(), changed: Condvar::new(), max_processes, gpu_count }
    }

    /// Waits until a call may run. Returns `None` if it is cancelled first.
    pub(crate) fn acquire(&self, scope: &UserCodeScope, environment: &PythonEnvironment) -> Option<ProcessLease<'_>> {
        let (namespace, job) = (scope.namespace.clone(), scope.job.clone());
        let caller = Arc::new(Caller { namespace, environment: environment.clone(), job, is_cancelled: AtomicBool::new(false) });
        let mut state = lock(&self.state);
        state.waiting.push(Arc::clone(&caller));
        let grant = loop {
            if state.is_shut_down || caller.is_cancelled.load(Ordering::Relaxed) {
                break None;
            }
            // Of the calls that can run, the one that has waited longest goes first.
            let next =
                state.waiting.iter().find_map(|other| Some((Arc::ptr_eq(other, &caller), self.find_grant(&state, other)?)));
            if let Some((true, grant)) = next {
                break Some(grant);
            }
            state = self.changed.wait_timeout(state, POLL_INTERVAL).unwrap_or_else(PoisonError::into_inner).0;
        };
        state.waiting.retain(|other| !Arc::ptr_eq(other, &caller));
        self.changed.notify_all();
        let grant = grant?;
        let (gpu, process) = match grant {
            Grant::Reuse(index) | Grant::Replace(index) => {
                let idle = state.idle.remove(index);
                (idle.gpu, Some(idle.process))
            }
            Grant::Start(gpu) => (gpu, None),
        };
        state.running.push((Arc::clone(&caller), gpu));
        drop(state);
        Some(ProcessLease { pool: self, caller, gpu, process: process.filter(|_| matches!(grant, Grant::Reuse(_))) })
    }

    fn find_grant(&self, state: &PoolState, caller: &Caller) -> Option<Grant> {
        let running = state.running.iter().filter(|(other, _)| other.job == caller.job && other.can_share_with(caller));
        if running.count() >= self.max_processes {
            return None;
        }
        if let Some(index) = state.idle.iter().rposition(|idle| idle.last_caller.can_share_with(caller)) {
            return Some(Grant::Reuse(index));
        }
        if caller.environment.device == ComputeDevice::Cpu {
            return Some(Grant::Start(None));
        }
        let running_gpus = state.running.iter().filter_map(|(_, gpu)| *gpu);
        let used: Vec<usize> = state.idle.iter().filter_map(|idle| idle.gpu).chain(running_gpus).collect();
        if let Some(gpu) = (0..self.gpu_count).find(|gpu| !used.contains(gpu)) {
            return Some(Grant::Start(Some(gpu)));
        }
        let must_yield = |idle: &IdleProcess| {
            idle.gpu.is_some() && (idle.since.elapsed() > GPU_IDLE_TIMEOUT || idle.process.started.elapsed() > GPU_TIME_SLICE)
        };
        state.idle.iter().position(must_yield).map(Grant::Replace)
    }

    /// Ends the subprocesses that have been idle for too long at the time `now`.
    pub(crate) fn remove_expired(&self, now: Instant) {
        let is_expired = |idle: &mut IdleProcess| {
            let age = idle.since.saturating_duration_since(idle.process.started);
            let timeout = if idle.last_caller.job.is_some() { choose_job_idle_timeout(age) } else { SERVING_IDLE_TIMEOUT };
            now.saturating_duration_since(idle.since) > timeout
        };
        let expired: Vec<IdleProcess> = lock(&self.state).idle.extract_if(.., is_expired).collect();
        drop(expired);
    }

    /// Cancels the waiting and the running calls of a job.
    pub(crate) fn cancel_job(&self, job: &str) {
        let state = lock(&self.state);
        for caller in state.callers().filter(|caller| caller.job.as_deref() == Some(job)) {
            caller.is_cancelled.store(true, Ordering::Relaxed);
        }
    }

    /// Cancels all present and future calls, and ends all subprocesses.
    pub(crate) fn shutdown(&self) {
        let mut state = lock(&self.state);
        state.is_shut_down = true;
        for caller in state.callers() {
            caller.is_cancelled.store(true, Ordering::Relaxed);
        }
        let waited = self.changed.wait_timeout_while(state, SHUTDOWN_TIMEOUT, |state| !state.running.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let idle = std::mem::take(&mut state.idle);
        drop(state);
        drop(idle);
    }
}

impl Drop for ProcessLease<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.state);
        state.running.retain(|(other, _)| !Arc::ptr_eq(other, &self.caller));
        if let Some(process) = self.process.take() {
            state.idle.push(IdleProcess { process, last_caller: Arc::clone(&self.caller), gpu: self.gpu, since: Instant::now() });
        }
        let evicted = (state.idle.len() > self.pool.max_processes + SPARE_PROCESSES).then(|| state.idle.remove(0));
        drop(state);
        self.pool.changed.notify_all();
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, choose_job_idle_timeout};

    #[test]
    fn a_slow_subprocess_outlasts_the_start_of_another() {
        let timeouts = [1, 90, 7200].map(|age| choose_job_idle_timeout(Duration::from_secs(age)).as_secs());
        assert_eq!(timeouts, [60, 180, 600]);
    }
}
