//! Anonymous access to object stores. If a store denies an unsigned request, the error explains that no credentials
//! were found and how to provide them.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService};

use super::retry::RetryingConnector;

/// Connects to a store without credentials.
#[derive(Debug)]
pub(super) struct UnsignedConnector {
    pub(super) connector: RetryingConnector,
    /// Instructions for providing credentials to this kind of store.
    pub(super) remedy: &'static str,
}

impl HttpConnector for UnsignedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(UnsignedClient { client: self.connector.connect(options)?, remedy: self.remedy }))
    }
}

#[derive(Debug)]
struct UnsignedClient {
    client: HttpClient,
    remedy: &'static str,
}

#[async_trait]
impl HttpService for UnsignedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.execute(request).await?;
        if !matches!(response.status().as_u16(), 401 | 403) {
            return Ok(response);
        }
        // object_store quotes the response body in its error, so the explanation reaches every caller, including queries.
        let (head, body) = response.into_parts();
        let original = body.bytes().await?;
        let text = format!(
            "the request was not signed because no credentials were found; {}. {}",
            self.remedy,
            String::from_utf8_lossy(&original)
        );
        Ok(HttpResponse::from_parts(head, HttpResponseBody::from(text)))
    }
}
