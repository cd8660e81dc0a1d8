//! Google Cloud Storage: builds the `object_store` client for a `gs://` bucket.

use std::path::Path;
use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use serde::Deserialize;

use super::federation::FederatedCredentials;
use super::kinds::{Access, Credentials, Environment, Kind, Opened, client, retry};
use super::patience::Patient;
use super::unsigned::UnsignedConnector;

pub(super) static KIND: Kind = Kind { scheme: "gs", also: &["gcs"], is_web: false, open };

/// The connection settings of a bucket.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    /// A service account key file, or the file that `gcloud auth application-default login` writes.
    key_file: Option<String>,
    credentials: Option<Credentials>,
    /// The URL of the service. The default is Google's public endpoint.
    endpoint: Option<String>,
    /// Allows an `http://` endpoint.
    allow_http: bool,
}

fn open(bucket: &str, access: &Access, environment: Environment<'_>) -> Opened {
    let settings: Settings = access.read()?;
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_retry(retry())
        .with_client_options(client(settings.allow_http))
        .with_http_connector(Patient);
    if let Some(endpoint) = &settings.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let key = match (settings.key_file, settings.credentials) {
        (Some(_), Some(_)) => return Err("`key_file` and `credentials` are mutually exclusive; set only one".to_owned()),
        (Some(file), None) => Some(file),
        (None, Some(Credentials::Environment)) => usual_file(environment),
        (None, _) => None,
    };
    builder = match (key, settings.credentials) {
        (Some(file), _) => match FederatedCredentials::from_file(&file)? {
            Some(federated) => builder.with_credentials(Arc::new(federated)),
            None => builder.with_application_credentials(file),
        },
        (None, Some(Credentials::Role)) => builder,
        // Without explicit credentials, object_store would search for some by itself.
        (None, _) => {
            let none = StaticCredentialProvider::new(GcpCredential { bearer: String::new() });
            let remedy = "set GOOGLE_APPLICATION_CREDENTIALS, or give the bucket `credentials: role` in SHEAF_STORES to use the \
                          machine's service account";
            builder.with_credentials(Arc::new(none)).with_skip_signature(true).with_http_connector(UnsignedConnector { remedy })
        }
    };
    Ok(Arc::new(builder.build().map_err(|e| e.to_string())?))
}

/// Returns the file of the Application Default Credentials: the one in `GOOGLE_APPLICATION_CREDENTIALS`, or else the
/// one that gcloud writes.
fn usual_file(environment: Environment<'_>) -> Option<String> {
    let usual = || {
        let file = Path::new(&environment("HOME")?).join(".config/gcloud/application_default_credentials.json");
        file.is_file().then(|| file.to_string_lossy().into_owned())
    };
    environment("GOOGLE_APPLICATION_CREDENTIALS").or_else(usual)
}
