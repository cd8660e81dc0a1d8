//! One-time join tokens, in the format `sheaf1.PAYLOAD.SIGNATURE`.
//!
//! The payload holds the role, the validity period and the fingerprint of the certificate authority (CA), and is signed
//! with the CA key. Creating a token therefore needs no running cluster, and verifying one needs no list of issued
//! tokens. The coordinator enforces single use through its Raft log.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::SignatureScheme;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{CertificateAuthority, PkiError, unix_now};
use crate::role::PeerRole;
use crate::secret::{hex, random_bytes};
use crate::tls::crypto_provider;

/// The environment variable in which a launched worker receives its token.
pub const JOIN_TOKEN_VARIABLE: &str = "SHEAF_JOIN_TOKEN";
/// The prefix of every token.
const PREFIX: &str = "sheaf1";
/// The domain separator of signed token payloads. No certificate starts with it, so a signature cannot be reused
/// between the two.
const DOMAIN_SEPARATOR: &[u8] = b"sheaf join token 1\n";
/// The maximum length of a token.
const MAX_TOKEN_BYTES: usize = 1024;
/// The maximum lifetime of a token.
pub const MAX_TTL: Duration = Duration::from_secs(7 * 86_400);
/// The tolerated clock skew, in seconds.
const CLOCK_SKEW_SECONDS: i64 = 300;

/// The signed content of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Payload {
    /// A random value that makes each token unique.
    id: String,
    role: String,
    /// The issue time, as a Unix time in seconds.
    issued: i64,
    /// The expiry, as a Unix time in seconds.
    expires: i64,
    /// The fingerprint of the CA.
    ca: String,
}

/// A parsed join token. Parsing does not verify the signature; see [`CertificateAuthority::verify_token`].
#[derive(Clone)]
pub struct JoinToken {
    text: String,
    payload: Payload,
    role: PeerRole,
}

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The token's text is a credential, so print only its digest.
        f.debug_struct("Token").field("digest", &self.digest()).field("expires", &self.payload.expires).finish_non_exhaustive()
    }
}

/// The reason why a join token is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is not a join token.
    #[error("this is not a join token; give the complete output of `sheaf pki token`")]
    Malformed,
    /// The token was signed by another cluster's CA.
    #[error("the join token is for another cluster (its certificate authority is {}…, this cluster's is {}…); create one with \
         this cluster's authority", &given[..16.min(given.len())], &expected[..16.min(expected.len())])]
    OtherCluster {
        /// The CA fingerprint in the token.
        given: String,
        /// The fingerprint of this cluster's CA.
        expected: String,
    },
    /// The signature does not match the payload.
    #[error("the join token's signature is invalid; the token was damaged or forged")]
    Forged,
    /// The token has expired.
    #[error("the join token expired {ago} ago; make a new one with `sheaf pki token`")]
    Expired {
        /// The time since expiry, formatted for display.
        ago: String,
    },
    /// The token's issue time is in the future.
    #[error("the join token was issued {ahead} in the future; check the clocks of this machine and of the one that issued it")]
    IssuedInFuture {
        /// The time until the issue time, formatted for display.
        ahead: String,
    },
}

impl JoinToken {
    /// Parses a token without verifying it.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let (payload_bytes, _) = decode_parts(text).ok_or(TokenError::Malformed)?;
        let payload: Payload = serde_json::from_slice(&payload_bytes).map_err(|_| TokenError::Malformed)?;
        let role = payload.role.parse().map_err(|_| TokenError::Malformed)?;
        // The fingerprint is a SHA-256 digest in hex.
        if payload.ca.len() != 64 || !payload.ca.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(TokenError::Malformed);
        }
        Ok(Self { text: text.to_owned(), payload, role })
    }

    /// Returns the token's text, which is a credential.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Returns the role that the token grants.
    pub fn role(&self) -> PeerRole {
        self.role
    }

    /// Returns the expiry as a Unix time in seconds.
    pub fn expires_at(&self) -> i64 {
        self.payload.expires
    }

    /// Returns the fingerprint of the CA that issued the token.
    pub fn ca_fingerprint(&self) -> &str {
        &self.payload.ca
    }

    /// Returns the hex SHA-256 digest of the payload. It identifies the token but is not a credential.
    pub fn digest(&self) -> String {
        hex(&Sha256::digest(serde_json::to_vec(&self.payload).expect("strings and integers always serialize")))
    }
}

impl CertificateAuthority {
    /// Creates a join token for the given role, which must be the worker role.
    pub fn issue_token(&self, role: PeerRole, ttl: Duration) -> Result<JoinToken, PkiError> {
        if role != PeerRole::Worker {
            return Err(PkiError::InvalidRequest(format!(
                "join tokens are for workers; for a {role} run `sheaf pki issue --role {role}`"
            )));
        }
        if ttl.as_secs() == 0 || ttl > MAX_TTL {
            return Err(PkiError::InvalidRequest(format!(
                "the lifetime of a join token must be between 1 second and {} days",
                MAX_TTL.as_secs() / 86_400
            )));
        }
        self.issue_token_at(role, unix_now(), ttl)
    }

    fn issue_token_at(&self, role: PeerRole, issued_at: i64, ttl: Duration) -> Result<JoinToken, PkiError> {
        let id: [u8; 16] = random_bytes().map_err(|e| PkiError::Library(format!("generate a token id: {e}")))?;
        let expires = issued_at.saturating_add(ttl.as_secs() as i64);
        let payload = Payload { id: hex(&id), role: role.name().to_owned(), issued: issued_at, expires, ca: self.fingerprint() };
        let bytes = serde_json::to_vec(&payload).map_err(|e| PkiError::Library(e.to_string()))?;
        let signature = self.sign_bytes(&[DOMAIN_SEPARATOR, &bytes].concat())?;
        let text = format!("{PREFIX}.{}.{}", URL_SAFE_NO_PAD.encode(&bytes), URL_SAFE_NO_PAD.encode(signature));
        Ok(JoinToken { text, payload, role })
    }

    /// Verifies a token's issuer, signature and validity period. The caller must check in the Raft log whether it was
    /// already used.
    pub fn verify_token(&self, text: &str) -> Result<JoinToken, TokenError> {
        self.verify_token_at(text, unix_now())
    }

    fn verify_token_at(&self, text: &str, now: i64) -> Result<JoinToken, TokenError> {
        let token = JoinToken::parse(text)?;
        if token.payload.ca != self.fingerprint() {
            return Err(TokenError::OtherCluster { given: token.payload.ca, expected: self.fingerprint() });
        }
        let (payload_bytes, signature) = decode_parts(&token.text).ok_or(TokenError::Malformed)?;
        if !self.verify_signature(&[DOMAIN_SEPARATOR, &payload_bytes].concat(), &signature) {
            return Err(TokenError::Forged);
        }
        if now >= token.payload.expires {
            return Err(TokenError::Expired { ago: crate::tls::format_duration(now - token.payload.expires) });
        }
        if token.payload.issued > now + CLOCK_SKEW_SECONDS {
            return Err(TokenError::IssuedInFuture { ahead: crate::tls::format_duration(token.payload.issued - now) });
        }
        Ok(token)
    }

    /// Returns whether `signature` is the CA's ECDSA P-256 signature of `message`.
    fn verify_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        let provider = crypto_provider();
        let schemes = provider.signature_verification_algorithms.mapping.iter();
        let mut p256_schemes = schemes.filter(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256);
        let algorithm = p256_schemes.next().and_then(|(_, algorithms)| algorithms.first());
        algorithm.is_some_and(|a| a.verify_signature(self.public_key(), message, signature).is_ok())
    }
}

/// Decodes the payload and the signature of a token.
fn decode_parts(text: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut parts = (text.len() <= MAX_TOKEN_BYTES).then(|| text.split('.'))?;
    let (prefix, payload, signature) = (parts.next()?, parts.next()?, parts.next()?);
    if prefix != PREFIX || parts.next().is_some() {
        return None;
    }
    Some((URL_SAFE_NO_PAD.decode(payload).ok()?, URL_SAFE_NO_PAD.decode(signature).ok()?))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn authority() -> (tempfile::TempDir, CertificateAuthority) {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::init(&dir.path().join("pki"), "test", MAX_TTL).unwrap();
        (dir, authority)
    }

    #[test]
    fn expired_future_and_malformed_tokens_are_rejected() {
        let (_dir, authority) = authority();
        let now = unix_now();
        let token = authority.issue_token_at(PeerRole::Worker, now, Duration::from_secs(60)).unwrap();
        let verified = authority.verify_token(&format!(" {}\n", token.expose())).unwrap();
        assert_eq!((verified.digest(), verified.role(), verified.expires_at()), (token.digest(), PeerRole::Worker, now + 60));
        let expired_error = authority.verify_token_at(token.expose(), now + 60 + 3 * 60).unwrap_err();
        assert_eq!(expired_error.to_string(), "the join token expired 3 min ago; make a new one with `sheaf pki token`");
        let future_error = authority.verify_token_at(token.expose(), now - 7200).unwrap_err();
        assert!(matches!(&future_error, TokenError::IssuedInFuture { ahead } if ahead == "2 h"), "{future_error}");
        for bad in ["", "sheaf1", "sheaf1.a.b", "sheaf2.e30.e30", &"x".repeat(9999)] {
            assert_eq!(authority.verify_token(bad).unwrap_err(), TokenError::Malformed, "{bad}");
        }
    }

    #[test]
    fn tampered_token_and_token_of_another_cluster_are_rejected() {
        let ((_a, ours), (_b, other)) = (authority(), authority());
        let token = ours.issue_token(PeerRole::Worker, Duration::from_secs(60)).unwrap();
        assert!(matches!(other.verify_token(token.expose()), Err(TokenError::OtherCluster { .. })));
        let mut extended_payload = token.payload.clone();
        extended_payload.expires += 3600;
        let signature = token.expose().rsplit('.').next().unwrap();
        let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&extended_payload).unwrap());
        assert_eq!(ours.verify_token(&format!("{PREFIX}.{payload}.{signature}")).unwrap_err(), TokenError::Forged);
    }

    #[test]
    fn debug_output_hides_the_token_and_bad_requests_are_rejected() {
        let (_dir, authority) = authority();
        let token = authority.issue_token(PeerRole::Worker, Duration::from_secs(60)).unwrap();
        let signature = token.expose().rsplit('.').next().unwrap();
        assert!(!format!("{token:?}").contains(signature));
        assert!(
            authority
                .issue_token(PeerRole::Client, Duration::from_secs(60))
                .unwrap_err()
                .to_string()
                .contains("sheaf pki issue --role client")
        );
        assert!(authority.issue_token(PeerRole::Worker, MAX_TTL * 2).is_err());
    }
}
