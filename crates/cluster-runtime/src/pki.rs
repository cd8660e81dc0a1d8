//! Public key infrastructure: the cluster's certificate authority (CA), node enrollment and certificate renewal.
//!
//! The CA is a directory with a key and a certificate, created by `sheaf pki init`. Its key can admit any node to the
//! cluster, so it belongs only on the administrator's machine and on coordinators that enroll workers.
//!
//! | file | content |
//! |---|---|
//! | `pki/authority.rs` | creates the CA, issues certificates and signs requests, using `rcgen` |
//! | `pki/token.rs` | one-time join tokens, signed by the CA and verified offline |
//! | `pki/renewal.rs` | renews a coordinator's own certificate |
//! | `pki/store.rs` | writes key and certificate files with restricted permissions |

pub(crate) mod authority;
mod renewal;
pub(crate) mod store;
mod token;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::tls::TlsError;

pub use authority::{CA_CERTIFICATE, CA_KEY, CertificateAuthority, CertificateSpec, IssuedCertificate, NodeSigningRequest};
pub use renewal::CertificateRenewer;
pub use store::{write_atomically, write_new};
pub use token::{JOIN_TOKEN_VARIABLE, JoinToken, MAX_TTL, TokenError};

/// An error from an operation on the certificate authority or its files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The file already exists.
    #[error("{} already exists; a certificate authority is never overwritten, because that would invalidate every certificate \
         it issued; use it, or choose another directory", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// A file cannot be written.
    #[error("write {}: {reason}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A certificate or key file cannot be read or is invalid.
    #[error(transparent)]
    Files(#[from] TlsError),
    /// The directory does not hold a usable CA as created by `sheaf pki init`.
    #[error("{} is not a valid Sheaf certificate authority: {reason}", path.display())]
    InvalidAuthority {
        /// The directory.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The requested certificate or token is invalid.
    #[error("{0}")]
    InvalidRequest(String),
    /// `rcgen` or the random number source failed on input that passed validation.
    #[error("create a certificate: {0}")]
    Library(String),
}

impl From<rcgen::Error> for PkiError {
    fn from(error: rcgen::Error) -> Self {
        Self::Library(error.to_string())
    }
}

/// The settings with which a coordinator enrolls nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrollmentOptions {
    /// The directory of the CA, including its key.
    pub dir: PathBuf,
    /// The lifetime of a node's certificate. It is renewed after two thirds of its lifetime or after a day, whichever
    /// comes first.
    pub lifetime: Duration,
}

impl EnrollmentOptions {
    /// Uses the CA in `dir` with a certificate lifetime of two weeks. A coordinator can be down for about that long
    /// before the certificates of its workers expire.
    pub fn in_directory(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), lifetime: Duration::from_secs(14 * 86_400) }
    }
}

/// Returns the current Unix time in seconds.
pub(crate) fn unix_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64)
}
