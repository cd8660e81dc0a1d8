//! Custom server certificate verification for rustls. A policy decides whether to accept the certificate, and handshake
//! signatures are verified in the standard way.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::crypto_provider;

/// A policy for accepting server certificates.
pub trait CertificatePolicy: Debug + Send + Sync {
    /// Returns an error unless `certificate`, with its `intermediates`, is valid for the server `name` at the time
    /// `now`.
    fn accept(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
        provider: &Arc<CryptoProvider>,
    ) -> Result<(), Error>;
}

/// Adapts a [`CertificatePolicy`] to the rustls verifier interface.
#[derive(Debug)]
pub struct PolicyVerifier<T> {
    policy: T,
    provider: Arc<CryptoProvider>,
}

impl<T: CertificatePolicy> PolicyVerifier<T> {
    /// Creates a verifier with the given policy.
    pub fn new(policy: T) -> Self {
        Self { policy, provider: crypto_provider() }
    }
}

impl<T: CertificatePolicy> ServerCertVerifier for PolicyVerifier<T> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.policy.accept(end_entity, intermediates, server_name, now, &self.provider)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
