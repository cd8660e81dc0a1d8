//! The listening side's certificate, read again when its files change: a new one needs no restart.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustls::ServerConfig;
use tracing::{info, warn};

use super::{TlsError, TlsFiles, https_config, server_config};
use crate::role::Role;

/// What tells one state of the files from another.
type Stamp = Vec<Option<(SystemTime, u64)>>;

/// Whom a listener speaks to.
#[derive(Debug)]
enum Files {
    Cluster(TlsFiles, Role),
    Https { certificate: PathBuf, key: PathBuf },
}

impl Files {
    /// The certificate first.
    fn paths(&self) -> Vec<&PathBuf> {
        match self {
            Files::Cluster(files, _) => vec![&files.certificate, &files.key, &files.ca],
            Files::Https { certificate, key } => vec![certificate, key],
        }
    }

    fn config(&self) -> Result<ServerConfig, TlsError> {
        match self {
            Files::Cluster(files, role) => server_config(files, *role),
            Files::Https { certificate, key } => https_config(certificate, key),
        }
    }
}

/// Configuration for handshakes, up to date with its files.
#[derive(Debug)]
pub struct ServerTls {
    files: Files,
    current: Mutex<(Stamp, Arc<ServerConfig>)>,
}

impl ServerTls {
    /// Reads and checks the files; the certificate must be for the role.
    pub fn open(files: TlsFiles, role: Role) -> Result<Self, TlsError> {
        Self::of(Files::Cluster(files, role))
    }

    /// For callers of HTTPS, who show no certificate; ours may be of any authority.
    pub fn https(certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        Self::of(Files::Https { certificate, key })
    }

    fn of(files: Files) -> Result<Self, TlsError> {
        let stamp = stamp(&files);
        let config = Arc::new(files.config()?);
        Ok(Self { files, current: Mutex::new((stamp, config)) })
    }

    /// The configuration for the next handshake. Files that changed and are wrong now change nothing: the
    /// last good certificate goes on to be used, with a warning once for each change.
    pub fn config(&self) -> Arc<ServerConfig> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let now = stamp(&self.files);
        if current.0 != now {
            current.0 = now;
            match self.files.config() {
                Ok(config) => {
                    info!(certificate = %self.files.paths()[0].display(), "certificate read again");
                    current.1 = Arc::new(config);
                }
                Err(error) => warn!(%error, "the new certificate is not used"),
            }
        }
        Arc::clone(&current.1)
    }
}

fn stamp(files: &Files) -> Stamp {
    let of = |path: &PathBuf| std::fs::metadata(path).and_then(|m| Ok((m.modified()?, m.len()))).ok();
    files.paths().into_iter().map(of).collect()
}
