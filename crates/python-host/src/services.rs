//! The services that a function's handler asks its host for during a call: turns under a rate limit, the saved rows of an
//! unfinished batch, and kept results. `stored_rows.py` and `call_limits.py` in the runner package are the other side.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use sheaf_errors::{ExecutionError, UserCodeError};
use sheaf_model_spec::rate_limiter::{CallTurn, RateLimiter};
use sheaf_model_spec::user_code::{UserCodeCallback, UserCodeScope};

use crate::kept::KeptResults;
use crate::lock;
use crate::memo::StoredCall;
use crate::store::BlockingStores;

/// Reserves a turn of a function, given its name and the interval between its calls.
pub type TurnSource =
    Arc<dyn Fn(String, Duration) -> Pin<Box<dyn Future<Output = Result<CallTurn, ExecutionError>> + Send>> + Send + Sync>;

/// Returns the source of a process without a cluster, which limits only its own calls.
pub(crate) fn create_local_turns() -> TurnSource {
    let limiter = Mutex::new(RateLimiter::default());
    let started = Instant::now();
    Arc::new(move |function, interval| {
        Box::pin(std::future::ready(Ok(lock(&limiter).reserve(&function, interval, started.elapsed()))))
    })
}

/// A message of a handler. The comments name its payloads, and those of the answer.
#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum ServiceRequest {
    /// The answer is a JSON object. `interval` is in seconds.
    ReserveTurn { interval: f64 },
    /// The answer is each part that was saved for this call.
    ReadParts,
    /// It has one part.
    SavePart,
    /// It has the hashes of rows. The answer is a JSON list of the segments that may have them.
    FindKept { function: String },
    /// The answer is the hashes and the results of the segment, or nothing if it has been removed.
    ReadKept { function: String, segment: String },
    /// It has the hashes of rows, and their results.
    Keep { function: String },
}

/// The services of one call.
pub(crate) struct CallServices<'a> {
    pub(crate) stores: &'a BlockingStores,
    pub(crate) scope: &'a UserCodeScope,
    pub(crate) label: &'a str,
    pub(crate) turns: TurnSource,
    pub(crate) kept: &'a KeptResults,
    pub(crate) stored: Option<&'a StoredCall<'a>>,
}

impl CallServices<'_> {
    fn reject(&self, problem: impl fmt::Display) -> UserCodeError {
        UserCodeError::Failed(format!("the Python process of `{}` sent an invalid message: {problem}", self.label))
    }

    fn reserve_turn(&self, interval_seconds: f64) -> Result<Vec<u8>, UserCodeError> {
        let interval = Duration::try_from_secs_f64(interval_seconds).map_err(|error| self.reject(error))?;
        let turn = self.stores.wait_for((self.turns)(format!("{}/{}", self.scope.namespace, self.label), interval))?;
        Ok(json!({"is_granted": turn.is_granted, "wait": turn.wait.as_secs_f64()}).to_string().into_bytes())
    }
}

impl UserCodeCallback for CallServices<'_> {
    fn answer(&self, message: &RawValue, payloads: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, UserCodeError> {
        let request = serde_json::from_str(message.get()).map_err(|error| self.reject(error))?;
        let open = |function: &str| self.kept.open(self.stores, self.scope, function);
        match (request, payloads.as_slice(), self.stored) {
            (ServiceRequest::ReserveTurn { interval }, [], _) => Ok(vec![self.reserve_turn(interval)?]),
            (ServiceRequest::ReadParts, [], Some(stored)) => stored.read_parts(),
            (ServiceRequest::SavePart, [part], Some(stored)) => stored.save_part(part).map(|()| Vec::new()),
            (ServiceRequest::FindKept { function }, [hashes], _) => {
                let segments = open(&function)?.find(self.stores, hashes)?;
                Ok(vec![json!(segments).to_string().into_bytes()])
            }
            (ServiceRequest::ReadKept { function, segment }, [], _) => open(&function)?.read(self.stores, &segment),
            (ServiceRequest::Keep { function }, [hashes, results], _) => {
                open(&function)?.add(self.stores, self.label, hashes, results).map(|()| Vec::new())
            }
            _ => Err(self.reject(message.get())),
        }
    }
}

impl fmt::Debug for CallServices<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CallServices").field("label", &self.label).finish_non_exhaustive()
    }
}
