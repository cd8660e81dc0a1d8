//! Context file (`contexts.json`): named cluster addresses and credentials, similar to a kubeconfig.
//!
//! The file contains secrets. It is written with mode 600 and rejected if other users can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sheaf_errors::{ExitReason, record_format};

use crate::error::CommandError;

/// Name of the context that a loopback coordinator saves.
pub const LOCAL_CONTEXT: &str = "local";

/// Maximum length of a context name in bytes.
const MAX_NAME_BYTES: usize = 63;

/// The contents of a user's context file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextFile {
    /// Format version; currently 1.
    pub version: u32,
    /// Name of the context that commands use by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, ClusterContext>,
}

/// The address and credentials of one cluster. `Serialize` includes the secret and the token; `Debug` hides them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterContext {
    /// Coordinator address as `HOST:PORT`, or a comma-separated list of such addresses.
    pub address: String,
    /// Shared secret of a loopback cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// TLS certificate files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ContextTlsFiles>,
    /// A user's API token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<ContextApiToken>,
    /// Default namespace for jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The locations that the coordinator allows. Workers on the same machine use them unless they have their own
    /// `--allow`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
}

impl std::fmt::Debug for ClusterContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context")
            .field("address", &self.address)
            .field("secret", &self.secret.as_ref().map(|_| "…"))
            .field("tls", &self.tls)
            .field("api_token", &self.api_token.as_ref().map(|_| "…"))
            .field("namespace", &self.namespace)
            .field("allow", &self.allow)
            .finish()
    }
}

/// A context's API token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextApiToken {
    /// The token.
    pub token: String,
    /// Certificate of the cluster's certificate authority, unless the cluster is on loopback without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
}

/// Paths of a context's TLS files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextTlsFiles {
    /// Certificate of the cluster's certificate authority.
    pub ca: PathBuf,
    /// Client certificate.
    pub certificate: PathBuf,
    /// Private key of the client certificate.
    pub key: PathBuf,
}

/// Returns the user's configuration directory: `SHEAF_CONFIG_DIR`, else `$XDG_CONFIG_HOME/sheaf`, else
/// `~/.config/sheaf`.
pub fn config_directory(env: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let env_path = |name: &str| env(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    env_path("SHEAF_CONFIG_DIR")
        .or_else(|| env_path("XDG_CONFIG_HOME").map(|dir| dir.join("sheaf")))
        .or_else(|| env_path("HOME").map(|dir| dir.join(".config/sheaf")))
}

/// Returns the path of the context file.
pub fn path(env: &dyn Fn(&str) -> Option<String>) -> Result<PathBuf, CommandError> {
    let directory = config_directory(env)
        .ok_or_else(|| CommandError::usage("cannot locate the context file: set SHEAF_CONFIG_DIR or HOME"))?;
    Ok(directory.join("contexts.json"))
}

/// Reads the context file, after checking its permissions and owner. A missing file counts as empty.
pub fn read(file: &Path) -> Result<ContextFile, CommandError> {
    let name = file.display();
    let metadata = match std::fs::metadata(file) {
        Ok(metadata) => metadata,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(ContextFile { version: 1, ..ContextFile::default() }),
        Err(e) => return Err(CommandError::new(ExitReason::Denied, format!("failed to read the context file {name}: {e}"))),
    };
    let mode = metadata.mode() & 0o777;
    // Reject any permission for the group or for other users.
    if mode & 0o077 != 0 {
        let message = format!(
            "the context file {name} can be read by others (mode {mode:03o}), but it contains secrets; run `chmod 600 {name}`"
        );
        return Err(CommandError::new(ExitReason::Denied, message));
    }
    let user_id = rustix::process::geteuid().as_raw();
    // The root user may read another user's file.
    if metadata.uid() != user_id && user_id != 0 {
        let message =
            format!("the context file {name} belongs to user {}, not to you ({user_id}); set SHEAF_CONFIG_DIR", metadata.uid());
        return Err(CommandError::new(ExitReason::Denied, message));
    }
    let text = std::fs::read_to_string(file)
        .map_err(|e| CommandError::new(ExitReason::Denied, format!("failed to read the context file {name}: {e}")))?;
    // Read the version first, so that a newer file with unknown keys is not reported as one to remove.
    if let Some(version) = serde_json::from_str::<serde_json::Value>(&text).ok().and_then(|file| file["version"].as_u64()) {
        record_format::check_supported(&format!("the context file {name}"), version, 1)
            .map_err(|error| CommandError::usage(error.message))?;
    }
    let contexts: ContextFile = serde_json::from_str(&text)
        .map_err(|e| CommandError::usage(format!("the context file {name} is malformed: {e}; fix or remove it")))?;
    match contexts.version {
        1 => Ok(contexts),
        other => Err(CommandError::usage(format!("the context file {name} has version {other}; this program reads version 1"))),
    }
}

/// Writes the context file atomically, readable only by its owner.
pub fn write(file: &Path, contexts: &ContextFile) -> Result<(), CommandError> {
    let failed =
        |e: String| CommandError::new(ExitReason::Failed, format!("failed to write the context file {}: {e}", file.display()));
    let text = serde_json::to_string_pretty(contexts).map_err(|e| failed(e.to_string()))?;
    let directory = file.parent().unwrap_or_else(|| Path::new("."));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|e| failed(e.to_string()))?;
    write_private(file, text.as_bytes()).map_err(|e| failed(e.to_string()))
}

/// Atomically writes a file that only its owner can read.
pub fn write_private(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    use std::io::Write as _;
    let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    crate::atomic_file::check_replaceable(file)?;
    // `tempfile` creates files with mode 600.
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    temporary.write_all(bytes)?;
    temporary.as_file().sync_all()?;
    temporary.persist(file).map(drop).map_err(|e| e.error)
}

/// Reads a secret from a file that only its owner can read.
pub fn read_secret(file: &Path) -> Result<String, CommandError> {
    let name = file.display();
    let metadata =
        std::fs::metadata(file).map_err(|e| CommandError::usage(format!("failed to read the secret file {name}: {e}")))?;
    let mode = metadata.mode() & 0o777;
    // Reject any permission for the group or for other users.
    if mode & 0o077 != 0 {
        let message = format!("the secret file {name} can be read by others (mode {mode:03o}); run `chmod 600 {name}`");
        return Err(CommandError::new(ExitReason::Denied, message));
    }
    let text =
        std::fs::read_to_string(file).map_err(|e| CommandError::usage(format!("failed to read the secret file {name}: {e}")))?;
    match text.trim() {
        "" => Err(CommandError::usage(format!("the secret file {name} is empty"))),
        secret => Ok(secret.to_owned()),
    }
}

impl ContextFile {
    /// Returns the context with the given name.
    pub fn get_by_name(&self, name: &str) -> Result<&ClusterContext, CommandError> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let hint = if names.is_empty() {
                "no contexts are saved".to_owned()
            } else {
                format!("available contexts: {}", names.join(", "))
            };
            CommandError::new(ExitReason::NotFound, format!("context `{name}` not found; {hint}"))
        })
    }

    /// Returns a context with the given comma-separated addresses or, failing that, with some of them. Among equal
    /// matches, the current context is preferred.
    pub fn find_by_address(&self, addresses: &str) -> Option<&ClusterContext> {
        let current = self.current.as_ref().and_then(|name| self.contexts.get(name));
        let wanted = normalize_addresses(addresses);
        let contexts = || current.into_iter().chain(self.contexts.values());
        let exact_match = contexts().find(|context| normalize_addresses(&context.address) == wanted);
        exact_match.or_else(|| contexts().find(|context| !normalize_addresses(&context.address).is_disjoint(&wanted)))
    }

    /// Adds or replaces a context. It becomes the current context if there is none.
    pub fn put(&mut self, name: &str, context: ClusterContext) -> Result<(), CommandError> {
        let is_valid_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(is_valid_char) {
            let message =
                format!("invalid context name `{name}`: use at most {MAX_NAME_BYTES} letters, digits, `-`, `_` and `.`");
            return Err(CommandError::usage(message));
        }
        self.contexts.insert(name.to_owned(), context);
        self.current.get_or_insert_with(|| name.to_owned());
        Ok(())
    }

    /// Removes a context. If it was the current one, there is no current context afterwards.
    pub fn remove(&mut self, name: &str) -> Result<(), CommandError> {
        self.get_by_name(name)?;
        self.contexts.remove(name);
        self.current.take_if(|current| current == name);
        Ok(())
    }
}

/// Splits a list of addresses, and replaces `localhost` with 127.0.0.1, which is the form that coordinators save.
fn normalize_addresses(list: &str) -> BTreeSet<String> {
    let normalize = |address: &str| match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    };
    list.split(',').map(str::trim).filter(|address| !address.is_empty()).map(normalize).collect()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn context(address: &str) -> ClusterContext {
        ClusterContext { address: address.into(), secret: Some("canary".into()), ..ClusterContext::default() }
    }

    #[test]
    fn context_file_round_trips_and_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("deep/contexts.json");
        assert_eq!(read(&file).unwrap().contexts.len(), 0);
        let mut contexts = read(&file).unwrap();
        contexts.put("prod", context("h:1")).unwrap();
        contexts.put("other", context("h:2")).unwrap();
        write(&file, &contexts).unwrap();
        assert_eq!(read(&file).unwrap(), contexts);
        assert_eq!(contexts.current.as_deref(), Some("prod"));
        assert_eq!(std::fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
        assert!(!format!("{contexts:?}").contains("canary"));

        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        let error = read(&file).unwrap_err();
        assert!(error.exit == ExitReason::Denied && error.message.contains("chmod 600"), "{}", error.message);
    }

    #[test]
    fn names_are_validated_and_removal_clears_the_current_context() {
        let mut contexts = ContextFile { version: 1, ..ContextFile::default() };
        assert_eq!(contexts.put("a b", context("h:1")).unwrap_err().exit, ExitReason::Usage);
        contexts.put("a", context("h:1")).unwrap();
        assert_eq!(contexts.find_by_address("h:1").map(|c| c.address.as_str()), Some("h:1"));
        contexts.put("here", context("127.0.0.1:7433")).unwrap();
        assert!(contexts.find_by_address("localhost:7433").is_some() && contexts.find_by_address("localhost:1").is_none());
        assert_eq!(contexts.get_by_name("b").unwrap_err().exit, ExitReason::NotFound);
        contexts.remove("a").unwrap();
        assert_eq!(contexts.current, None);
    }

    #[test]
    fn a_context_with_the_same_addresses_is_preferred_to_one_that_overlaps() {
        let mut contexts = ContextFile { version: 1, ..ContextFile::default() };
        contexts.put("member", context("h:1")).unwrap();
        contexts.put("group", context("h:1,h:2,h:3")).unwrap();
        let find = |addresses: &str| contexts.find_by_address(addresses).map(|context| context.address.as_str());
        assert_eq!(find("h:3, h:2,h:1"), Some("h:1,h:2,h:3"));
        assert_eq!(find("h:2"), Some("h:1,h:2,h:3"));
        assert_eq!(find("h:1"), Some("h:1"));
        assert_eq!(find("h:4,"), None);
    }

    #[test]
    fn config_directory_follows_the_environment() {
        let directory_for = |pairs: &[(&str, &str)]| {
            let pairs: Vec<(String, String)> = pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
            config_directory(&move |name| pairs.iter().find(|(n, _)| n == name).map(|(_, v)| v.clone()))
        };
        assert_eq!(directory_for(&[("SHEAF_CONFIG_DIR", "/c"), ("HOME", "/h")]), Some("/c".into()));
        assert_eq!(directory_for(&[("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")]), Some("/x/sheaf".into()));
        assert_eq!(directory_for(&[("SHEAF_CONFIG_DIR", ""), ("HOME", "/h")]), Some("/h/.config/sheaf".into()));
        assert_eq!(directory_for(&[]), None);
    }
}
