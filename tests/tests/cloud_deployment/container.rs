//! Simulated containers: a command runs on a simulated host, in a read-only root directory with its volumes mounted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use sheaf_tests::ProcessOutput;
use sheaf_tests::process::run_to_completion;
use sheaf_tests::python::notebook_python;

use super::host::Host;
use super::{DEPLOY, until};

/// A directory of the host that is mounted in a container.
pub struct VolumeMount {
    pub source: PathBuf,
    pub target: String,
    pub is_read_only: bool,
}

/// The settings of a container, as a manifest or a Compose file gives them.
pub struct ContainerSpec {
    /// Replaces the image's entrypoint, unless it is empty.
    pub entrypoint: Vec<String>,
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub working_directory: String,
    pub mounts: Vec<VolumeMount>,
}

/// A container whose volumes are mounted.
pub struct SimulatedContainer<'a> {
    host: &'a Host,
    /// The name of its root directory, and the prefix of its other files, in the host's directory.
    name: String,
    pub spec: ContainerSpec,
}

impl<'a> SimulatedContainer<'a> {
    /// Creates a container. It can resolve the names that the host knows at this time.
    pub fn create(host: &'a Host, name: &str, spec: ContainerSpec) -> Self {
        let mut words = vec![format!("{DEPLOY}/vm/test/container.sh"), host.folder.join(name).display().to_string()];
        words.push(crate::program().to_owned());
        for mount in &spec.mounts {
            let mode = if mount.is_read_only { "ro" } else { "rw" };
            words.extend([mount.source.display().to_string(), mount.target.clone(), mode.to_owned()]);
        }
        host.run_ok(&quote_words(&words));
        Self { host, name: name.to_owned(), spec }
    }

    /// Returns a shell command that runs `command` in the container.
    fn enter(&self, command: &[impl AsRef<str>]) -> String {
        let root = self.host.folder.join(&self.name).display().to_string();
        let chroot = ["chroot", &root, "/usr/bin/env", "-i", "-C", &self.spec.working_directory];
        let variables: Vec<String> = self.spec.environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let image_variables = "PATH=/usr/local/bin:/usr/bin:/bin HOME=/home/sheaf";
        format!("{} {image_variables} {} {}", quote_words(&chroot), quote_words(&variables), quote_words(command))
    }

    fn main_command(&self) -> Vec<&str> {
        let image_entrypoint = self.spec.entrypoint.is_empty().then_some("sheaf");
        image_entrypoint.into_iter().chain(self.spec.entrypoint.iter().chain(&self.spec.arguments).map(String::as_str)).collect()
    }

    /// Runs a command in the container, like `kubectl exec`.
    pub fn exec(&self, command: &[impl AsRef<str>]) -> ProcessOutput {
        self.host.run(&self.enter(command))
    }

    /// Runs the container's own command, and checks that it succeeds.
    #[track_caller]
    pub fn run_once(&self) {
        self.exec(&self.main_command()).succeeded();
    }

    /// Starts the container's own command in the background.
    pub fn start(&self) {
        let (files, command) = (format!("$HOST_FOLDER/{}", self.name), self.enter(&self.main_command()));
        self.host.run_ok(&format!(
            "(exec >{files}.log 2>&1; {command} & echo $! >{files}.pid; code=0; wait $! || code=$?; echo $code >{files}.exit) &"
        ));
    }

    /// Returns the exit code as a line of text, which is empty while the container runs.
    fn read_exit_code(&self) -> String {
        self.host.read(&format!("{}.exit", self.name))
    }

    /// Waits until a probe succeeds. Panics as soon as the container exits.
    pub fn wait_for_probe(&self, probe: impl Fn() -> ProcessOutput) {
        until(&format!("a probe in {}", self.host.folder.display()), || {
            assert_eq!(self.read_exit_code(), "", "the container in {} has exited", self.host.folder.display());
            probe().code == 0
        });
    }

    /// Sends SIGTERM to the container's first process, and checks that it shuts down gracefully.
    pub fn stop(&self) {
        self.host.run_ok(&format!("kill -TERM $(cat $HOST_FOLDER/{}.pid)", self.name));
        until("a container to stop", || !self.read_exit_code().is_empty());
        assert_eq!(self.read_exit_code(), "0\n");
    }
}

fn quote_words(words: &[impl AsRef<str>]) -> String {
    words.iter().map(|word| format!("'{}'", word.as_ref().replace('\'', r"'\''"))).collect::<Vec<_>>().join(" ")
}

/// Returns the documents of YAML files in `deploy/`, with anchors and merge keys resolved.
pub fn load_yaml(files: &[&str]) -> Vec<Value> {
    let script = "import json, sys, yaml; json.dump([d for f in sys.argv[1:] for d in yaml.safe_load_all(open(f))], sys.stdout)";
    let mut python = Command::new(notebook_python());
    python.args(["-c", script]).args(files.iter().map(|file| Path::new(DEPLOY).join(file)));
    serde_json::from_str(&run_to_completion(python).succeeded().stdout).unwrap()
}

/// Returns the elements of a list that may be absent.
pub fn list_items(value: &Value) -> &[Value] {
    if value.is_null() { &[] } else { value.as_array().unwrap_or_else(|| panic!("expected a list, found {value}")) }
}

/// Returns a list of strings that may be absent.
pub fn list_strings(value: &Value) -> Vec<String> {
    list_items(value).iter().map(|item| item.as_str().unwrap().to_owned()).collect()
}
