//! Certificate renewal for a coordinator that holds the key of the certificate authority (CA).
//!
//! The new certificate has the same name, hosts, lifetime and key as the old one. Keeping the key means that only one file
//! is replaced, so no reader and no crash can see a certificate with the wrong key.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::pki_types::UnixTime;
use sheaf_errors::DiagnosticCode;
use tracing::{info, warn};

use super::authority::BACKDATE_SECONDS;
use super::{CA_CERTIFICATE, CertificateAuthority, CertificateSpec, PkiError, unix_now, write_atomically};
use crate::role::PeerRole;
use crate::tls::{CertificateInfo, TlsError, TlsFiles, read_certificates, read_private_key};

/// The longest time between two checks, because an operator may replace the files.
const MAX_CHECK_SECONDS: i64 = 60;
/// The time between attempts after a failure, unless the certificate expires sooner.
const RETRY_SECONDS: i64 = 3600;

/// Replaces a coordinator's certificate file after two thirds of the certificate's lifetime.
#[derive(Debug)]
pub struct CertificateRenewer {
    authority: CertificateAuthority,
    /// The CA's own certificate, whereas `files.ca` may list further authorities.
    authority_file: PathBuf,
    files: TlsFiles,
    /// The time until the next check.
    pause: Duration,
}

impl CertificateRenewer {
    /// Opens the CA in `dir`, and renews the certificate if that is due, even if it has expired.
    pub fn open(dir: &Path, files: TlsFiles) -> Result<Self, PkiError> {
        let authority = CertificateAuthority::open(dir)?;
        let mut renewer = Self { authority, authority_file: dir.join(CA_CERTIFICATE), files, pause: Duration::ZERO };
        renewer.check(unix_now());
        Ok(renewer)
    }

    /// Keeps the certificate valid until the future is dropped.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.pause).await;
            self.check(unix_now());
        }
    }

    /// Renews the certificate if that is due at the Unix time `now`, and schedules the next check.
    fn check(&mut self, now: i64) {
        let seconds = match self.read_certificate() {
            // The server reports an invalid file when it loads it.
            Err(_) => MAX_CHECK_SECONDS,
            Ok(leaf) if now < find_renewal_time(&leaf) => (find_renewal_time(&leaf) - now).min(MAX_CHECK_SECONDS),
            Ok(leaf) => match self.renew(&leaf, now) {
                Ok(()) => {
                    info!(name = leaf.name, certificate = %self.files.certificate.display(), "certificate renewed");
                    0
                }
                Err(error) => {
                    let remaining_s = leaf.not_after - now;
                    warn!(code = %DiagnosticCode::CredentialsUnavailable, %error, remaining_s, "the certificate could not be renewed; replace it with `sheaf pki issue`");
                    if remaining_s < 0 { MAX_CHECK_SECONDS } else { (remaining_s / 10).min(RETRY_SECONDS) }
                }
            },
        };
        // Wait at least a second, so that a wrong clock cannot cause a busy loop.
        self.pause = Duration::from_secs(seconds.max(1) as u64);
    }

    fn read_certificate(&self) -> Result<CertificateInfo, TlsError> {
        let path = &self.files.certificate;
        let content_error = |reason| TlsError::Content { subject: "certificate", path: path.clone(), reason };
        CertificateInfo::parse(&read_certificates(path)?[0]).map_err(content_error)
    }

    fn renew(&self, leaf: &CertificateInfo, now: i64) -> Result<(), PkiError> {
        // Only replace a coordinator certificate that this CA issued for this key.
        let last_valid = UnixTime::since_unix_epoch(Duration::from_secs(now.min(leaf.not_after).max(0) as u64));
        TlsFiles { ca: self.authority_file.clone(), ..self.files.clone() }.load_at(last_valid)?;
        if leaf.role != Some(PeerRole::Coordinator) {
            return Err(PkiError::InvalidRequest(format!("the certificate of `{}` is not for the role coordinator", leaf.name)));
        }
        if leaf.not_after >= self.authority.certificate_info().not_after {
            let reason = "it expires together with the certificate authority; create a new one with `sheaf pki init`";
            return Err(PkiError::InvalidRequest(reason.to_owned()));
        }
        let lifetime = Duration::from_secs(measure_lifetime(leaf) as u64);
        let spec = CertificateSpec { role: PeerRole::Coordinator, name: leaf.name.clone(), hosts: leaf.hosts.clone(), lifetime };
        let issued = self.authority.issue_for_key(&spec, &read_private_key(&self.files.key)?, now)?;
        match self.files.certificate == self.files.key {
            true => write_atomically(&self.files.certificate, 0o600, &(issued.certificate + &issued.key)),
            false => write_atomically(&self.files.certificate, 0o644, &issued.certificate),
        }
    }
}

/// Returns the lifetime with which a certificate was issued, in seconds.
fn measure_lifetime(leaf: &CertificateInfo) -> i64 {
    (leaf.not_after - leaf.not_before - BACKDATE_SECONDS).max(1)
}

fn find_renewal_time(leaf: &CertificateInfo) -> i64 {
    leaf.not_after - measure_lifetime(leaf) / 3
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    /// Creates a CA in `dir`, and a coordinator certificate that is valid for three days.
    fn create_files(dir: &Path) -> TlsFiles {
        let days = |count: i64| Duration::from_secs((count * DAY) as u64);
        let authority = CertificateAuthority::init(dir, "test", days(30)).unwrap();
        let hosts = vec!["c1.example.net".to_owned(), "127.0.0.1".to_owned()];
        let spec = CertificateSpec { role: PeerRole::Coordinator, name: "c1".to_owned(), hosts, lifetime: days(3) };
        let issued = authority.issue(&spec).unwrap();
        let files = TlsFiles { ca: dir.join(CA_CERTIFICATE), certificate: dir.join("c1.pem"), key: dir.join("c1.key") };
        write_atomically(&files.certificate, 0o644, &issued.certificate).unwrap();
        write_atomically(&files.key, 0o600, &issued.key).unwrap();
        files
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime_and_after_its_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let files = create_files(dir.path());
        let mut renewer = CertificateRenewer::open(dir.path(), files.clone()).unwrap();
        let first = renewer.read_certificate().unwrap();
        renewer.check(first.not_after - DAY - 1);
        assert_eq!(renewer.read_certificate().unwrap(), first);
        for now in [first.not_after - DAY, first.not_after + 10 * DAY] {
            renewer.check(now);
            let leaf = files.load_at(UnixTime::since_unix_epoch(Duration::from_secs(now as u64))).unwrap().leaf;
            assert_eq!((&leaf.name, leaf.role, &leaf.hosts), (&first.name, first.role, &first.hosts));
            assert_eq!(leaf.not_after, now + 3 * DAY);
        }
    }

    #[test]
    fn a_certificate_of_another_authority_is_left_alone() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_files(own.path());
        let mut renewer = CertificateRenewer::open(own.path(), create_files(other.path())).unwrap();
        let first = renewer.read_certificate().unwrap();
        renewer.check(first.not_after - 1);
        assert_eq!(renewer.read_certificate().unwrap(), first);
    }
}
