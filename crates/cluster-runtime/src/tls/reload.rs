//! Certificate hot reloading: a server reads its certificate again when the files change, without a restart.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustls::ServerConfig;
use sheaf_errors::DiagnosticCode;
use tracing::{info, warn};

use super::{TlsError, TlsFiles, https_config, server_config};
use crate::role::PeerRole;

/// The modification time and size of each file, used to detect changes.
type FileStamps = Vec<Option<(SystemTime, u64)>>;

/// The files of a cluster server (mutual TLS) or of an HTTPS server.
#[derive(Debug)]
enum ServerFiles {
    Cluster(TlsFiles, PeerRole),
    Https { certificate: PathBuf, key: PathBuf },
}

impl ServerFiles {
    /// Returns all paths, starting with the certificate's.
    fn paths(&self) -> Vec<&PathBuf> {
        match self {
            ServerFiles::Cluster(files, _) => vec![&files.certificate, &files.key, &files.ca],
            ServerFiles::Https { certificate, key } => vec![certificate, key],
        }
    }

    fn config(&self) -> Result<ServerConfig, TlsError> {
        match self {
            ServerFiles::Cluster(files, role) => server_config(files, *role),
            ServerFiles::Https { certificate, key } => https_config(certificate, key),
        }
    }
}

/// A server TLS configuration that is reloaded when its files change.
#[derive(Debug)]
pub struct ServerTls {
    files: ServerFiles,
    /// The file stamps at the last check, and the last valid configuration.
    current: Mutex<(FileStamps, Arc<ServerConfig>)>,
}

impl ServerTls {
    /// Loads and validates the files. The certificate must be for `role`.
    pub fn open(files: TlsFiles, role: PeerRole) -> Result<Self, TlsError> {
        Self::from_files(ServerFiles::Cluster(files, role))
    }

    /// Loads an HTTPS configuration without client authentication. The certificate may come from any CA.
    pub fn https(certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        Self::from_files(ServerFiles::Https { certificate, key })
    }

    fn from_files(files: ServerFiles) -> Result<Self, TlsError> {
        let stamps = read_stamps(&files);
        let config = Arc::new(files.config()?);
        Ok(Self { files, current: Mutex::new((stamps, config)) })
    }

    /// Returns the configuration for the next handshake.
    ///
    /// If the files have changed and are now invalid, the last valid configuration stays in use, and one warning is
    /// logged per change.
    pub fn config(&self) -> Arc<ServerConfig> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let latest_stamps = read_stamps(&self.files);
        if current.0 != latest_stamps {
            current.0 = latest_stamps;
            match self.files.config() {
                Ok(config) => {
                    info!(certificate = %self.files.paths()[0].display(), "certificate reloaded");
                    current.1 = Arc::new(config);
                }
                Err(error) => {
                    warn!(code = %DiagnosticCode::CredentialsUnavailable, %error, "the new certificate is invalid; the previous one stays in use")
                }
            }
        }
        Arc::clone(&current.1)
    }
}

fn read_stamps(files: &ServerFiles) -> FileStamps {
    let file_stamp = |path: &PathBuf| std::fs::metadata(path).and_then(|m| Ok((m.modified()?, m.len()))).ok();
    files.paths().into_iter().map(file_stamp).collect()
}
