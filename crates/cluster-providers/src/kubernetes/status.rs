//! Pod status: the fields of pods and events that tell why a container does not run.

use std::collections::BTreeMap;

use serde::Deserialize;
use sheaf_data_storage::timestamp::{format_rfc3339, now_ns};

use super::pod::CONTAINER_NAME;

/// The reasons for which a container waits during a normal start.
const NORMAL_REASONS: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];

/// The reasons that the kubelet may overcome by itself, as after an outage of the registry.
const RETRIED_REASONS: [&str; 5] =
    ["ErrImagePull", "ImagePullBackOff", "RegistryUnavailable", "CreateContainerError", "CreateContainerConfigError"];

/// The time that it gets for that. It repeats a pull after 10, 20 and 40 seconds.
const RETRY_PERIOD_NS: i64 = 90_000_000_000;

#[derive(Deserialize)]
pub(crate) struct ObjectList<T> {
    pub(crate) items: Vec<T>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ObjectMetadata {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    creation_timestamp: Option<String>,
    pub(crate) deletion_timestamp: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct ListedPod {
    pub(crate) metadata: ObjectMetadata,
    status: PodStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodStatus {
    phase: String,
    /// When the kubelet accepted the pod.
    start_time: Option<String>,
    reason: String,
    message: String,
    conditions: Vec<PodCondition>,
    init_container_statuses: Vec<ContainerStatus>,
    container_statuses: Vec<ContainerStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
    reason: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerStatus {
    name: String,
    restart_count: u32,
    state: ContainerState,
    last_state: ContainerState,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerState {
    waiting: Option<StateDetails>,
    terminated: Option<StateDetails>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StateDetails {
    reason: String,
    /// After a failure, the kubelet puts the end of the container's log here.
    message: String,
    exit_code: i32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct WarningEvent {
    reason: String,
    message: String,
}

impl ObjectList<WarningEvent> {
    /// Describes the newest warning. Events are listed by their names, which end with the time.
    pub(crate) fn describe_last(&self) -> Option<String> {
        self.items.last().map(|event| format!("{}: {}", event.reason, event.message))
    }
}

impl ContainerStatus {
    /// Returns how the container has failed, unless it runs again.
    fn find_crash(&self) -> Option<&StateDetails> {
        let previous = self.last_state.terminated.as_ref().filter(|_| self.state.waiting.is_some());
        self.state.terminated.as_ref().or(previous).filter(|end| end.exit_code != 0)
    }

    fn find_obstacle(&self) -> Option<&StateDetails> {
        self.state.waiting.as_ref().filter(|wait| !NORMAL_REASONS.contains(&wait.reason.as_str()))
    }

    fn describe_problem(&self) -> Option<String> {
        match self.find_crash() {
            Some(end) => Some(format!("{}: the container `{}` exited with code {}", end.reason, self.name, end.exit_code)),
            None => self.find_obstacle().map(|wait| format!("{}: {}", wait.reason, wait.message)),
        }
    }
}

impl ListedPod {
    fn containers(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.status.init_container_statuses.iter().chain(&self.status.container_statuses)
    }

    fn find_condition(&self, kind: &str, status: &str) -> Option<&PodCondition> {
        self.status.conditions.iter().find(|condition| condition.kind == kind && condition.status == status)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.status.phase == "Pending"
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.metadata.deletion_timestamp.is_none() && self.find_condition("Ready", "True").is_some()
    }

    /// Returns whether Sheaf's process has ended. A sidecar can keep the pod running after that.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
            || self.containers().any(|container| container.name == CONTAINER_NAME && container.state.terminated.is_some())
    }

    /// Returns whether a container cannot be created even after retries, or has failed again after a restart.
    pub(crate) fn is_failing(&self) -> bool {
        // Kubernetes writes times in UTC and to the second, so they are ordered like their texts.
        let started = self.status.start_time.as_ref().or(self.metadata.creation_timestamp.as_ref());
        let is_new = started.is_some_and(|time| *time > format_rfc3339(now_ns() - RETRY_PERIOD_NS));
        let is_final = |wait: &StateDetails| !is_new || !RETRIED_REASONS.contains(&wait.reason.as_str());
        self.containers().any(|container| {
            container.find_obstacle().is_some_and(is_final) || (container.restart_count > 0 && container.find_crash().is_some())
        })
    }

    /// Returns why the pod is stuck or has stopped. An eviction comes before the exit that it caused.
    pub(crate) fn describe_problem(&self) -> Option<String> {
        if !self.status.reason.is_empty() {
            return Some(format!("{}: {}", self.status.reason, self.status.message));
        }
        match self.find_condition("DisruptionTarget", "True").or_else(|| self.find_condition("PodScheduled", "False")) {
            Some(condition) => Some(format!("{}: {}", condition.reason, condition.message)),
            None => self.containers().find_map(ContainerStatus::describe_problem),
        }
    }

    /// Returns the end of the log of a container that has failed, or nothing.
    pub(crate) fn crash_log(&self) -> &str {
        self.containers().find_map(ContainerStatus::find_crash).map_or("", |end| end.message.trim_end())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failed_pull_counts_only_after_the_kubelet_has_retried_it() {
        for (reason, age_seconds, is_failing) in [
            ("ErrImagePull", 5, false),
            ("ImagePullBackOff", 30, false),
            ("ImagePullBackOff", 120, true),
            ("InvalidImageName", 5, true),
            ("ContainerCreating", 120, false),
        ] {
            let started = format_rfc3339(now_ns() - age_seconds * 1_000_000_000);
            let status = json!({"startTime": started, "containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
            let pod = ListedPod::deserialize(json!({"metadata": {}, "status": status})).unwrap();
            assert_eq!(pod.is_failing(), is_failing, "{reason} after {age_seconds} s");
        }
    }
}
