//! Access variables: the environment variables with the credentials and the addresses of stores and databases.

/// The variable in which `up` gives the coordinators a hash of the settings that are outside the cluster file.
pub(crate) const EXTERNAL_REVISION_VARIABLE: &str = "SHEAF_EXTERNAL_REVISION";

/// The beginnings of their names. `PG` is that of PostgreSQL's client library.
const ACCESS_PREFIXES: [&str; 12] = [
    "AWS_",
    "AZURE_",
    "CLOUDSDK_",
    "GOOGLE_",
    "PG",
    "SHEAF_CONNECTIONS",
    "SHEAF_PYTHON_",
    "SHEAF_S3",
    "SHEAF_SECRETS",
    "SHEAF_STORES",
    "SHEAF_WORKER_PYTHON",
    "SSL_CERT_",
];

/// For each cloud, the beginnings of the variables that select an identity. An old one would override or invalidate a new
/// one, as a session token does a new key, so they change together.
const IDENTITY_GROUPS: [&[&str]; 2] = [
    &["AWS_ACCESS_KEY", "AWS_SECRET_", "AWS_SESSION_", "AWS_PROFILE", "AWS_ROLE_", "AWS_WEB_IDENTITY_", "AWS_CONTAINER_"],
    &["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_", "AZURE_CLIENT_SECRET", "AZURE_FEDERATED_"],
];

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

pub(crate) fn is_access_variable(name: &str) -> bool {
    has_prefix(name, &ACCESS_PREFIXES)
}

/// Returns whether two variables are parts or alternatives of one identity.
pub(crate) fn select_same_identity(first: &str, second: &str) -> bool {
    IDENTITY_GROUPS.iter().any(|group| has_prefix(first, group) && has_prefix(second, group))
}
