//! Loading and validation of certificate and key files.
//!
//! The key's permissions and the certificate's role, issuer and validity period are checked at startup rather than at
//! the first connection.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};

use super::{CertificateInfo, TlsError, crypto_provider};
use crate::role::PeerRole;

/// The maximum size of a certificate or key file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The paths of the TLS files. The certificate and the key may share a file, so that a renewal can replace both
/// atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates.
    pub ca: PathBuf,
    /// This node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// This node's private key.
    pub key: PathBuf,
}

/// The validated content of the TLS files.
pub struct TlsMaterial {
    /// The trust anchors for verifying peers.
    pub(super) roots: Arc<RootCertStore>,
    /// The CA certificates.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    /// This node's certificate and its intermediates.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// This node's private key.
    pub(super) key: PrivateKeyDer<'static>,
    /// The parsed fields of this node's certificate.
    pub leaf: CertificateInfo,
}

impl TlsFiles {
    /// Loads and validates the files, and checks that the certificate is for `role`.
    pub fn load_for_role(&self, role: PeerRole) -> Result<TlsMaterial, TlsError> {
        let material = self.load()?;
        if material.leaf.role == Some(role) {
            return Ok(material);
        }
        let found = material.leaf.role.map_or_else(|| "none".to_owned(), |role| role.to_string());
        Err(TlsError::WrongRole { path: self.certificate.clone(), name: material.leaf.name, found, expected: role })
    }

    /// Loads and validates the files.
    pub fn load(&self) -> Result<TlsMaterial, TlsError> {
        self.load_at(UnixTime::now())
    }

    /// Loads the files, and validates them as of the time `now`.
    pub(crate) fn load_at(&self, now: UnixTime) -> Result<TlsMaterial, TlsError> {
        let authorities = read_pem_certificates("CA certificate", &self.ca)?;
        let chain = read_pem_certificates("certificate", &self.certificate)?;
        let key = read_private_key(&self.key)?;
        let content_error = |reason| TlsError::Content { subject: "certificate", path: self.certificate.clone(), reason };
        let leaf = CertificateInfo::parse(&chain[0]).map_err(content_error)?;
        let roots = Arc::new(build_root_store(&self.ca, &authorities)?);
        self.verify(&chain, &roots, &leaf, now)?;
        match CertifiedKey::from_der(chain.clone(), key.clone_key(), &crypto_provider()) {
            Ok(_) => Ok(TlsMaterial { roots, authorities, chain, key, leaf }),
            Err(Error::InconsistentKeys(_)) => {
                Err(TlsError::KeyMismatch { certificate: self.certificate.clone(), key: self.key.clone() })
            }
            Err(error) => Err(TlsError::Content { subject: "private key", path: self.key.clone(), reason: error.to_string() }),
        }
    }

    /// Checks that the certificate is valid at `now` and chains to one of `roots`.
    fn verify(
        &self,
        chain: &[CertificateDer<'static>],
        roots: &Arc<RootCertStore>,
        leaf: &CertificateInfo,
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let now_seconds = now.as_secs() as i64;
        let (path, name) = (self.certificate.clone(), leaf.name.clone());
        if now_seconds > leaf.not_after {
            return Err(TlsError::Expired { path, name, ago: format_duration(now_seconds - leaf.not_after) });
        }
        if now_seconds < leaf.not_before {
            return Err(TlsError::NotYetValid { path, name, until: format_duration(leaf.not_before - now_seconds) });
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), crypto_provider())
            .build()
            .map_err(|e| TlsError::Library(e.to_string()))?;
        verifier.verify_client_cert(&chain[0], &chain[1..], now).map(|_| ()).map_err(|error| TlsError::WrongAuthority {
            certificate: path,
            ca: self.ca.clone(),
            reason: match error {
                Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                    "another authority signed it".to_owned()
                }
                Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
                    "the authority's own certificate has expired".to_owned()
                }
                other => other.to_string(),
            },
        })
    }
}

/// Formats a duration for display, in the largest unit of which it has at least two.
pub(crate) fn format_duration(seconds: i64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn build_root_store(path: &Path, authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(|e| TlsError::Content {
            subject: "CA certificate",
            path: path.to_owned(),
            reason: e.to_string(),
        })?;
    }
    Ok(roots)
}

/// Reads all certificates in a PEM file without verifying them. Fails if there are none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    read_pem_certificates("certificate", path)
}

/// Reads all certificates in a PEM file. Fails if there are none. `file_kind` describes the file in errors.
pub(crate) fn read_pem_certificates(file_kind: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read_limited(file_kind, path)?;
    let content_error = |reason: String| TlsError::Content { subject: file_kind, path: path.to_owned(), reason };
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = certificates.map_err(|e| content_error(e.to_string()))?;
    if certificates.is_empty() {
        return Err(content_error("no section named CERTIFICATE".to_owned()));
    }
    Ok(certificates)
}

/// Reads a private key. Fails if other users can access the file.
pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let file_kind = "private key";
    let metadata = std::fs::metadata(path).map_err(|e| read_error(file_kind, path, &e))?;
    let mode = metadata.mode() & 0o777;
    // A key that is owned by root may be group-readable, which is the usual way to give it to a service.
    let forbidden_bits = if metadata.uid() == 0 { 0o037 } else { 0o077 };
    if mode & forbidden_bits != 0 {
        return Err(TlsError::InsecurePermissions { path: path.to_owned(), mode });
    }
    let bytes = read_limited(file_kind, path)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|e| TlsError::Content {
        subject: file_kind,
        path: path.to_owned(),
        reason: match e {
            rustls::pki_types::pem::Error::NoItemsFound => "no section named PRIVATE KEY".to_owned(),
            other => other.to_string(),
        },
    })
}

/// Reads a file of at most [`MAX_FILE_BYTES`].
fn read_limited(file_kind: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let file = std::fs::File::open(path).map_err(|e| read_error(file_kind, path, &e))?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|e| read_error(file_kind, path, &e))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(TlsError::Content {
            subject: file_kind,
            path: path.to_owned(),
            reason: "the file is larger than 1 MiB".to_owned(),
        });
    }
    Ok(bytes)
}

fn read_error(file_kind: &'static str, path: &Path, error: &std::io::Error) -> TlsError {
    TlsError::Read { subject: file_kind, path: path.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::pki::{CertificateAuthority, CertificateSpec};
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::Duration;

    const DAY: Duration = Duration::from_secs(86_400);

    /// Creates a new CA and the TLS files of a worker.
    fn create_files(dir: &Path) -> (CertificateAuthority, TlsFiles) {
        let authority = CertificateAuthority::init(&dir.join("pki"), "test", DAY * 3).unwrap();
        let spec = CertificateSpec { role: PeerRole::Worker, name: "w1".to_owned(), hosts: Vec::new(), lifetime: DAY };
        let issued = authority.issue(&spec).unwrap();
        let files = TlsFiles { ca: dir.join("pki/ca.pem"), certificate: dir.join("w1.pem"), key: dir.join("w1.key") };
        std::fs::write(&files.certificate, issued.certificate).unwrap();
        crate::pki::write_new(&files.key, 0o600, &issued.key).unwrap();
        (authority, files)
    }

    fn error_text(result: Result<TlsMaterial, TlsError>) -> String {
        result.map(|_| ()).unwrap_err().to_string()
    }

    #[test]
    fn valid_files_load_and_the_role_is_checked() {
        let dir = tempfile::tempdir().unwrap();
        let (_, files) = create_files(dir.path());
        let leaf = files.load_for_role(PeerRole::Worker).unwrap().leaf;
        assert_eq!((leaf.name.as_str(), leaf.role), ("w1", Some(PeerRole::Worker)));
        let text = error_text(files.load_for_role(PeerRole::Coordinator));
        assert!(
            text.contains("`w1` is for the role worker, not coordinator; issue one with `sheaf pki issue --role coord"),
            "{text}"
        );
    }

    #[test]
    fn validity_period_is_checked() {
        let dir = tempfile::tempdir().unwrap();
        let (_, files) = create_files(dir.path());
        let load_at = |seconds| files.load_at(UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        let now = UnixTime::now().as_secs();
        let text = error_text(load_at(now + 2 * 86_400));
        assert!(text.contains("of `w1` expired 24 h ago; issue a new one with `sheaf pki issue`, or correct"), "{text}");
        let text = error_text(load_at(now - 3600));
        assert!(text.contains("is not valid for another 55 min; correct this machine's clock"), "{text}");
    }

    #[test]
    fn world_readable_key_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (_, files) = create_files(dir.path());
        std::fs::set_permissions(&files.key, std::fs::Permissions::from_mode(0o644)).unwrap();
        let text = error_text(files.load());
        assert!(text.contains("can be read by others (mode 644); run `chmod 600 "), "{text}");
    }

    #[test]
    fn errors_identify_the_mismatched_file() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ((_, ours), (_, theirs)) = (create_files(dir.path()), create_files(other.path()));
        let text = error_text(TlsFiles { ca: theirs.ca.clone(), ..ours.clone() }.load());
        assert!(text.contains("was not issued by the authority in") && text.contains("another authority signed it"), "{text}");
        let text = error_text(TlsFiles { key: theirs.key, ..ours.clone() }.load());
        assert!(text.contains("does not belong to the certificate"), "{text}");
        let text = error_text(TlsFiles { certificate: ours.key.clone(), ..ours.clone() }.load());
        assert!(text.contains("does not contain a valid certificate in PEM format: no section named CERTIFICATE"), "{text}");
        std::fs::write(&ours.key, "nothing").unwrap();
        assert!(error_text(ours.load()).contains("valid private key in PEM format: no section named PRIVATE KEY"));
        std::fs::remove_file(&ours.ca).unwrap();
        assert!(error_text(ours.load()).starts_with("read the CA certificate "));
    }

    #[test]
    fn an_authority_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let (authority, _) = create_files(dir.path());
        let message = CertificateAuthority::init(&dir.path().join("pki"), "test", DAY).unwrap_err().to_string();
        assert!(message.contains("ca.key already exists; a certificate authority is never overwritten"), "{message}");
        assert_eq!(CertificateAuthority::open(&dir.path().join("pki")).unwrap().fingerprint(), authority.fingerprint());
        let mode = std::fs::metadata(dir.path().join("pki/ca.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
