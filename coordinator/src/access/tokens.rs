//! API token records: their creation, expiry and revocation.
//!
//! The client generates a token and registers only its SHA-256 digest. The token is therefore never stored, and a request
//! that is repeated after a failover does not create a second one.
//!
//! A token that a user creates with another one ends with that parent, whether it expires or is revoked. The holder of a
//! stolen token therefore cannot keep access by creating more.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_cluster_runtime::api_token::expires_soon;
use sheaf_cluster_scheduler::id::Millis;
use sheaf_errors::ExecutionError;
use tonic::Status;

use super::audit_log::{AuditAction, AuditEvent, build_detailed_change};
use super::entries::{self, AuditedUpdate, KeyValues, internal_status};
use super::roles::check_user_name;
use crate::clock::now;
use crate::context::CoordinatorContext;

/// The key prefix of [`TokenRecord`], which the token's ID follows.
const PREFIX: &str = "access/token/";

/// The number of hex digits of a digest.
const DIGEST_DIGITS: usize = 64;
/// The number of leading digits of a digest that are the token's ID.
const ID_DIGITS: usize = 16;

const DAY_MS: u64 = 86_400_000;
/// The maximum lifetime of a token, in days.
const MAX_LIFETIME_DAYS: u64 = 3650;
/// The number of days for which an expired or revoked token is still listed.
const RETENTION_DAYS: u64 = 30;
/// The maximum number of old records that the creation of a token deletes.
const MAX_PRUNED_RECORDS: usize = 1000;
/// The number of listed tokens of a user beyond which only a cluster administrator can create more.
const MAX_OWN_TOKENS: usize = 100;

/// The stored form of an API token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The SHA-256 digest of the token, in hex.
    pub digest: String,
    /// The user that it authenticates.
    pub user: String,
    /// The time of its creation.
    pub created: Millis,
    /// The time from which it is no longer valid.
    pub expires: Millis,
    /// The time of its revocation.
    pub revoked: Option<Millis>,
    /// The digest of the token with which its user created it. It is `None` if a cluster administrator did.
    pub parent: Option<String>,
}

impl TokenRecord {
    /// Returns the public identifier of the token.
    pub fn id(&self) -> &str {
        id_of(&self.digest)
    }

    /// Fails with `UNAUTHENTICATED` if the token has been revoked, or has expired at `time`.
    pub(super) fn check_valid(&self, time: Millis) -> Result<(), Status> {
        let problem = match self.revoked {
            Some(_) => "was revoked",
            None if time >= self.expires => "has expired",
            None => return Ok(()),
        };
        let id = self.id();
        Err(Status::unauthenticated(format!("the API token {id} {problem}; ask an administrator to run `sheaf tokens create`")))
    }

    /// Returns whether the token is valid at `time`, but should be replaced.
    pub(crate) fn is_expiring(&self, time: Millis) -> bool {
        self.revoked.is_none() && expires_soon(self.created.0, self.expires.0, time.0)
    }

    fn is_past_retention(&self, time: Millis) -> bool {
        let end = self.revoked.map_or(self.expires, |revoked| revoked.min(self.expires));
        time.0.saturating_sub(end.0) > RETENTION_DAYS * DAY_MS
    }
}

/// A request to register a token.
#[derive(Debug)]
pub struct TokenRegistration {
    /// The SHA-256 digest of the token, in hex.
    pub digest: String,
    /// The user that it authenticates.
    pub user: String,
    /// The time for which it is valid.
    pub lifetime: Duration,
    /// The token with which the user makes the request, unless a cluster administrator makes it.
    pub parent: Option<TokenRecord>,
}

fn id_of(digest: &str) -> &str {
    digest.get(..ID_DIGITS).unwrap_or(digest)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns the record of the token with this digest, even if it is no longer valid.
pub(super) fn find_token(entries: &KeyValues, digest: &str) -> Result<Option<TokenRecord>, ExecutionError> {
    get_stored(entries, digest)?.map(|record| inherit_revocation(entries, record)).transpose()
}

fn get_stored(entries: &KeyValues, digest: &str) -> Result<Option<TokenRecord>, ExecutionError> {
    let record: Option<TokenRecord> = entries::get(entries, &format!("{PREFIX}{}", id_of(digest)))?;
    // The duration of this comparison can reveal only a digest, from which the token cannot be computed.
    Ok(record.filter(|record| record.digest == digest))
}

/// Marks a token as revoked if one of its ancestors is, or if an ancestor ended so long ago that it has been deleted.
fn inherit_revocation(entries: &KeyValues, mut record: TokenRecord) -> Result<TokenRecord, ExecutionError> {
    let (mut next, mut depth) = (record.parent.clone(), 0);
    while let Some(digest) = next.take().filter(|_| record.revoked.is_none()) {
        depth += 1;
        match get_stored(entries, &digest)?.filter(|_| depth <= MAX_OWN_TOKENS) {
            Some(ancestor) => (record.revoked, next) = (ancestor.revoked, ancestor.parent),
            None => record.revoked = Some(record.created),
        }
    }
    Ok(record)
}

pub(super) fn invalid_token_status() -> Status {
    Status::unauthenticated("this cluster does not know the API token; ask an administrator to run `sheaf tokens create`")
}

/// Returns all tokens, including those that have recently expired or been revoked.
pub async fn list_tokens(context: &CoordinatorContext) -> Result<Vec<TokenRecord>, ExecutionError> {
    entries::read(context, |entries| {
        entries::scan(entries, PREFIX)?.into_values().map(|record| inherit_revocation(entries, record)).collect()
    })
    .await
}

/// Registers a token on behalf of `author`. Registering it again for the same user returns the existing record.
pub async fn create_token(context: &CoordinatorContext, author: &str, request: TokenRegistration) -> Result<TokenRecord, Status> {
    let record = build_record(&request, now())?;
    let mut others = prune_tokens(context).await.map_err(internal_status)?;
    others.retain(|other| other.user == record.user && other.digest != record.digest);
    if request.parent.is_some() && others.len() >= MAX_OWN_TOKENS {
        return Err(Status::failed_precondition(format!(
            "`{}` has had {MAX_OWN_TOKENS} tokens within {RETENTION_DAYS} days; ask a cluster administrator for another one",
            record.user
        )));
    }
    let decide = |old: Option<&TokenRecord>| match old {
        None => build_update(context, author, AuditAction::TokenCreated, record.clone()).map(Some),
        Some(old) if old.digest == record.digest && old.user == record.user => Ok(None),
        Some(_) => Err(Status::already_exists(format!("a token with the ID {} exists; create another one", record.id()))),
    };
    let stored = entries::update(context, &format!("{PREFIX}{}", record.id()), decide).await?;
    Ok(stored.unwrap_or(record))
}

/// Revokes a token on behalf of `author`. With `owner`, the tokens of other users count as absent.
pub async fn revoke_token(
    context: &CoordinatorContext,
    author: &str,
    id: &str,
    owner: Option<&str>,
) -> Result<TokenRecord, Status> {
    if !is_hex(id, ID_DIGITS) {
        // The value is not repeated, because it may be the token itself.
        return Err(Status::not_found(format!("a token's ID has {ID_DIGITS} hex digits; `sheaf tokens list` lists the IDs")));
    }
    let is_visible = |record: &TokenRecord| owner.is_none_or(|owner| owner == record.user);
    let decide = |old: Option<&TokenRecord>| {
        let Some(old) = old.filter(|old| is_visible(old) && old.revoked.is_none()) else { return Ok(None) };
        build_update(context, author, AuditAction::TokenRevoked, TokenRecord { revoked: Some(now()), ..old.clone() }).map(Some)
    };
    let stored = entries::update(context, &format!("{PREFIX}{id}"), decide).await?;
    stored.filter(is_visible).ok_or_else(|| Status::not_found(format!("token {id} not found; `sheaf tokens list` lists the IDs")))
}

/// Validates a registration, and returns the record of a token that is created at `time`.
fn build_record(request: &TokenRegistration, time: Millis) -> Result<TokenRecord, Status> {
    check_user_name(&request.user)?;
    if !is_hex(&request.digest, DIGEST_DIGITS) {
        return Err(Status::invalid_argument(format!("a token's digest must have {DIGEST_DIGITS} lowercase hex digits")));
    }
    let lifetime_ms = u64::try_from(request.lifetime.as_millis()).unwrap_or(u64::MAX);
    if !(1..=MAX_LIFETIME_DAYS * DAY_MS).contains(&lifetime_ms) {
        return Err(Status::invalid_argument(format!(
            "a token's lifetime must be positive and at most {MAX_LIFETIME_DAYS} days"
        )));
    }
    let expires = Millis(time.0 + lifetime_ms).min(request.parent.as_ref().map_or(Millis(u64::MAX), |parent| parent.expires));
    let parent = request.parent.as_ref().map(|parent| parent.digest.clone());
    Ok(TokenRecord { digest: request.digest.clone(), user: request.user.clone(), created: time, expires, revoked: None, parent })
}

fn build_update(
    context: &CoordinatorContext,
    author: &str,
    action: AuditAction,
    record: TokenRecord,
) -> Result<AuditedUpdate<TokenRecord>, Status> {
    let event = AuditEvent { user: author.to_owned(), namespace: None, action, object: record.id().to_owned() };
    let audit_record = build_detailed_change(context, event, Some(record.user.clone())).map_err(internal_status)?;
    Ok(AuditedUpdate { value: Some(record), audit_record })
}

/// Deletes the records of tokens that ended long ago, and returns the others.
async fn prune_tokens(context: &CoordinatorContext) -> Result<Vec<TokenRecord>, ExecutionError> {
    let (records, time) = (list_tokens(context).await?, now());
    let (old, kept): (Vec<_>, Vec<_>) = records.into_iter().partition(|record| record.is_past_retention(time));
    let keys = old.iter().take(MAX_PRUNED_RECORDS).map(|record| format!("{PREFIX}{}", record.id())).collect();
    entries::delete(context, keys).await?;
    Ok(kept)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn registration(seconds: u64) -> TokenRegistration {
        let lifetime = Duration::from_secs(seconds);
        TokenRegistration { digest: "0f".repeat(32), user: "ada".to_owned(), lifetime, parent: None }
    }

    #[test]
    fn a_token_is_valid_until_its_expiry_and_listed_for_longer() {
        let record = build_record(&registration(2), Millis(1000)).unwrap();
        assert!(record.check_valid(Millis(2999)).is_ok());
        assert!(record.check_valid(Millis(3000)).unwrap_err().message().contains("0f0f0f0f0f0f0f0f has expired"));
        assert!(!record.is_past_retention(Millis(RETENTION_DAYS * DAY_MS)));
        assert!(record.is_past_retention(Millis((RETENTION_DAYS + 1) * DAY_MS)));
    }

    #[test]
    fn a_token_is_expiring_in_its_last_two_weeks_or_its_last_quarter() {
        for (days, first_day) in [(90, 76), (8, 6)] {
            let record = build_record(&registration(days * 86_400), Millis(0)).unwrap();
            let times = [first_day * DAY_MS - 1, first_day * DAY_MS, days * DAY_MS - 1, days * DAY_MS];
            assert_eq!(times.map(|time| record.is_expiring(Millis(time))), [false, true, true, false]);
            assert!(!TokenRecord { revoked: Some(Millis(1)), ..record }.is_expiring(Millis(first_day * DAY_MS)));
        }
    }

    #[test]
    fn a_token_does_not_outlive_the_one_that_created_it() {
        let derive = |parent: &TokenRecord, digits: &str| {
            let request = TokenRegistration { digest: digits.repeat(32), parent: Some(parent.clone()), ..registration(60) };
            build_record(&request, Millis(2000)).unwrap()
        };
        let root = build_record(&registration(4), Millis(1000)).unwrap();
        let child = derive(&root, "1f");
        let grandchild = derive(&child, "2f");
        assert_eq!(grandchild.expires, Millis(5000));
        let find_revocation = |records: &[&TokenRecord]| {
            let to_entry = |record: &&TokenRecord| (format!("{PREFIX}{}", record.id()), entries::encode(record).unwrap());
            find_token(&records.iter().map(to_entry).collect(), &grandchild.digest).unwrap().unwrap().revoked
        };
        assert_eq!(find_revocation(&[&root, &child, &grandchild]), None);
        let revoked_root = TokenRecord { revoked: Some(Millis(3000)), ..root };
        assert_eq!(find_revocation(&[&revoked_root, &child, &grandchild]), Some(Millis(3000)));
        assert!(find_revocation(&[&child, &grandchild]).is_some());
    }

    #[test]
    fn invalid_registrations_are_rejected() {
        let short_digest = TokenRegistration { digest: "0f".to_owned(), ..registration(1) };
        for request in [registration(0), registration(u64::MAX), short_digest] {
            assert_eq!(build_record(&request, Millis(0)).unwrap_err().code(), tonic::Code::InvalidArgument, "{request:?}");
        }
    }
}
