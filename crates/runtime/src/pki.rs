//! The cluster's own authority: a folder with a key and a certificate, made by `sheaf pki init`. Whoever
//! holds the key can let anyone in, so it stays on the machine of whoever runs the cluster, and on
//! coordinators that enrol workers.
//!
//! | file | what it does |
//! |---|---|
//! | `pki/authority.rs` | makes an authority, issues certificates, signs requests |
//! | `pki/token.rs` | one-time join tokens: signed by the authority, verified without a network |
//! | `pki/store.rs` | writes keys so that nobody else reads them, and nothing is half written |

pub(crate) mod authority;
pub(crate) mod store;
mod token;

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::tls::TlsError;

pub use authority::{Authority, CA_CERTIFICATE, CA_KEY, Issued, NodeRequest, Order};
pub use store::{write_new, write_over};
pub use token::{MAX_TTL, Token, TokenError};

/// An error from an operation on the certificate authority or its files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// The file already exists.
    #[error("{} already exists; a certificate authority is never overwritten, because that would invalidate every certificate it issued; use it, or choose another directory", path.display())]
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
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The requested certificate or token is invalid.
    #[error("{0}")]
    Order(String),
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
pub struct Enrolling {
    /// The directory of the CA, including its key.
    pub dir: PathBuf,
    /// The lifetime of a node's certificate. It is renewed after two thirds of its lifetime or after a day, whichever
    /// comes first.
    pub life: Duration,
}

impl Enrolling {
    /// Uses the CA in `dir` with a certificate lifetime of two weeks. A coordinator can be down for about that long
    /// before the certificates of its workers expire.
    pub fn at(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), life: Duration::from_secs(14 * 86_400) }
    }
}

/// Returns the current Unix time in seconds.
pub(crate) fn unix_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs() as i64)
}
