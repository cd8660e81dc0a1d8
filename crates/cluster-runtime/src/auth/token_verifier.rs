//! API token verification: the interface through which the authentication layer asks the coordinator's state.

use tonic::{Extensions, Status};

use super::table::TokenAccess;
use crate::api_token::ApiToken;

/// Looks up API tokens. Only coordinators have one, so no other server accepts tokens.
#[tonic::async_trait]
pub trait TokenVerifier: Send + Sync {
    /// Checks that a token is valid, and that its user has the roles that `access` asks for.
    ///
    /// With `None`, the method is not for tokens, and the layer rejects the call even if the token is valid.
    async fn verify(&self, token: &ApiToken, access: Option<TokenAccess>) -> Result<VerifiedToken, Status>;
}

impl std::fmt::Debug for dyn TokenVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenVerifier")
    }
}

/// The identity behind a valid API token.
#[derive(Debug)]
pub struct VerifiedToken {
    /// The name of the user.
    pub user: String,
    /// The Unix time in seconds at which the token expires.
    pub expires_at: i64,
    /// Values to add to the request, from which the services learn the user's roles.
    pub extensions: Extensions,
}
