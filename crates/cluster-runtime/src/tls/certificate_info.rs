//! X.509 certificate parsing: the holder's name, role, hosts and validity period.

use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

use crate::auth::AuthenticatedPeer;
use crate::role::PeerRole;
use crate::secret::hex;

/// The prefix of the URI that encodes the role as a subject alternative name.
pub(crate) const ROLE_URI_PREFIX: &str = "sheaf://role/";

/// The parsed fields of a certificate. Parsing does not verify it; the TLS handshake does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Common name.
    pub name: String,
    /// The role, if the certificate has exactly one and it is valid.
    pub role: Option<PeerRole>,
    /// The DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
    /// The start of the validity period, as a Unix time in seconds.
    pub not_before: i64,
    /// The end of the validity period, as a Unix time in seconds.
    pub not_after: i64,
    /// Serial number as hex.
    pub serial: String,
}

impl CertificateInfo {
    /// Parses a DER-encoded certificate.
    pub fn parse(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|e| e.to_string())?;
        let name = parsed.subject().iter_common_name().next().and_then(|n| n.as_str().ok()).unwrap_or("unnamed");
        let names = parsed.subject_alternative_name().map_err(|e| e.to_string())?;
        let names = names.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
        let mut roles = names.iter().filter_map(|n| match n {
            GeneralName::URI(uri) => uri.strip_prefix(ROLE_URI_PREFIX),
            _ => None,
        });
        // Sheaf never issues a certificate with two roles, so such a certificate gets none.
        let role = match (roles.next(), roles.next()) {
            (Some(role), None) => role.parse().ok(),
            _ => None,
        };
        Ok(Self {
            name: sanitize_name(name),
            role,
            hosts: names.iter().filter_map(host_string).collect(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            serial: hex(parsed.raw_serial()),
        })
    }

    /// Returns the holder's identity for authorization.
    pub fn to_authenticated_peer(&self) -> AuthenticatedPeer {
        AuthenticatedPeer { name: self.name.clone(), roles: self.role.map_or(&[], PeerRole::as_slice) }
    }
}

/// Returns the DNS name or IP address in a subject alternative name, or `None` for other kinds of name.
fn host_string(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Removes control characters and truncates a name, so that it is safe to log.
fn sanitize_name(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).take(64).collect()
}

/// Returns the hex SHA-256 digest of a certificate.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    hex(&Sha256::digest(certificate))
}
