//! The node service: issues TLS certificates to the machines of a cluster.
//!
//! A new node enrolls with a single-use join token, whose use is recorded in the Raft log. It later renews its
//! certificate over a connection that is authenticated with the current one.

use std::sync::Arc;
use std::time::Duration;

use sheaf_cluster_runtime::auth::{AuthenticatedPeer, ConnectionOrigin, PeerRole};
use sheaf_cluster_runtime::pki::{
    CertificateAuthority, CertificateSpec, EnrollmentOptions, NodeSigningRequest, PkiError, TokenError,
};
use sheaf_cluster_scheduler::id::Millis;
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, LogEntryReply};
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1::{self, node_service_server::NodeService};
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use crate::clock::now;
use crate::context::CoordinatorContext;

/// Implements [`NodeService`] using the certificate authority and the Raft log.
pub struct NodeServiceImpl {
    context: CoordinatorContext,
    authority: Option<Arc<CertificateAuthority>>,
    certificate_lifetime: Duration,
}

impl NodeServiceImpl {
    /// Creates the service. Without `enrollment`, it issues no certificates.
    pub fn new(context: CoordinatorContext, enrollment: Option<&EnrollmentOptions>) -> Result<Self, PkiError> {
        let authority = enrollment.map(|e| CertificateAuthority::open(&e.dir)).transpose()?.map(Arc::new);
        Ok(Self { context, authority, certificate_lifetime: enrollment.map_or(Duration::ZERO, |e| e.lifetime) })
    }

    fn authority(&self) -> Result<&CertificateAuthority, Status> {
        self.authority.as_deref().ok_or_else(|| {
            Status::failed_precondition(
                "this coordinator does not issue certificates; start it with --pki DIR, the directory created by `sheaf \
                 pki init`",
            )
        })
    }

    /// Signs a certificate request and returns the certificate.
    fn sign(
        &self,
        authority: &CertificateAuthority,
        request: &NodeSigningRequest,
        role: PeerRole,
        name: String,
    ) -> Result<String, Status> {
        let spec = CertificateSpec { role, name, hosts: Vec::new(), lifetime: self.certificate_lifetime };
        authority.sign(request, &spec).map_err(pki_status)
    }
}

#[tonic::async_trait]
impl NodeService for NodeServiceImpl {
    async fn enroll_node(&self, request: Request<v1::EnrollNodeRequest>) -> Result<Response<v1::EnrollNodeResponse>, Status> {
        let client_address = request.extensions().get::<ConnectionOrigin>().map_or_else(String::new, |o| o.address.clone());
        let authority = self.authority()?;
        let enrollment = request.into_inner();
        let token = authority.verify_token(&enrollment.token).map_err(|error| {
            warn!(code = %DiagnosticCode::CredentialsUnavailable, from = client_address, %error, "a node was not enrolled");
            match error {
                TokenError::Malformed => Status::invalid_argument(error.to_string()),
                _ => Status::permission_denied(error.to_string()),
            }
        })?;
        let signing_request = NodeSigningRequest::parse(&enrollment.request).map_err(pki_status)?;
        // Sign before consuming the token, so that an invalid name does not use it up.
        let certificate = self.sign(authority, &signing_request, token.role(), enrollment.name.clone())?;
        let expires = Millis(u64::try_from(token.expires_at()).unwrap_or(0).saturating_mul(1000));
        let entry = ClusterLogEntry::TokenUsed { token: token.digest(), key: signing_request.key_digest(), expires, now: now() };
        let proposal = async { self.context.log.propose(entry).await.map_err(|e| Status::unavailable(e.to_string())) };
        match self.context.serve_as_leader(proposal).await? {
            LogEntryReply::Rejected(reason) => {
                warn!(code = %DiagnosticCode::CredentialsUnavailable, from = client_address, token = token.digest(), reason, "a node was not enrolled");
                Err(Status::permission_denied(reason))
            }
            LogEntryReply::Ok | LogEntryReply::Submitted { .. } => {
                info!(from = client_address, name = enrollment.name, role = %token.role(), token = token.digest(), "node enrolled");
                Ok(Response::new(v1::EnrollNodeResponse { certificate, authority: authority.pem().to_owned() }))
            }
        }
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateResponse>, Status> {
        let authority = self.authority()?;
        let extensions = request.extensions();
        let (Some(peer), Some(origin)) =
            (extensions.get::<AuthenticatedPeer>().cloned(), extensions.get::<ConnectionOrigin>().cloned())
        else {
            return Err(Status::unauthenticated(
                "renewal requires a connection that is authenticated with the current certificate",
            ));
        };
        // A certificate carries exactly one role, unlike a loopback connection.
        let &[role] = peer.roles else {
            return Err(Status::failed_precondition(
                "loopback connections do not use certificates, so there is nothing to renew",
            ));
        };
        let signing_request = NodeSigningRequest::parse(&request.into_inner().request).map_err(pki_status)?;
        let certificate = self.sign(authority, &signing_request, role, peer.name.clone())?;
        // Extend the connection's validity to that of the new certificate.
        let valid_until = i64::try_from(now().0 / 1000 + self.certificate_lifetime.as_secs()).unwrap_or(i64::MAX);
        origin.expiry.extend(valid_until.min(authority.certificate_info().not_after));
        info!(name = peer.name, from = origin.address, "certificate renewed");
        Ok(Response::new(v1::RenewCertificateResponse { certificate, authority: authority.pem().to_owned() }))
    }
}

/// Converts a PKI error to a status: an invalid request is the client's error, and anything else is internal.
fn pki_status(error: PkiError) -> Status {
    match error {
        PkiError::InvalidRequest(reason) => Status::invalid_argument(reason),
        other => Status::internal(other.to_string()),
    }
}
