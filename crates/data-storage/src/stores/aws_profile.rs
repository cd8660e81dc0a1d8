//! AWS profiles from `~/.aws/credentials` and `~/.aws/config`. The files are reread periodically, because login tools
//! write new keys to them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::backends::EnvLookup;

/// The time for which keys are cached before the files are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Entries that make the AWS tools obtain credentials in a way that Sheaf does not support.
const INDIRECT_CREDENTIALS: [&str; 4] = ["role_arn", "sso_session", "sso_start_url", "credential_process"];

/// The settings of a profile.
#[derive(Debug)]
pub(super) struct AwsProfile {
    /// `None` if the profile has no credentials, and an error if it has credentials that cannot be used.
    pub(super) keys: Result<Option<ProfileCredentials>, String>,
    pub(super) region: Option<String>,
    pub(super) endpoint: Option<String>,
}

/// A credential provider that reads the keys of a profile from its files.
#[derive(Debug)]
pub(super) struct ProfileCredentials {
    name: String,
    /// The credentials file and the config file.
    files: [PathBuf; 2],
    /// The time at which the keys were last read, and the keys.
    cached: Mutex<(Instant, Arc<AwsCredential>)>,
}

/// Returns the named profile, else the one in `AWS_PROFILE`, else `default`. Only `default` may be missing.
pub(super) fn load_profile(name: Option<&str>, environment: EnvLookup<'_>) -> Result<AwsProfile, String> {
    let explicit_name = name.map(str::to_owned).or_else(|| environment("AWS_PROFILE"));
    let home = || PathBuf::from(environment("HOME").unwrap_or_default()).join(".aws");
    let file =
        |variable: &str, default_name: &str| environment(variable).map_or_else(|| home().join(default_name), PathBuf::from);
    let files = [file("AWS_SHARED_CREDENTIALS_FILE", "credentials"), file("AWS_CONFIG_FILE", "config")];
    let profile_name = explicit_name.clone().unwrap_or_else(|| "default".to_owned());
    let entries = read_profile_entries(&files, &profile_name);
    if let Some(name) = explicit_name.filter(|_| entries.is_empty()) {
        return Err(format!("AWS profile `{name}` not found in {} or {}", files[0].display(), files[1].display()));
    }
    let (region, endpoint) = (entries.get("region").cloned(), entries.get("endpoint_url").cloned());
    let has_credentials = entries.keys().any(|key| key.starts_with("aws_") || INDIRECT_CREDENTIALS.contains(&key.as_str()));
    let initial_credentials = has_credentials.then(|| static_credentials(&profile_name, &entries)).transpose();
    let keys = initial_credentials.map(|initial_credentials| {
        initial_credentials.map(|initial_credentials| ProfileCredentials {
            name: profile_name,
            files,
            cached: Mutex::new((Instant::now(), Arc::new(initial_credentials))),
        })
    });
    Ok(AwsProfile { keys, region, endpoint })
}

/// Returns the entries of a profile in both files. The first file takes precedence.
fn read_profile_entries(files: &[PathBuf; 2], name: &str) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::new();
    for file in files {
        // A missing or unreadable file has no profiles.
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let mut in_profile = false;
        // Parse the INI format. Comments and indented lines, which hold nested settings, are skipped.
        for line in text.lines() {
            if let Some(section) = line.trim().strip_prefix('[').and_then(|rest| rest.split(']').next()) {
                in_profile = section.trim().strip_prefix("profile ").unwrap_or(section).trim() == name;
            } else if let Some((key, value)) =
                line.split_once('=').filter(|_| in_profile && !line.starts_with(['#', ';', ' ', '\t']))
            {
                entries.entry(key.trim().to_ascii_lowercase()).or_insert_with(|| value.trim().to_owned());
            }
        }
    }
    entries
}

/// Returns the access keys among the entries of a profile.
fn static_credentials(name: &str, entries: &BTreeMap<String, String>) -> Result<AwsCredential, String> {
    let entry = |key: &str| entries.get(key).cloned();
    match (entry("aws_access_key_id"), entry("aws_secret_access_key")) {
        (Some(key_id), Some(secret_key)) => Ok(AwsCredential { key_id, secret_key, token: entry("aws_session_token") }),
        _ => Err(format!(
            "AWS profile `{name}` has no access keys; run `aws configure export-credentials --profile {name} --format \
             env`, set the variables that it prints, and use `credentials: environment`"
        )),
    }
}

#[async_trait]
impl CredentialProvider for ProfileCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.0.elapsed() > REFRESH_INTERVAL {
            // If the keys were removed from the files, keep using the old ones until the store rejects them.
            let refreshed = static_credentials(&self.name, &read_profile_entries(&self.files, &self.name))
                .map_or_else(|_| Arc::clone(&cached.1), Arc::new);
            *cached = (Instant::now(), refreshed);
        }
        Ok(Arc::clone(&cached.1))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn aws_profiles_are_parsed_and_refreshed() {
        let home_dir = tempfile::tempdir().unwrap();
        let aws = home_dir.path().join(".aws");
        std::fs::create_dir(&aws).unwrap();
        let credentials = "# mine\n[default]\naws_access_key_id = one\naws_secret_access_key=a+b/c==\n\n[work]\naws_access_key_id = two\n\
                           aws_secret_access_key = s\naws_session_token = t\n";
        std::fs::write(aws.join("credentials"), credentials).unwrap();
        let config = "[default]\nregion = eu-west-1\n[profile work]\nregion = us-west-2\ns3 =\n  addressing_style = virtual\n\
                      endpoint_url = http://127.0.0.1:9000\n[profile sso]\nsso_session = x\n";
        std::fs::write(aws.join("config"), config).unwrap();
        let home = home_dir.path().to_str().unwrap().to_owned();
        let load = |name: Option<&str>, env_profile: Option<&str>| {
            let environment = |variable: &str| match variable {
                "HOME" => Some(home.clone()),
                "AWS_PROFILE" => env_profile.map(str::to_owned),
                _ => None,
            };
            load_profile(name, &environment)
        };
        let default = load(None, None).unwrap();
        let default_keys = default.keys.unwrap().unwrap();
        let keys = default_keys.get_credential().await.unwrap();
        assert_eq!((keys.key_id.as_str(), keys.secret_key.as_str(), keys.token.as_deref()), ("one", "a+b/c==", None));
        assert_eq!((default.region.as_deref(), default.endpoint), (Some("eu-west-1"), None));
        let work_profile = load(None, Some("work")).unwrap();
        assert_eq!(work_profile.keys.unwrap().unwrap().get_credential().await.unwrap().token.as_deref(), Some("t"));
        assert_eq!(
            (work_profile.region.as_deref(), work_profile.endpoint.as_deref()),
            (Some("us-west-2"), Some("http://127.0.0.1:9000"))
        );
        assert!(load(Some("sso"), None).unwrap().keys.unwrap_err().contains("export-credentials --profile sso"));
        assert!(load(Some("none"), None).unwrap_err().contains("profile `none` not found"));
        // A new login writes new keys.
        std::fs::write(aws.join("credentials"), credentials.replace("one", "new")).unwrap();
        default_keys.cached.lock().unwrap().0 -= REFRESH_INTERVAL * 2;
        assert_eq!(default_keys.get_credential().await.unwrap().key_id, "new");
    }
}
