//! API token verification against the replicated state, for the authentication layer.
//!
//! The leader reads under its lease, so a revocation takes effect with the next call and costs no round trip. A follower's
//! replica may lag behind. It therefore rejects only a token that it knows to be revoked or expired, and redirects every
//! other caller that it cannot accept to the leader.

use sheaf_cluster_consensus::{Leadership, RaftNode};
use sheaf_cluster_runtime::api_token::ApiToken;
use sheaf_cluster_runtime::auth::{TokenAccess, TokenVerifier, VerifiedToken};
use sheaf_cluster_runtime::leader::not_leader_status;
use tonic::{Extensions, Status};

use super::caller::Caller;
use super::entries::internal_status;
use super::roles::get_grants;
use super::tokens::{find_token, invalid_token_status};
use crate::clock::now;
use crate::replicated_state::ReplicatedJobs;

/// Verifies API tokens for the server of one role, and identifies their [`Caller`].
pub struct ReplicatedTokenVerifier {
    /// This coordinator's member of the group.
    pub node: RaftNode<ReplicatedJobs>,
    /// The lease of the current term, or `None` on a follower.
    pub leadership: Option<Leadership>,
}

impl ReplicatedTokenVerifier {
    fn redirect(&self) -> Status {
        not_leader_status(self.node.leader_address().as_deref())
    }

    /// Returns `rejection` on the leader, and a redirect on a follower, whose state may be out of date.
    fn reject_or_redirect(&self, rejection: Status) -> Status {
        if self.leadership.is_some() { rejection } else { self.redirect() }
    }
}

#[tonic::async_trait]
impl TokenVerifier for ReplicatedTokenVerifier {
    async fn verify(&self, token: &ApiToken, access: Option<TokenAccess>) -> Result<VerifiedToken, Status> {
        if let Some(leadership) = &self.leadership {
            leadership.ensure_lease().await.map_err(|_| self.redirect())?;
        }
        let digest = token.digest();
        let lookup = self.node.read_replica(|jobs| {
            let entries = &jobs.0.key_values;
            find_token(entries, &digest)?
                .map(|record| get_grants(entries, &record.user).map(|grants| (record, grants)))
                .transpose()
        });
        let found = lookup.await.map_err(|_| self.redirect())?.map_err(internal_status)?;
        let (record, grants) = found.ok_or_else(|| self.reject_or_redirect(invalid_token_status()))?;
        record.check_valid(now())?;
        let (user, expires_at) = (record.user.clone(), i64::try_from(record.expires.0 / 1000).unwrap_or(i64::MAX));
        let caller = Caller::for_token(record, grants, self.node.clone());
        check_access(&caller, access).map_err(|denial| self.reject_or_redirect(denial))?;
        let mut extensions = Extensions::new();
        extensions.insert(caller);
        Ok(VerifiedToken { user, expires_at, extensions })
    }
}

/// Checks the roles that the access control table asks for. The layer itself rejects a method without an entry.
fn check_access(caller: &Caller, access: Option<TokenAccess>) -> Result<(), Status> {
    match access {
        Some(TokenAccess::ClusterAdmin) => caller.require_cluster_admin(),
        Some(TokenAccess::AnyRole) if !caller.has_any_role() => Err(Status::permission_denied(format!(
            "`{}` has no role in any namespace; ask an administrator to run `sheaf roles grant`",
            caller.name()
        ))),
        Some(TokenAccess::AnyRole | TokenAccess::AnyUser) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::NamespaceRole::{Admin, Editor};

    #[test]
    fn each_access_level_admits_the_expected_users() {
        let admitted = |caller: Caller| {
            [TokenAccess::AnyUser, TokenAccess::AnyRole, TokenAccess::ClusterAdmin]
                .map(|access| check_access(&caller, Some(access)).is_ok())
        };
        assert_eq!(admitted(Caller::with_roles("ada", &[])), [true, false, false]);
        assert_eq!(admitted(Caller::with_roles("ada", &[("a", Admin), ("*", Editor)])), [true, true, false]);
        assert_eq!(admitted(Caller::with_roles("ada", &[("*", Admin)])), [true, true, true]);
    }
}
