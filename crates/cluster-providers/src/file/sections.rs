//! Sections of a cluster file, with their defaults.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::units::{read_duration, read_optional_duration, read_optional_size, read_present, read_variables, write_duration};

/// The section `workers`, or an entry of `pools`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map with keys such as `max`")]
pub struct WorkerPool {
    /// The number of workers that run even without work.
    pub min: u32,
    /// The highest number of workers.
    pub max: u32,
    /// The time without work after which a worker is stopped.
    #[serde(deserialize_with = "read_duration", serialize_with = "write_duration")]
    pub idle: Duration,
    /// The time after which a machine whose worker has not joined is terminated.
    #[serde(deserialize_with = "read_duration", serialize_with = "write_duration")]
    pub join_timeout: Duration,
    #[serde(deserialize_with = "read_optional_duration", serialize_with = "write_duration")]
    pub(crate) boot_time: Option<Duration>,
    /// The price of one worker.
    pub price_per_hour: Option<f64>,
    /// The cost of all workers in a calendar month at which the launched ones are terminated.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    pub monthly_spending_limit: Option<f64>,
    /// A worker's `--threads`.
    pub threads: Option<u32>,
    /// A worker's `--memory`, in bytes.
    #[serde(deserialize_with = "read_optional_size")]
    pub memory: Option<u64>,
    pub(crate) arguments: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "read_variables")]
    pub(crate) environment: BTreeMap<String, String>,
    /// Shell commands that run before each worker starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) setup: Vec<String>,
    /// The working directory of those commands and of pip, on the worker's machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) setup_directory: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    pub(crate) python: Option<PythonSettings>,
    /// The number of GPUs of a worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gpus: Option<u32>,
    /// The replacement of `aws.image` or `kubernetes.image`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) image: Option<String>,
    /// The replacement of `aws.disk_gib`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk_gib: Option<u32>,
    /// Fields to merge into the `PodSpec` after `kubernetes.worker_pod`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) pod: Map<String, Value>,
    /// EC2 instance types, in order of preference.
    pub(crate) types: Vec<String>,
    pub(crate) spot: bool,
    pub(crate) on_demand_fallback: bool,
    /// The price of a worker that is launched on demand for lack of a spot instance.
    pub on_demand_price_per_hour: Option<f64>,
}

impl Default for WorkerPool {
    fn default() -> Self {
        Self {
            min: 0,
            max: 0,
            idle: Duration::from_secs(300),
            join_timeout: Duration::from_secs(600),
            boot_time: None,
            price_per_hour: None,
            monthly_spending_limit: None,
            threads: None,
            memory: None,
            arguments: Vec::new(),
            environment: BTreeMap::new(),
            setup: Vec::new(),
            setup_directory: None,
            python: None,
            gpus: None,
            image: None,
            disk_gib: None,
            pod: Map::new(),
            types: Vec::new(),
            spot: false,
            on_demand_fallback: true,
            on_demand_price_per_hour: None,
        }
    }
}

impl WorkerPool {
    /// Returns the arguments of a launch, followed by those that this section sets.
    pub(crate) fn extend_arguments(&self, launch_arguments: &[String]) -> Vec<String> {
        let mut arguments = launch_arguments.to_vec();
        for (flag, value) in [("--threads", self.threads.map(u64::from)), ("--memory", self.memory)] {
            if let Some(value) = value {
                arguments.extend([flag.to_owned(), value.to_string()]);
            }
        }
        arguments.extend_from_slice(&self.arguments);
        if self.python.is_some() && !has_flag(&self.arguments, "--allow-python") {
            arguments.push("--allow-python".to_owned());
        }
        if let Some(count) = self.gpus.filter(|_| !has_flag(&self.arguments, "--gpus")) {
            let devices: Vec<String> = (0..count).map(|device| device.to_string()).collect();
            arguments.push(format!("--gpus={}", devices.join(",")));
        }
        arguments
    }

    /// Returns whether the workers have GPUs.
    pub fn has_gpus(&self) -> bool {
        self.gpus.is_some() || has_flag(&self.arguments, "--gpus")
    }

    /// Returns whether the workers run the Python code of a namespace.
    pub fn allows_python(&self, namespace: &str) -> bool {
        self.extend_arguments(&[]).iter().any(|argument| match argument.strip_prefix("--allow-python=") {
            Some(namespaces) => namespaces.split(',').any(|allowed| allowed == namespace || allowed == "*"),
            None => argument == "--allow-python",
        })
    }
}

/// Returns whether a command line has a flag, with or without `=VALUE`.
pub(crate) fn has_flag(arguments: &[String], flag: &str) -> bool {
    arguments.iter().any(|argument| argument.split('=').next() == Some(flag))
}

/// The section `workers.python`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map with keys such as `packages`")]
pub struct PythonSettings {
    pub(crate) interpreter: Option<String>,
    /// Arguments of `pip install`.
    pub(crate) packages: Vec<String>,
}

/// The section `ui`: a web UI on every coordinator, to which users sign in with API tokens.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map with keys such as `url`")]
pub struct UiSettings {
    pub(crate) url: String,
    pub(crate) port: u16,
    /// A path on the coordinators. The default is the coordinator's own certificate.
    pub(crate) certificate: Option<String>,
    pub(crate) key: Option<String>,
}

impl Default for UiSettings {
    fn default() -> Self {
        Self { url: String::new(), port: 7480, certificate: None, key: None }
    }
}

impl UiSettings {
    /// Returns the host of a valid `url`.
    pub(crate) fn host(&self) -> Option<String> {
        let url = url::Url::parse(&self.url).ok().filter(|url| url.scheme() == "https" && url.path() == "/")?;
        Some(url.host_str()?.trim_matches(['[', ']']).to_owned())
    }
}

/// The section `coordinators`, which only `sheaf cluster up` reads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map with keys such as `count`")]
pub struct CoordinatorGroup {
    pub(crate) count: usize,
    /// The name under which workers reach a coordinator on the operator's machine.
    pub(crate) host: Option<String>,
    pub(crate) port: u16,
    #[serde(rename = "type")]
    pub(crate) instance_type: Option<String>,
    pub(crate) price_per_hour: Option<f64>,
    pub(crate) arguments: Vec<String>,
    /// More names and addresses for the certificates, such as a load balancer's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) extra_hosts: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "read_variables")]
    pub(crate) environment: BTreeMap<String, String>,
}

impl Default for CoordinatorGroup {
    fn default() -> Self {
        Self {
            count: 1,
            host: None,
            port: 7433,
            instance_type: None,
            price_per_hour: None,
            arguments: Vec::new(),
            extra_hosts: Vec::new(),
            environment: BTreeMap::new(),
        }
    }
}

/// The section `local`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map")]
pub struct LocalSettings {
    /// The directory of the workers' PID files and log, which replicated coordinators must share.
    pub directory: Option<PathBuf>,
}

/// The section `command`. Each command is a program and its arguments.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map")]
pub struct CommandSettings {
    pub(crate) launch: Vec<String>,
    pub(crate) list: Vec<String>,
    pub(crate) terminate: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) diagnose: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) directory: Option<PathBuf>,
    #[serde(deserialize_with = "read_optional_duration", serialize_with = "write_duration")]
    pub(crate) timeout: Option<Duration>,
}
