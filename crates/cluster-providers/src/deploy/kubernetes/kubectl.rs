//! Calls of `kubectl` in the cluster's namespace, and port forwarding.

use std::io::{Seek as _, Write as _};
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, file_error};
use crate::http::RetryTimer;
use crate::kubernetes::status::{ObjectList, WarningEvent};
use crate::process::{CommandOutput, background_command, isolated_command, run_to_end};
use crate::provider::{CLUSTER_TAG, LAUNCH_TAG};

const KUBECTL_TIMEOUT: Duration = Duration::from_secs(600);
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(60);

fn list_global_flags(plan: &ClusterPlan) -> Vec<String> {
    let settings = &plan.file.kubernetes;
    let mut flags = vec![format!("--namespace={}", settings.namespace)];
    flags.extend(settings.context.iter().map(|context| format!("--context={context}")));
    flags
}

/// Runs `kubectl` with the given standard input, whatever its exit code.
pub(super) async fn try_run(plan: &ClusterPlan, arguments: &[&str], input: &str) -> Result<CommandOutput, ProviderError> {
    let failed = file_error("write a temporary file in", &plan.home.directory);
    let mut stdin = tempfile::tempfile_in(&plan.home.directory).map_err(&failed)?;
    stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind()).map_err(failed)?;
    let mut command = isolated_command("kubectl");
    command.args(list_global_flags(plan)).args(arguments).stdin(stdin);
    run_to_end(command, KUBECTL_TIMEOUT).await
}

/// Runs `kubectl` with the given standard input, and returns its output.
pub(in crate::deploy) async fn run(plan: &ClusterPlan, arguments: &[&str], input: &str) -> Result<String, ProviderError> {
    let output = try_run(plan, arguments, input).await?;
    if !output.status.success() {
        return Err(ProviderError::Transient(format!("`kubectl {}` failed: {}", arguments.join(" "), output.stderr)));
    }
    Ok(output.stdout)
}

/// Lists the cluster's objects of one kind, without the workers.
pub(super) async fn list<T: DeserializeOwned>(plan: &ClusterPlan, kind: &str) -> Result<Vec<T>, ProviderError> {
    let selector = format!("--selector={CLUSTER_TAG}={},!{LAUNCH_TAG}", plan.id);
    let text = run(plan, &["get", kind, selector.as_str(), "--output=json"], "").await?;
    Ok(serde_json::from_slice::<ObjectList<T>>(text.as_bytes())?.items)
}

/// Returns the last warning about the object whose `field`, such as `uid`, has this value.
pub(super) async fn find_warning(plan: &ClusterPlan, field: &str, value: &str) -> Result<Option<String>, ProviderError> {
    let selector = format!("--field-selector=type=Warning,involvedObject.{field}={value}");
    let text = run(plan, &["get", "events", selector.as_str(), "--output=json"], "").await?;
    Ok(serde_json::from_slice::<ObjectList<WarningEvent>>(text.as_bytes())?.describe_last())
}

/// Forwards a local port to a coordinator, and returns its address. If the pod is ready, it waits for the connection, so
/// that a working coordinator is not mistaken for a broken one.
pub(super) async fn forward_port(plan: &ClusterPlan, index: usize, is_ready: bool) -> Result<String, ProviderError> {
    let port = plan.file.coordinators.port;
    let local_port = usize::from(port) + index;
    let name = format!("port-forward-{index}");
    let processes = plan.home.processes();
    processes.stop(&name).await?;
    let log = processes.log_file(&name);
    std::fs::write(&log, "").map_err(file_error("truncate", &log))?;

    // `kubectl` exits when its pod is replaced.
    let mut command = background_command("/bin/sh");
    command.args(["-c", "while :; do kubectl \"$@\"; sleep 2; done", "sh"]).args(list_global_flags(plan));
    command.args(["port-forward", "--address=127.0.0.1"]).arg(format!("pod/{}-{index}", plan.id));
    command.arg(format!("{local_port}:{port}"));
    processes.start(&name, command, &name)?;

    let mut timer = RetryTimer::new(FORWARDING_TIMEOUT);
    loop {
        let text = std::fs::read_to_string(&log).map_err(file_error("read", &log))?;
        if !is_ready || text.contains("Forwarding from") {
            return Ok(format!("127.0.0.1:{local_port}"));
        }
        if !timer.has_time_left() {
            let reason = text.lines().last().unwrap_or("no answer");
            return Err(ProviderError::Transient(format!("`kubectl port-forward` from port {local_port} failed: {reason}")));
        }
        timer.pause().await;
    }
}
