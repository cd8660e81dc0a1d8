//! API tokens: bearer credentials that authenticate a named user to the coordinators.
//!
//! A token is sent only over TLS or on loopback. The coordinators store only its digest.

use sha2::{Digest as _, Sha256};
use tonic::metadata::{Ascii, MetadataValue};

use crate::secret::{ClusterSecret, MalformedSecretError, hex, random_bytes};

/// The prefix of every token, by which people and secret scanners recognize it.
const PREFIX: &str = "sheaf_pat_";

/// The number of random bytes in a token.
const RANDOM_BYTES: usize = 32;

/// The longest time before its expiry for which a token causes warnings: 14 days.
const EXPIRY_WARNING_MS: u64 = 14 * 86_400_000;

/// Returns whether a token is in its last 14 days, or in the last quarter of its lifetime if that is shorter.
pub fn expires_soon(created_ms: u64, expires_ms: u64, now_ms: u64) -> bool {
    let period = EXPIRY_WARNING_MS.min(expires_ms.saturating_sub(created_ms) / 4);
    (expires_ms - period..expires_ms).contains(&now_ms)
}

/// An API token: `sheaf_pat_` and 256 random bits in hex. `Debug` hides the value, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiToken(String);

impl std::fmt::Debug for ApiToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ApiToken(…)")
    }
}

/// A text does not have the form of an API token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the API token is not `sheaf_pat_` followed by 64 hex digits; use the value that `sheaf tokens create` printed")]
pub struct MalformedTokenError;

impl ApiToken {
    /// Generates a token from the operating system's random number source.
    pub fn generate() -> std::io::Result<Self> {
        Ok(Self(format!("{PREFIX}{}", hex(&random_bytes::<RANDOM_BYTES>()?))))
    }

    /// Checks the form of an existing token.
    pub fn parse(text: &str) -> Result<Self, MalformedTokenError> {
        let digits = text.strip_prefix(PREFIX).ok_or(MalformedTokenError)?;
        let is_valid = digits.len() == 2 * RANDOM_BYTES && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(text.to_owned())).ok_or(MalformedTokenError)
    }

    /// Returns the token in an `authorization` header, or `None` if the header holds something else.
    pub(crate) fn from_header(header: &[u8]) -> Option<Self> {
        Self::parse(std::str::from_utf8(header).ok()?.strip_prefix("Bearer ")?).ok()
    }

    /// Returns the SHA-256 digest of the token in hex. A token is random, so a salt or a slow hash would add nothing.
    pub fn digest(&self) -> String {
        hex(&Sha256::digest(self.0.as_bytes()))
    }

    /// Returns the token's value, to show it to its user or to save it in a context.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the value of the `authorization` header.
    pub(crate) fn header(&self) -> Result<MetadataValue<Ascii>, MalformedSecretError> {
        ClusterSecret::from_text(self.expose()).header()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_its_header_and_is_hidden_from_debug_output() {
        let token = ApiToken::generate().unwrap();
        let header = token.header().unwrap();
        assert_eq!(ApiToken::from_header(header.as_encoded_bytes()), Some(token.clone()));
        assert_eq!(format!("{token:?} {header:?}"), "ApiToken(…) Sensitive");
        assert_ne!(token.digest(), ApiToken::generate().unwrap().digest());
    }

    /// Stored digests must stay valid. The expected value is from `printf 'sheaf_pat_%064d' 0 | sha256sum`.
    #[test]
    fn the_digest_is_the_sha256_of_the_whole_text() {
        let token = ApiToken::parse(&format!("{PREFIX}{}", "0".repeat(64))).unwrap();
        assert_eq!(token.digest(), "4bcae9556df3cbae267ee279f15d877a95ae477b00694c670f9d4319f8270f1d");
    }

    #[test]
    fn other_texts_are_not_tokens() {
        for text in [String::new(), "0".repeat(64), format!("{PREFIX}0"), format!("{PREFIX}{}", "g".repeat(64))] {
            assert_eq!(ApiToken::parse(&text), Err(MalformedTokenError), "{text}");
        }
    }
}
