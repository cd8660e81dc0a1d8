//! Visibility of jobs, queries and triggers. A caller sees those of the namespaces in which it has a role, for as long
//! as it has that role.

use futures::{Stream, StreamExt as _};
use tonic::Status;

use crate::access::{ALL_NAMESPACES, Caller};

/// Returns whether the caller may know that the objects of a namespace exist.
pub fn can_view(caller: &Caller, namespace: &str) -> bool {
    caller.role_in(namespace).is_some()
}

/// Returns whether the caller has a role in all namespaces.
pub fn can_view_all(caller: &Caller) -> bool {
    can_view(caller, ALL_NAMESPACES)
}

/// Fails unless the caller has a role in some namespace.
pub fn require_any_role(caller: &Caller) -> Result<(), Status> {
    match caller.has_any_role() {
        true => Ok(()),
        false => Err(Status::permission_denied(format!(
            "user {} has no role in any namespace; ask an administrator to run `sheaf roles grant`",
            caller.name()
        ))),
    }
}

/// Ends a response stream with the status of `revoked` as soon as that future completes, and drops its source.
pub fn end_on_revocation<T>(
    responses: impl Stream<Item = Result<T, Status>> + Unpin,
    revoked: impl Future<Output = Status>,
) -> impl Stream<Item = Result<T, Status>> {
    futures::stream::unfold(Some((responses, Box::pin(revoked))), |state| async move {
        let (mut responses, mut revoked) = state?;
        let response = tokio::select! {
            biased;
            status = &mut revoked => return Some((Err(status), None)),
            response = responses.next() => response?,
        };
        Some((response, Some((responses, revoked))))
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn revocation_ends_a_stream_that_still_has_responses() {
        let (revoke, revoked) = tokio::sync::oneshot::channel::<Status>();
        let mut responses = Box::pin(end_on_revocation(futures::stream::iter([Ok(1), Ok(2)]), async { revoked.await.unwrap() }));
        assert_eq!(responses.next().await.unwrap().unwrap(), 1);
        revoke.send(Status::unauthenticated("revoked")).unwrap();
        assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::Unauthenticated);
        assert!(responses.next().await.is_none());
    }

    #[tokio::test]
    async fn a_stream_ends_with_its_source() {
        let responses = end_on_revocation(futures::stream::iter([Ok(1), Ok(2)]), std::future::pending());
        assert_eq!(responses.map(Result::unwrap).collect::<Vec<i32>>().await, [1, 2]);
    }
}
