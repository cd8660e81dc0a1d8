//! Amazon S3 and S3-compatible stores: builds the `object_store` client for an `s3://` bucket and selects its
//! credentials.

use std::sync::{Arc, OnceLock};

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{Certificate, ClientConfigKey, ClientOptions};
use serde::Deserialize;

use super::aws_profile;
use super::backends::{BucketClient, CredentialSource, EnvLookup, OpenStoreResult, StoreBackend, StoreSettings, client_options};
use super::retry::{RetryingConnector, continuation_config};
use super::s3_copy::PartCopier;
use super::unsigned::UnsignedConnector;
use super::vended::{VendedConnector, VendedCredentials};

pub(super) static BACKEND: StoreBackend = StoreBackend { scheme: "s3", scheme_aliases: &["s3a", "s3n"], is_web: false, open };

/// The connection settings of a bucket.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct S3Settings {
    /// The URL of the service. The default is AWS.
    endpoint: Option<String>,
    /// The region. The default comes from the environment or the profile if credentials do, and is otherwise us-east-1.
    region: Option<String>,
    access_key: Option<String>,
    secret_key: Option<String>,
    /// The session token for temporary keys.
    session_token: Option<String>,
    credentials: Option<CredentialSource>,
    /// The name of a profile in the AWS configuration files.
    profile: Option<String>,
    /// Uses virtual-hosted URLs (`https://BUCKET.HOST/`) instead of path-style URLs (`https://HOST/BUCKET/`).
    virtual_hosted: bool,
    /// Allows an `http://` endpoint.
    allow_http: bool,
}

/// The environment variables that configure role credentials.
const ROLE_ENV_VARS: [&str; 9] = [
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_METADATA_ENDPOINT",
    "AWS_IMDSV1_FALLBACK",
];

fn open(bucket: &str, store_settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult {
    if let Some(own_settings) = store_settings.without_catalog_credentials() {
        return open_with_vended_keys(bucket, own_settings.parse_as()?, environment);
    }
    let builder = configure_builder(bucket, store_settings.parse_as()?, environment)?;
    let store = builder.clone().build().map_err(|e| e.to_string())?;
    let read = |key| builder.get_config_value(&key);
    let service = read(AmazonS3ConfigKey::Endpoint).map(|endpoint| endpoint.replacen(&format!("://{bucket}."), "://", 1));
    // Cloudflare R2 completes an upload only if its parts have equal sizes.
    let needs_equal_parts = service.as_ref().is_some_and(|service| service.contains(".r2.cloudflarestorage.com"));
    if needs_equal_parts || is_truthy(read(AmazonS3ConfigKey::SkipSignature)) {
        return Ok(BucketClient::new(store));
    }
    let allow_http = is_truthy(read(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp)));
    let copier = PartCopier {
        store: store.clone(),
        bucket: bucket.to_owned(),
        service,
        region: read(AmazonS3ConfigKey::Region).unwrap_or_default(),
        connector: Box::new(RetryingConnector::new(environment)?),
        options: add_ca_bundle(client_options(allow_http), environment)?,
        client: OnceLock::new(),
    };
    Ok(BucketClient { copier: Some(Arc::new(copier)), ..BucketClient::new(store) })
}

/// Opens a bucket whose requests are signed with the keys that catalogs vend for their tables.
fn open_with_vended_keys(bucket: &str, settings: S3Settings, environment: EnvLookup<'_>) -> OpenStoreResult {
    if settings.access_key.is_some() || settings.profile.is_some() {
        return Err("access keys, `credentials` and `profile` are mutually exclusive; set only one".to_owned());
    }
    let is_virtual_hosted = settings.virtual_hosted;
    let builder = configure_builder(bucket, settings, environment)?;
    let credentials = Arc::<VendedCredentials>::default();
    let connector = VendedConnector {
        connector: RetryingConnector::new(environment)?,
        credentials: Arc::clone(&credentials),
        bucket: bucket.to_owned(),
        region: builder.get_config_value(&AmazonS3ConfigKey::Region).unwrap_or_default(),
        is_virtual_hosted,
    };
    // The URL of a request that deletes many objects does not tell which keys it needs.
    let store = builder.with_http_connector(connector).with_disable_bulk_delete(true).build().map_err(|e| e.to_string())?;
    Ok(BucketClient { vended: Some(credentials), ..BucketClient::new(store) })
}

/// Opens a bucket with a client whose credentials can also sign requests to other AWS services.
///
/// # Errors
/// The settings are invalid or select no credentials. An anonymous client would ask the instance metadata service for them.
pub fn open_signed_bucket(bucket: &str, settings: &StoreSettings) -> Result<AmazonS3, String> {
    let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let builder = configure_builder(bucket, settings.parse_as()?, &environment)?;
    if is_truthy(builder.get_config_value(&AmazonS3ConfigKey::SkipSignature)) {
        return Err("no AWS credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or AWS_PROFILE, or set \
                    `credentials: role` to use the machine's role"
            .to_owned());
    }
    builder.build().map_err(|e| e.to_string())
}

/// Returns a client builder with the credentials, region and endpoint that the settings select.
fn configure_builder(bucket: &str, settings: S3Settings, environment: EnvLookup<'_>) -> Result<AmazonS3Builder, String> {
    let connector = RetryingConnector::new(environment)?;
    let mut builder =
        AmazonS3Builder::new().with_bucket_name(bucket).with_retry(continuation_config()).with_http_connector(connector);
    let (mut region, mut endpoint, mut allow_http) = (settings.region, settings.endpoint, settings.allow_http);
    builder = match (settings.access_key, settings.secret_key, settings.credentials, settings.profile) {
        (Some(key), Some(secret), None, None) => with_static_keys(builder, key, secret, settings.session_token),
        (Some(_), None, ..) | (None, Some(_), ..) => return Err("`access_key` and `secret_key` must be set together".to_owned()),
        (Some(_), ..) => return Err("access keys, `credentials` and `profile` are mutually exclusive; set only one".to_owned()),
        (None, None, ..) if settings.session_token.is_some() => {
            return Err("`session_token` requires `access_key` and `secret_key`".to_owned());
        }
        (None, None, Some(CredentialSource::Role), None) => {
            region = region.or_else(|| region_from_env(environment));
            use_role(builder, environment)
        }
        (None, None, Some(CredentialSource::Role), Some(_)) => {
            return Err("`profile` and `credentials: role` are mutually exclusive; set only one".to_owned());
        }
        (None, None, None, None) => use_no_credentials(builder, connector),
        (None, None, Some(CredentialSource::Environment), None) if environment("AWS_ACCESS_KEY_ID").is_some() => {
            let key = environment("AWS_ACCESS_KEY_ID").unwrap_or_default();
            let secret =
                environment("AWS_SECRET_ACCESS_KEY").ok_or("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not")?;
            region = region.or_else(|| region_from_env(environment));
            endpoint = endpoint.or_else(|| endpoint_from_env(environment));
            allow_http |= is_truthy(environment("AWS_ALLOW_HTTP"));
            with_static_keys(builder, key, secret, environment("AWS_SESSION_TOKEN"))
        }
        // Use the named profile, or the default one if the environment has no keys.
        (None, None, _, name) => {
            region = region.or_else(|| region_from_env(environment));
            endpoint = endpoint.or_else(|| endpoint_from_env(environment));
            allow_http |= is_truthy(environment("AWS_ALLOW_HTTP"));
            let loaded_profile = aws_profile::load_profile(name.as_deref(), environment)?;
            region = region.or(loaded_profile.region);
            endpoint = endpoint.or(loaded_profile.endpoint);
            match loaded_profile.keys {
                Ok(Some(keys)) => builder.with_credentials(Arc::new(keys)),
                _ if name.is_none() && has_role_variables(environment) => use_role(builder, environment),
                Ok(None) => use_no_credentials(builder, connector),
                Err(reason) => return Err(reason),
            }
        }
    };
    if let Some(endpoint) = endpoint {
        if endpoint.starts_with("http://") && !allow_http {
            return Err(format!(
                "the endpoint {endpoint} does not use TLS; to allow that, set AWS_ALLOW_HTTP=true if the credentials come from \
                 the environment, or `allow_http: true` in SHEAF_STORES"
            ));
        }
        builder =
            builder.with_endpoint(if settings.virtual_hosted { virtual_hosted_endpoint(&endpoint, bucket) } else { endpoint });
    }
    Ok(builder
        .with_region(region.unwrap_or_else(|| "us-east-1".to_owned()))
        .with_virtual_hosted_style_request(settings.virtual_hosted)
        .with_client_options(add_ca_bundle(client_options(allow_http), environment)?))
}

/// Returns true if the variables describe a web identity or a container's role, as EKS and ECS set them. Without one of
/// these combinations, object_store would query the instance metadata service, which needs `credentials: role`.
fn has_role_variables(environment: EnvLookup<'_>) -> bool {
    let combinations: [&[&str]; 3] = [
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
        &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    ];
    combinations.iter().any(|names| names.iter().all(|name| environment(name).is_some()))
}

/// Configures role credentials from the [`ROLE_ENV_VARS`] that are set.
fn use_role(mut builder: AmazonS3Builder, environment: EnvLookup<'_>) -> AmazonS3Builder {
    for name in ROLE_ENV_VARS {
        if let (Some(value), Ok(key)) = (environment(name), name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>()) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Configures anonymous access with unsigned requests.
fn use_no_credentials(builder: AmazonS3Builder, connector: RetryingConnector) -> AmazonS3Builder {
    let remedy = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or AWS_PROFILE, or give the bucket `credentials: role` in \
                  SHEAF_STORES to use the machine's role";
    builder.with_skip_signature(true).with_http_connector(UnsignedConnector { connector, remedy })
}

/// Adds the certificates in `AWS_CA_BUNDLE` to the trusted ones.
fn add_ca_bundle(options: ClientOptions, environment: EnvLookup<'_>) -> Result<ClientOptions, String> {
    let Some(path) = environment("AWS_CA_BUNDLE") else { return Ok(options) };
    let pem = std::fs::read(&path).map_err(|e| format!("cannot read AWS_CA_BUNDLE {path}: {e}"))?;
    let certificates = Certificate::from_pem_bundle(&pem).map_err(|e| format!("cannot read AWS_CA_BUNDLE {path}: {e}"))?;
    if certificates.is_empty() {
        return Err(format!("AWS_CA_BUNDLE {path} contains no PEM certificate"));
    }
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

fn with_static_keys(builder: AmazonS3Builder, key: String, secret: String, token: Option<String>) -> AmazonS3Builder {
    let builder = builder.with_access_key_id(key).with_secret_access_key(secret);
    match token {
        Some(token) => builder.with_token(token),
        None => builder,
    }
}

fn region_from_env(environment: EnvLookup<'_>) -> Option<String> {
    environment("AWS_REGION").or_else(|| environment("AWS_DEFAULT_REGION"))
}

fn endpoint_from_env(environment: EnvLookup<'_>) -> Option<String> {
    environment("AWS_ENDPOINT_URL_S3").or_else(|| environment("AWS_ENDPOINT_URL"))
}

fn is_truthy(value: Option<String>) -> bool {
    value.is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "on" | "yes"))
}

/// Prepends the bucket to the endpoint's host, unless it is already there.
fn virtual_hosted_endpoint(endpoint: &str, bucket: &str) -> String {
    match endpoint.split_once("://") {
        Some((scheme, host)) if !host.starts_with(&format!("{bucket}.")) => format!("{scheme}://{bucket}.{host}"),
        _ => endpoint.to_owned(),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the client configuration that results from the given settings and environment variables.
    fn resolved_config(settings: serde_json::Value, variables: &[(&str, &str)]) -> Result<[Option<String>; 6], String> {
        let environment = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
        let builder = configure_builder("b", serde_json::from_value(settings).unwrap(), &environment)?;
        let keys = [
            AmazonS3ConfigKey::AccessKeyId,
            AmazonS3ConfigKey::Token,
            AmazonS3ConfigKey::Region,
            AmazonS3ConfigKey::Endpoint,
            AmazonS3ConfigKey::SkipSignature,
            AmazonS3ConfigKey::WebIdentityTokenFile,
        ];
        Ok(keys.map(|key| builder.get_config_value(&key)))
    }

    fn expected_config(values: [&str; 6]) -> Result<[Option<String>; 6], String> {
        Ok(values.map(|value| (!value.is_empty()).then(|| value.to_owned())))
    }

    #[test]
    fn settings_select_the_credential_source() {
        // Ignore the AWS profiles of the user who runs the tests.
        let no_profiles = [("AWS_SHARED_CREDENTIALS_FILE", "/nowhere"), ("AWS_CONFIG_FILE", "/nowhere")];
        let shell_variables =
            [("AWS_ACCESS_KEY_ID", "env"), ("AWS_SECRET_ACCESS_KEY", "s"), ("AWS_SESSION_TOKEN", "t"), ("AWS_REGION", "r")];
        let static_keys = json!({"access_key": "k", "secret_key": "s", "session_token": "t", "endpoint": "https://h"});
        assert_eq!(
            resolved_config(static_keys, &shell_variables),
            expected_config(["k", "t", "us-east-1", "https://h", "false", ""])
        );
        assert_eq!(
            resolved_config(json!({}), &shell_variables),
            expected_config(["", "", "us-east-1", "", "true", ""]),
            "the environment is ignored by default"
        );
        assert_eq!(
            resolved_config(json!({"credentials": "environment"}), &shell_variables),
            expected_config(["env", "t", "r", "", "false", ""])
        );
        assert_eq!(
            resolved_config(json!({"credentials": "environment"}), &no_profiles),
            expected_config(["", "", "us-east-1", "", "true", ""])
        );
        let pod_variables = [("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"), ("AWS_ROLE_ARN", "arn"), ("AWS_ACCESS_KEY_ID", "env")];
        assert_eq!(
            resolved_config(json!({"credentials": "role"}), &pod_variables),
            expected_config(["", "", "us-east-1", "", "false", "/token"])
        );
        // A web identity is used without `credentials: role`, but only if both of its variables are set.
        let from_environment =
            |variables| resolved_config(json!({"credentials": "environment"}), &[&no_profiles[..], variables].concat());
        assert_eq!(from_environment(&pod_variables[..2]), expected_config(["", "", "us-east-1", "", "false", "/token"]));
        assert_eq!(from_environment(&pod_variables[..1]), expected_config(["", "", "us-east-1", "", "true", ""]));
    }

    #[test]
    fn conflicting_settings_are_rejected() {
        for (settings, expected) in [
            (json!({"access_key": "k"}), "must be set together"),
            (json!({"access_key": "k", "secret_key": "s", "credentials": "role"}), "mutually exclusive"),
            (json!({"session_token": "t"}), "requires `access_key`"),
            (json!({"profile": "p", "credentials": "role"}), "mutually exclusive"),
        ] {
            let error = resolved_config(settings, &[]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn virtual_hosted_endpoint_includes_the_bucket() {
        assert_eq!(virtual_hosted_endpoint("https://s3.example.org", "b"), "https://b.s3.example.org");
        assert_eq!(virtual_hosted_endpoint("https://b.s3.example.org", "b"), "https://b.s3.example.org");
    }
}
