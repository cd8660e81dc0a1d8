//! Leader redirection: the gRPC status with which a coordinator that is not the Raft leader rejects a call.
//!
//! The status has the code `UNAVAILABLE`, which released clients and workers already retry, and metadata that
//! distinguishes it from other transient failures. A write that fails with it may or may not have been committed, so it
//! must be retried idempotently.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The name of the service in `grpc.health.v1.Health/Check` that is `SERVING` only on the leader.
pub const LEADER_HEALTH_SERVICE: &str = "sheaf.leader";

/// The response metadata key of `JoinCluster` with which a leader states that a quorum confirmed its term after the
/// worker asked to join.
pub const TERM_CONFIRMED_KEY: &str = "sheaf-term-confirmed";

/// The metadata key that marks the status.
const NOT_LEADER_KEY: &str = "sheaf-not-leader";
/// The metadata key that holds the leader's `HOST:PORT`.
const LEADER_HINT_KEY: &str = "sheaf-leader";

/// Returns the status with which a coordinator that is not the leader rejects a call. `leader` is the leader's
/// `HOST:PORT`, if it is known.
pub fn not_leader_status(leader: Option<&str>) -> Status {
    let mut status = Status::unavailable(match leader {
        Some(leader) => format!("this coordinator is not the leader; the leader is at {leader}"),
        None => "this coordinator is not the leader, and does not know of one".to_owned(),
    });
    status.metadata_mut().insert(NOT_LEADER_KEY, MetadataValue::from_static("1"));
    // An address that is not a valid header value could not be dialed either, so it only appears in the message.
    if let Some(hint) = leader.and_then(|leader| leader.parse().ok()) {
        status.metadata_mut().insert(LEADER_HINT_KEY, hint);
    }
    status
}

/// Returns whether `status` says that the coordinator is not the leader.
pub fn is_not_leader(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.metadata().contains_key(NOT_LEADER_KEY)
}

/// Returns the leader's `HOST:PORT`, if `status` names it.
pub fn leader_hint(status: &Status) -> Option<String> {
    let hint = status.metadata().get(LEADER_HINT_KEY).filter(|_| is_not_leader(status))?;
    hint.to_str().ok().map(str::to_owned)
}

/// Returns whether a call that failed with `status` may succeed on a new connection or with another coordinator.
pub fn is_transient(status: &Status) -> bool {
    // Transport errors have a source error, but statuses that a service returns do not.
    let is_transport_error = std::error::Error::source(status).is_some();
    status.code() == Code::Unavailable
        || (is_transport_error && matches!(status.code(), Code::Unknown | Code::Cancelled | Code::Internal))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn the_hint_survives_encoding_as_http_headers() {
        let response = not_leader_status(Some("[::1]:7070")).into_http::<()>();
        let status = Status::from_header_map(response.headers()).unwrap();
        assert!(is_not_leader(&status));
        assert_eq!(leader_hint(&status).as_deref(), Some("[::1]:7070"));
    }

    #[test]
    fn other_failures_are_not_redirects() {
        assert!(is_not_leader(&not_leader_status(None)));
        assert_eq!(leader_hint(&not_leader_status(None)), None);
        assert!(!is_not_leader(&Status::unavailable("the store cannot be reached")));
    }
}
