//! Certificate pinning for enrollment, in which a new node exchanges a join token for its first certificate.
//!
//! An enrolling node only knows the fingerprint of the cluster's certificate authority (CA), which is part of its join
//! token. The server sends the CA certificate in its chain. If the fingerprint matches, the chain is verified as usual
//! with that certificate as the root. There is no trust on first use.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};

use super::fingerprint;
use super::verifier::CertificatePolicy;

/// Accepts servers whose certificate was issued by the CA with this fingerprint.
#[derive(Debug)]
pub struct PinnedAuthority {
    fingerprint: String,
}

impl PinnedAuthority {
    /// Pins the CA certificate with this hex SHA-256 digest.
    pub fn new(fingerprint: &str) -> Self {
        Self { fingerprint: fingerprint.to_ascii_lowercase() }
    }
}

impl CertificatePolicy for PinnedAuthority {
    fn accept(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
        provider: &Arc<CryptoProvider>,
    ) -> Result<(), Error> {
        let authority = intermediates.iter().find(|c| fingerprint(c) == self.fingerprint);
        let authority = authority.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
        let verifier = verifier.build().map_err(|e| Error::General(e.to_string()))?;
        verifier.verify_server_cert(certificate, intermediates, name, &[], now).map(drop)
    }
}
