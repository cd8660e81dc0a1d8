//! The kinds of object stores. A new one is a file, its line in [`ALL`] and nothing else.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use object_store::{ClientOptions, ObjectStore, RetryConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{azure, gcs, s3, web};

/// A kind of object store, known by the scheme of its locations.
pub(super) struct Kind {
    /// The scheme of canonical locations.
    pub(super) scheme: &'static str,
    /// Other schemes that people write for it.
    pub(super) also: &'static [&'static str],
    /// Locations are URLs as browsers know them; there is nothing but files that can be read.
    pub(super) is_web: bool,
    /// Opens a bucket, container or server by its name.
    pub(super) open: fn(place: &str, access: &Access, environment: Environment<'_>) -> Opened,
}

/// A store, or what is wrong with its settings.
pub(super) type Opened = Result<Arc<dyn ObjectStore>, String>;

/// All kinds.
pub(super) static ALL: [&Kind; 5] = [&s3::KIND, &gcs::KIND, &azure::KIND, &web::HTTPS, &web::HTTP];

/// The kind that a scheme stands for.
pub(super) fn of(scheme: &str) -> Option<&'static Kind> {
    ALL.iter().copied().find(|kind| kind.scheme == scheme || kind.also.contains(&scheme))
}

/// Variables of the process.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Settings of the access to a store; which there are is for its kind to say.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Access(BTreeMap<String, Value>);

impl fmt::Debug for Access {
    /// Names alone: values may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Access {
    /// Whatever the environment of the process holds for this kind of store.
    pub(super) fn of_environment() -> Self {
        Self(BTreeMap::from([("credentials".to_owned(), Value::from("environment"))]))
    }

    /// The settings as a kind knows them; unknown ones are refused by name.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_value(Value::Object(self.0.clone().into_iter().collect())).map_err(|e| e.to_string())
    }
}

/// Where the credentials of a cloud come from that do not stand in the settings. Without any, requests are not signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Credentials {
    /// Variables of the process and the files of the cloud's own tools, as those find them.
    Environment,
    /// The role of this machine or container: its cloud is asked. Nobody is asked unless this is said.
    Role,
}

/// How requests are made again that failed for a while.
pub(super) fn retry() -> RetryConfig {
    RetryConfig { max_retries: 8, retry_timeout: Duration::from_secs(180), ..RetryConfig::default() }
}

/// What all clients have in common; how long they wait is for [`super::patience`] to say.
pub(super) fn client(allow_http: bool) -> ClientOptions {
    ClientOptions::new().with_allow_http(allow_http).with_timeout_disabled()
}
