//! Provider errors, classified by what the caller can do about them.

use std::path::Path;

use sheaf_cluster_runtime::pki::PkiError;

/// An error of a cluster file or a provider.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProviderError {
    /// The operator must fix the cluster file, the credentials or the permissions.
    #[error("{0}")]
    Invalid(String),
    /// The provider has no machine to give, or a quota is exhausted.
    #[error("no capacity: {0}")]
    NoCapacity(String),
    /// The request may succeed later. It may also have taken effect already.
    #[error("{0}")]
    Transient(String),
    /// The request may succeed later, and has had no effect.
    #[error("{0}")]
    Unavailable(String),
}

impl ProviderError {
    /// Marks the error of a request that is known to have had no effect.
    pub(crate) fn without_effect(self) -> Self {
        match self {
            Self::Transient(message) => Self::Unavailable(message),
            other => other,
        }
    }
}

impl From<PkiError> for ProviderError {
    fn from(error: PkiError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<serde_json::Error> for ProviderError {
    fn from(error: serde_json::Error) -> Self {
        Self::Invalid(format!("invalid JSON: {error}"))
    }
}

/// Returns a function that describes the failure of `action`, such as `read`, on a file.
pub(crate) fn file_error(action: &str, path: &Path) -> impl Fn(std::io::Error) -> ProviderError + use<> {
    let subject = format!("failed to {action} {}", path.display());
    move |error| ProviderError::Invalid(format!("{subject}: {error}"))
}

/// Returns `Invalid` with the message unless the condition holds.
pub(crate) fn ensure(condition: bool, message: impl Into<String>) -> Result<(), ProviderError> {
    if condition { Ok(()) } else { Err(ProviderError::Invalid(message.into())) }
}

/// Returns the value of a key that is optional in general, but not for the caller.
pub(crate) fn require<'a, T>(value: &'a Option<T>, key: &str, meaning: &str) -> Result<&'a T, ProviderError> {
    value.as_ref().ok_or_else(|| ProviderError::Invalid(format!("the cluster file lacks `{key}`; set it to {meaning}")))
}
