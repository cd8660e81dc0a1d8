//! Node enrollment and certificate renewal.
//!
//! A node exchanges a join token for a certificate, and stores it with its key in its state directory. It renews the
//! certificate at least once a day over its existing connection to the leader.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sheaf_errors::{DiagnosticCode, ExitReason, ExponentialBackoff};
use sheaf_proto::v1::node_service_client::NodeServiceClient;
use sheaf_proto::v1::{EnrollNodeRequest, EnrollNodeResponse, RenewCertificateRequest};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tracing::{info, warn};

use super::discovery::{CandidateList, DiscoveredLeader, LeaderProbe};
use crate::connect::{ClusterChannel, ClusterCredentials, ConnectError, ConnectionTarget, connect_for_enrollment};
use crate::leader::is_transient;
use crate::pki::authority::BACKDATE_SECONDS;
use crate::pki::store::create_private_dir;
use crate::pki::{JoinToken, PkiError, TokenError, unix_now, write_atomically};
use crate::role::PeerRole;
use crate::tls::{CertificateInfo, TlsError, TlsFiles, fingerprint, read_pem_certificates};

/// The key and the certificate share one file, so that a renewal replaces both atomically.
const NODE_FILE: &str = "node.pem";
/// The file with the CA certificates.
const CA_FILE: &str = "ca.pem";
/// The maximum age of a certificate before it is renewed, in seconds.
const MAX_AGE_BEFORE_RENEWAL_SECONDS: i64 = 86_400;
/// The maximum time to sleep between checks of the wall clock, because the machine may be suspended in the meantime.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// The delay after a failed renewal. A tenth of the certificate's remaining lifetime is used if that is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The time for which one enrollment attempt looks for the leader.
const ENROLLMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// An error while enrolling a node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum JoinError {
    /// Connecting to the coordinator failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The join token is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The coordinator did not issue a certificate.
    #[error("the coordinator at {address} did not issue a certificate: {reason}")]
    Refused {
        /// The coordinator's address.
        address: String,
        /// The cause, usually the coordinator's error message.
        reason: String,
    },
    /// The files in the state directory cannot be read or written.
    #[error(transparent)]
    State(#[from] PkiError),
    /// The token file cannot be read.
    #[error("read the token file {}: {reason}", path.display())]
    TokenFile {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}

impl JoinError {
    /// Returns whether a later attempt may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Connect(error) => error.is_retryable(),
            Self::Token(_) | Self::Refused { .. } | Self::State(_) | Self::TokenFile { .. } => false,
        }
    }

    /// Returns the process exit code for this error.
    pub fn exit_reason(&self) -> ExitReason {
        match self {
            Self::Connect(error) => error.exit_reason(),
            Self::Token(_) | Self::Refused { .. } => ExitReason::Denied,
            Self::State(_) | Self::TokenFile { .. } => ExitReason::Usage,
        }
    }
}

/// Returns a connection target that uses this node's certificate, enrolling with the join token if necessary.
///
/// A valid certificate in `state_dir` is reused. A restart therefore needs no new token, and a used token file can be
/// deleted. `address` may be a comma-separated list of coordinators.
pub async fn join(address: &str, token_file: &Path, name: &str, state_dir: &Path) -> Result<ConnectionTarget, JoinError> {
    join_with_retry(address, token_file, name, state_dir, Some(Duration::ZERO)).await
}

/// The state that all attempts to enroll a node share.
struct PendingEnrollment {
    candidates: CandidateList,
    /// The node's new key. A token that was used by an attempt whose response was lost is only accepted again with the
    /// same key.
    key: KeyPair,
    signing_request: Vec<u8>,
}

/// Makes one attempt to obtain this node's certificate, and returns its files.
async fn load_or_enroll(
    enrollment: &PendingEnrollment,
    token_file: &Path,
    name: &str,
    state_dir: &Path,
) -> Result<TlsFiles, JoinError> {
    let files = TlsFiles { ca: state_dir.join(CA_FILE), certificate: state_dir.join(NODE_FILE), key: state_dir.join(NODE_FILE) };
    match std::fs::read_to_string(token_file) {
        Ok(text) => {
            let token = JoinToken::parse(&text)?;
            if !has_valid_certificate(&files, &token)? {
                enroll(enrollment, &token, name, state_dir, &files).await?;
            }
        }
        // The token file was deleted after enrollment, and the stored certificate is still valid.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && files.load_for_role(PeerRole::Worker).is_ok() => {}
        Err(error) => return Err(JoinError::TokenFile { path: token_file.to_owned(), reason: error.to_string() }),
    }
    Ok(files)
}

/// Works like [`join`], but retries with backoff while no leader is available, so that a worker can start before its
/// coordinators. Stops retrying after `timeout`, if given.
pub async fn join_with_retry(
    address: &str,
    token_file: &Path,
    name: &str,
    state_dir: &Path,
    timeout: Option<Duration>,
) -> Result<ConnectionTarget, JoinError> {
    let mut backoff = ExponentialBackoff::new(Duration::from_millis(100), Duration::from_secs(2));
    let (key, signing_request) = generate_key_and_request()?;
    let enrollment = PendingEnrollment { candidates: CandidateList::parse(address)?, key, signing_request };
    let start = Instant::now();
    loop {
        match load_or_enroll(&enrollment, token_file, name, state_dir).await {
            Err(error) if error.is_retryable() && timeout.is_none_or(|limit| start.elapsed() < limit) => {
                if backoff.attempts() == 0 {
                    warn!(code = %DiagnosticCode::CredentialsUnavailable, %error, "not enrolled yet; trying again");
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
            result => return Ok(ConnectionTarget { address: address.to_owned(), credentials: ClusterCredentials::Tls(result?) }),
        }
    }
}

/// Returns whether the stored certificate exists, is valid, and belongs to the token's cluster.
fn has_valid_certificate(files: &TlsFiles, token: &JoinToken) -> Result<bool, JoinError> {
    if !files.certificate.exists() || !files.ca.exists() {
        return Ok(false);
    }
    if !read_pem_certificates("CA certificate", &files.ca)
        .map_err(PkiError::from)?
        .iter()
        .any(|certificate| fingerprint(certificate) == token.ca_fingerprint())
    {
        info!("the stored certificate belongs to another cluster; enrolling with the token");
        return Ok(false);
    }
    match files.load_for_role(token.role()) {
        Ok(_) => Ok(true),
        // The user must fix an unreadable or exposed file. Enrolling again would hide the problem.
        Err(error @ (TlsError::Read { .. } | TlsError::InsecurePermissions { .. })) => Err(PkiError::from(error).into()),
        Err(error) => {
            info!(%error, "the stored certificate is not usable; enrolling with the token");
            Ok(false)
        }
    }
}

/// Sends the enrollment request to each candidate. A node without a certificate may call no other method, so the request
/// itself has to find the leader. Repeating it is safe.
#[derive(Clone)]
struct EnrollmentProbe {
    ca_fingerprint: String,
    request: EnrollNodeRequest,
}

#[tonic::async_trait]
impl LeaderProbe for EnrollmentProbe {
    /// The certificate, or the leader's reason for not issuing one.
    type Answer = Result<EnrollNodeResponse, Status>;

    async fn open(&self, address: &str) -> Result<ClusterChannel, ConnectError> {
        connect_for_enrollment(address, &self.ca_fingerprint).await
    }

    async fn ask(&self, channel: ClusterChannel) -> Result<Self::Answer, Status> {
        match NodeServiceClient::new(channel).enroll_node(self.request.clone()).await {
            Err(status) if is_transient(&status) => Err(status),
            answer => Ok(answer.map(tonic::Response::into_inner)),
        }
    }
}

/// Exchanges the join token for a certificate, and stores the certificate and its new key in `files`.
async fn enroll(
    enrollment: &PendingEnrollment,
    token: &JoinToken,
    name: &str,
    state_dir: &Path,
    files: &TlsFiles,
) -> Result<(), JoinError> {
    create_private_dir(state_dir)?;
    let PendingEnrollment { candidates, key, signing_request } = enrollment;
    let request = EnrollNodeRequest { token: token.expose().to_owned(), request: signing_request.clone(), name: name.to_owned() };
    let probe = EnrollmentProbe { ca_fingerprint: token.ca_fingerprint().to_owned(), request };
    let search = tokio::time::timeout(ENROLLMENT_TIMEOUT, candidates.search(&probe, None)).await;
    let DiscoveredLeader { address, answer, .. } = search.map_err(|_| candidates.no_leader_error(ENROLLMENT_TIMEOUT))??;
    let refused = |reason: String| JoinError::Refused { address: address.clone(), reason };
    let response = answer.map_err(|status| refused(status.message().to_owned()))?;
    let authority = response.authority.as_bytes();
    let matches_token = CertificateDer::pem_slice_iter(authority)
        .filter_map(Result::ok)
        .any(|ca_certificate| fingerprint(&ca_certificate) == token.ca_fingerprint());
    if !matches_token {
        return Err(refused("its certificate authority does not match the token".to_owned()));
    }
    install_certificate(files, &response.authority, &response.certificate, key, token.role())?;
    info!(name, "enrolled");
    Ok(())
}

/// Generates a key and a signing request for it. The request is otherwise empty, because the CA determines the
/// certificate's content.
fn generate_key_and_request() -> Result<(KeyPair, Vec<u8>), PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let request = CertificateParams::default().serialize_request(&key)?.der().to_vec();
    Ok((key, request))
}

/// Stores a newly issued certificate. The new files are validated under temporary names before they replace the old
/// ones.
fn install_certificate(
    files: &TlsFiles,
    authority: &str,
    certificate: &str,
    key: &KeyPair,
    role: PeerRole,
) -> Result<CertificateInfo, PkiError> {
    let (node_candidate, ca_candidate) = (files.certificate.with_extension("candidate"), files.ca.with_extension("candidate"));
    let certificate_and_key = format!("{certificate}{}", key.serialize_pem());
    write_atomically(&ca_candidate, 0o644, authority)?;
    write_atomically(&node_candidate, 0o600, &certificate_and_key)?;
    let candidate = TlsFiles { ca: ca_candidate.clone(), certificate: node_candidate.clone(), key: node_candidate.clone() };
    let leaf = candidate.load_for_role(role)?.leaf;
    for (from, to) in [(&ca_candidate, &files.ca), (&node_candidate, &files.certificate)] {
        std::fs::rename(from, to).map_err(|e| PkiError::Write { path: to.clone(), reason: e.to_string() })?;
    }
    Ok(leaf)
}

/// Spawns a task that renews an enrolled node's certificate over `channel` until the handle is dropped.
///
/// Returns `None` for a manually provisioned certificate, which is recognized by its key being in a separate file.
pub(crate) fn spawn_renewal(files: &TlsFiles, channel: ClusterChannel) -> Option<AbortOnDropHandle<()>> {
    if files.certificate != files.key {
        return None;
    }
    let (files, client) = (files.clone(), NodeServiceClient::new(channel));
    Some(AbortOnDropHandle::new(tokio::spawn(run_renewal_loop(files, client))))
}

async fn run_renewal_loop(files: TlsFiles, mut client: NodeServiceClient<ClusterChannel>) {
    loop {
        let wait = match files.load() {
            Ok(material) => {
                let now = unix_now();
                let wait = time_until_renewal(&material.leaf, now);
                if wait.is_zero() {
                    match renew(&files, &material.leaf, &mut client).await {
                        Ok(leaf) => {
                            info!(name = leaf.name, valid_s = leaf.not_after - now, "certificate renewed");
                            // Wait at least a second, so that a wrong clock cannot cause a busy loop.
                            time_until_renewal(&leaf, now).max(Duration::from_secs(1))
                        }
                        Err(error) => {
                            warn!(code = %DiagnosticCode::CredentialsUnavailable, %error, remaining_s = material.leaf.not_after - now, "the certificate could not be renewed; trying again");
                            // Wait a tenth of the remaining lifetime, but at least a second and at most `RETRY_DELAY`.
                            RETRY_DELAY.min(Duration::from_secs((material.leaf.not_after - now).max(10) as u64 / 10))
                        }
                    }
                } else {
                    wait
                }
            }
            Err(error) => {
                warn!(code = %DiagnosticCode::CredentialsUnavailable, %error, "the certificate could not be read; trying again");
                RETRY_DELAY
            }
        };
        tokio::time::sleep(wait.min(MAX_SLEEP)).await;
    }
}

/// Requests a certificate for a new key, and replaces the stored files.
async fn renew(
    files: &TlsFiles,
    current: &CertificateInfo,
    client: &mut NodeServiceClient<ClusterChannel>,
) -> Result<CertificateInfo, String> {
    let (key, request) = generate_key_and_request().map_err(|e| e.to_string())?;
    let response = client
        .renew_certificate(RenewCertificateRequest { request })
        .await
        .map_err(|status| status.message().to_owned())?
        .into_inner();
    let role = current.role.ok_or_else(|| format!("the certificate of `{}` has no role", current.name))?;
    install_certificate(files, &response.authority, &response.certificate, &key, role).map_err(|e| e.to_string())
}

/// Returns the time until renewal is due: after two thirds of the certificate's lifetime or after a day, whichever
/// comes first.
fn time_until_renewal(leaf: &CertificateInfo, now: i64) -> Duration {
    // Certificates are backdated to tolerate clock skew.
    let issued_at = leaf.not_before + BACKDATE_SECONDS;
    let lifetime = leaf.not_after - issued_at;
    let renew_at = (leaf.not_after - lifetime / 3).min(issued_at + MAX_AGE_BEFORE_RENEWAL_SECONDS);
    Duration::from_secs(renew_at.saturating_sub(now).max(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_renewed_after_a_day_or_two_thirds_of_its_lifetime() {
        let leaf = |lifetime: i64| CertificateInfo {
            name: "w".into(),
            role: None,
            hosts: Vec::new(),
            not_before: -BACKDATE_SECONDS,
            not_after: lifetime,
            serial: String::new(),
        };
        assert_eq!(time_until_renewal(&leaf(14 * MAX_AGE_BEFORE_RENEWAL_SECONDS), 400), Duration::from_secs(86_000));
        assert_eq!(time_until_renewal(&leaf(900), 0), Duration::from_secs(600));
        assert_eq!(
            time_until_renewal(&leaf(14 * MAX_AGE_BEFORE_RENEWAL_SECONDS), 2 * MAX_AGE_BEFORE_RENEWAL_SECONDS),
            Duration::ZERO
        );
    }
}
