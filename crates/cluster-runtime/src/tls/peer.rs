//! Certificate verification for connections to workers, without a host name check.
//!
//! Worker addresses change often, so any certificate signed by the cluster's CA is accepted. The caller then checks the
//! role in the certificate.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{Error, RootCertStore};

use super::verifier::CertificatePolicy;

/// Accepts any server certificate that chains to one of these roots.
#[derive(Debug)]
pub struct SignedByAuthority(pub Arc<RootCertStore>);

impl CertificatePolicy for SignedByAuthority {
    fn accept(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        now: UnixTime,
        provider: &Arc<CryptoProvider>,
    ) -> Result<(), Error> {
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.0, intermediates, now, algorithms)
    }
}
