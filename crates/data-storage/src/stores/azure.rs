//! Azure Blob Storage: a container is `az://CONTAINER`, and its account is a setting. A location that names the
//! account, such as `abfss://CONTAINER@ACCOUNT.dfs.core.windows.net`, has the canonical form `az://CONTAINER.ACCOUNT`.

use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::azure::{AzureConfigKey, AzureCredential, MicrosoftAzureBuilder};
use serde::Deserialize;

use super::backends::{BucketClient, CredentialSource, EnvLookup, OpenStoreResult, StoreBackend, StoreSettings, client_options};
use super::retry::{RetryingConnector, continuation_config};
use super::unsigned::UnsignedConnector;

pub(super) static BACKEND: StoreBackend =
    StoreBackend { scheme: "az", scheme_aliases: &["azure", "abfs", "abfss", "wasb", "wasbs"], is_web: false, open };

/// The connection settings of a container.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct AzureSettings {
    /// The storage account. If it is not set and `credentials` is, it comes from `AZURE_STORAGE_ACCOUNT`.
    account: Option<String>,
    access_key: Option<String>,
    /// A shared access signature, as the portal shows it.
    sas_token: Option<String>,
    credentials: Option<CredentialSource>,
    /// The URL of the account's blob service. The default is Azure's public endpoint.
    endpoint: Option<String>,
    /// Allows an `http://` endpoint.
    allow_http: bool,
}

/// The environment variables that Azure's tools and libraries read, with the option that each sets.
const AZURE_ENV_VARS: [(&str, AzureConfigKey); 10] = [
    ("AZURE_STORAGE_KEY", AzureConfigKey::AccessKey),
    ("AZURE_STORAGE_ACCOUNT_KEY", AzureConfigKey::AccessKey),
    ("AZURE_STORAGE_SAS_TOKEN", AzureConfigKey::SasKey),
    ("AZURE_STORAGE_SAS_KEY", AzureConfigKey::SasKey),
    ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret),
    ("AZURE_FEDERATED_TOKEN_FILE", AzureConfigKey::FederatedTokenFile),
    ("AZURE_CLIENT_ID", AzureConfigKey::ClientId),
    ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId),
    ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost),
    ("AZURE_MSI_ENDPOINT", AzureConfigKey::MsiEndpoint),
];

/// The number of leading entries of [`AZURE_ENV_VARS`] that are secrets. If none is set, object_store would request the
/// machine's managed identity.
const SECRET_VAR_COUNT: usize = 6;

/// The number of leading entries of [`AZURE_ENV_VARS`] that are account keys or SAS tokens.
const ACCOUNT_KEY_VAR_COUNT: usize = 4;

/// Converts Hadoop's `CONTAINER@ACCOUNT.dfs.core.windows.net` to `CONTAINER.ACCOUNT`. Neither name can contain a dot.
pub(super) fn convert_hadoop_authority(authority: &str) -> Option<String> {
    let (container, host) = authority.split_once('@')?;
    let account = host.strip_suffix(".dfs.core.windows.net").or_else(|| host.strip_suffix(".blob.core.windows.net"))?;
    Some(format!("{container}.{account}"))
}

fn open(authority: &str, store_settings: &StoreSettings, environment: EnvLookup<'_>) -> OpenStoreResult {
    let settings: AzureSettings = store_settings.parse_as()?;
    let uses_environment = settings.credentials.is_some();
    let account_from_env = || environment("AZURE_STORAGE_ACCOUNT").or_else(|| environment("AZURE_STORAGE_ACCOUNT_NAME"));
    let (container, location_account) =
        authority.split_once('.').map_or((authority, None), |(container, account)| (container, Some(account)));
    if let Some((url_account, configured_account)) = location_account
        .zip(settings.account.as_deref())
        .filter(|(url_account, configured_account)| url_account != configured_account)
    {
        return Err(format!(
            "the location names the account `{url_account}`, but `account` is `{configured_account}`; remove the setting"
        ));
    }
    let account =
        location_account.map(str::to_owned).or(settings.account).or_else(|| account_from_env().filter(|_| uses_environment));
    let account = account.ok_or("the storage account is not set; set `account`, or AZURE_STORAGE_ACCOUNT in the environment")?;
    let connector = RetryingConnector::new(environment)?;
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(container)
        .with_account(account)
        .with_retry(continuation_config())
        .with_client_options(client_options(settings.allow_http))
        .with_http_connector(connector);
    if let Some(endpoint) = settings.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    let is_secret_set = AZURE_ENV_VARS[..SECRET_VAR_COUNT].iter().any(|(name, _)| environment(name).is_some());
    builder = match (settings.access_key, settings.sas_token, settings.credentials) {
        (Some(key), None, None) => builder.with_access_key(key),
        (None, Some(token), None) => builder.with_config(AzureConfigKey::SasKey, token),
        (None, None, Some(credentials)) if credentials == CredentialSource::Role || is_secret_set => {
            // `credentials: role` ignores account keys and SAS tokens.
            let first_variable = if credentials == CredentialSource::Role { ACCOUNT_KEY_VAR_COUNT } else { 0 };
            for (name, key) in AZURE_ENV_VARS.into_iter().skip(first_variable) {
                if let Some(value) = environment(name) {
                    builder = builder.with_config(key, value);
                }
            }
            builder
        }
        // Without explicit credentials, object_store would request a managed identity.
        (None, None, _) => {
            let empty_credentials = StaticCredentialProvider::new(AzureCredential::BearerToken(String::new()));
            let remedy = "set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, or give the container `credentials: role` in \
                          SHEAF_STORES to use the machine's managed identity";
            builder
                .with_credentials(Arc::new(empty_credentials))
                .with_skip_signature(true)
                .with_http_connector(UnsignedConnector { connector, remedy })
        }
        _ => return Err("`access_key`, `sas_token` and `credentials` are mutually exclusive; set only one".to_owned()),
    };
    Ok(BucketClient::new(builder.build().map_err(|e| e.to_string())?))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};

    use super::*;

    /// Builds a store and returns its display name. No request is made.
    fn open_store(settings: Value) -> Result<String, String> {
        let environment = |name: &str| (name == "AZURE_STORAGE_ACCOUNT").then(|| "theirs".to_owned());
        let store_settings: StoreSettings = serde_json::from_value(settings).unwrap();
        open("box", &store_settings, &environment).map(|client| client.objects.to_string())
    }

    #[test]
    fn settings_need_an_account_and_at_most_one_credential() {
        for (settings, account) in [
            (json!({"account": "mine"}), "mine"),
            (json!({"account": "mine", "access_key": "a2V5"}), "mine"),
            (json!({"account": "mine", "sas_token": "?sv=1&sig=x"}), "mine"),
            (json!({"credentials": "environment"}), "theirs"),
        ] {
            assert!(open_store(settings).unwrap().contains(account));
        }
        for (settings, expected) in [
            (json!({}), "the storage account is not set"),
            (json!({"acount": "mine"}), "unknown field `acount`"),
            (json!({"account": "mine", "access_key": "a2V5", "sas_token": "sig=x"}), "mutually exclusive"),
        ] {
            assert!(open_store(settings).unwrap_err().contains(expected), "{expected}");
        }
    }
}
