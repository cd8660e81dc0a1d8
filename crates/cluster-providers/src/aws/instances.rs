//! EC2 instances: the requests that workers and coordinators have in common.

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::api::{AwsClient, AwsRequest, ItemSet};
use crate::error::{ProviderError, require};
use crate::file::AwsSettings;
use crate::http::{RETRY_PERIOD, RetryTimer};
use crate::provider::CLUSTER_TAG;

/// The states of an instance whose termination has not begun.
pub(crate) const LIVE_STATES: [&str; 4] = ["pending", "running", "stopping", "stopped"];
/// The tag with the hash of the settings that a coordinator was started with.
pub(crate) const SETTINGS_TAG: &str = "sheaf-settings";
/// The time that an instance or a volume may take to change its state.
pub(crate) const TRANSITION_PERIOD: Duration = Duration::from_secs(600);

/// The instances of one `RunInstances` request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct InstanceReservation {
    instances_set: ItemSet<Ec2Instance>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ec2Instance {
    pub(crate) instance_id: String,
    #[serde(default)]
    tag_set: ItemSet<ResourceTag>,
    #[serde(default)]
    pub(crate) image_id: String,
    #[serde(default)]
    pub(crate) architecture: String,
    #[serde(default)]
    pub(crate) key_name: String,
    #[serde(default)]
    pub(crate) root_device_name: String,
    instance_state: InstanceState,
    state_reason: Option<StateReason>,
    iam_instance_profile: Option<ProfileReference>,
}

#[derive(Deserialize)]
struct InstanceState {
    name: String,
}

#[derive(Deserialize)]
struct StateReason {
    #[serde(default)]
    message: String,
}

#[derive(Deserialize)]
struct ProfileReference {
    #[serde(default)]
    arn: String,
}

#[derive(Deserialize)]
struct ResourceTag {
    key: String,
    #[serde(default)]
    value: String,
}

impl Ec2Instance {
    pub(crate) fn request(&self, action: &'static str) -> AwsRequest {
        AwsRequest::ec2(action).with("InstanceId", &self.instance_id)
    }

    pub(crate) fn is_started(&self) -> bool {
        matches!(self.instance_state.name.as_str(), "pending" | "running")
    }

    /// Returns the state, with EC2's reason for it.
    pub(crate) fn describe_state(&self) -> String {
        let state = format!("{} is {}", self.instance_id, self.instance_state.name);
        match &self.state_reason {
            Some(reason) if !reason.message.is_empty() => format!("{state}: {}", reason.message),
            _ => state,
        }
    }

    pub(crate) fn profile_name(&self) -> &str {
        self.iam_instance_profile.as_ref().and_then(|profile| profile.arn.rsplit('/').next()).unwrap_or_default()
    }

    pub(crate) fn tag(&self, key: &str) -> Option<&str> {
        self.tag_set.item.iter().find(|tag| tag.key == key).map(|tag| tag.value.as_str())
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MachineImage {
    pub(crate) image_id: String,
    #[serde(default)]
    pub(crate) name: String,
    pub(crate) architecture: String,
    root_device_name: String,
    #[serde(default)]
    block_device_mapping: ItemSet<ImageDevice>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImageDevice {
    device_name: String,
    ebs: Option<ImageSnapshot>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImageSnapshot {
    volume_size: Option<u32>,
    snapshot_id: Option<String>,
    #[serde(default)]
    encrypted: bool,
}

impl MachineImage {
    /// Returns the smallest size of a root volume in GiB.
    pub(crate) fn root_size(&self) -> u32 {
        let root = self.block_device_mapping.item.iter().find(|device| device.device_name == self.root_device_name);
        root.and_then(|device| device.ebs.as_ref()?.volume_size).unwrap_or(1)
    }

    pub(crate) fn list_encrypted_snapshots(&self) -> Vec<&str> {
        let snapshots = self.block_device_mapping.item.iter().filter_map(|device| device.ebs.as_ref());
        snapshots.filter(|snapshot| snapshot.encrypted).filter_map(|snapshot| snapshot.snapshot_id.as_deref()).collect()
    }
}

pub(crate) async fn describe_image(client: &AwsClient, settings: &AwsSettings) -> Result<MachineImage, ProviderError> {
    let id = require(&settings.image, "aws.image", "the ID of a machine image")?;
    let mut images: Vec<MachineImage> = client.describe(&AwsRequest::ec2("DescribeImages").with("ImageId.1", id)).await?;
    images.pop().ok_or_else(|| ProviderError::Invalid(format!("the image {id} is not in {}", settings.region)))
}

/// Returns a `Describe` request for the resources that carry a cluster's ID.
pub(crate) fn describe_owned(action: &'static str, cluster_id: &str) -> AwsRequest {
    AwsRequest::ec2(action).with_filter(&format!("tag:{CLUSTER_TAG}"), &[cluster_id])
}

/// Returns the request for a cluster's instances in the given states.
pub(crate) fn describe_instances(cluster_id: &str, states: &[&str]) -> AwsRequest {
    describe_owned("DescribeInstances", cluster_id).with_filter("instance-state-name", states).with("MaxResults", 1000)
}

pub(crate) async fn list_instances(client: &AwsClient, request: &AwsRequest) -> Result<Vec<Ec2Instance>, ProviderError> {
    let reservations: Vec<InstanceReservation> = client.describe(request).await?;
    Ok(reservations.into_iter().flat_map(|reservation| reservation.instances_set.item).collect())
}

impl InstanceReservation {
    pub(super) fn into_instance(mut self) -> Result<Ec2Instance, ProviderError> {
        self.instances_set.item.pop().ok_or_else(|| ProviderError::Transient("RunInstances returned no instance".to_owned()))
    }
}

/// Launches an instance whose role or network interface may have been created a moment ago.
pub(crate) async fn run_instance(client: &AwsClient, request: &AwsRequest) -> Result<Ec2Instance, ProviderError> {
    request.parse_response::<InstanceReservation>(&client.call_after_change(request, &[]).await?)?.into_instance()
}

/// Waits until an instance is in one of the states, and fails with EC2's reason if it has come to rest in another.
pub(crate) async fn wait_for_state(
    client: &AwsClient,
    instance: &Ec2Instance,
    states: &[&str],
) -> Result<Ec2Instance, ProviderError> {
    let request = AwsRequest::ec2("DescribeInstances").with_filter("instance-id", &[instance.instance_id.as_str()]);
    let start = Instant::now();
    let mut timer = RetryTimer::new(TRANSITION_PERIOD);
    while timer.has_time_left() {
        if let Some(current) = list_instances(client, &request).await?.pop() {
            let state = current.instance_state.name.as_str();
            if states.contains(&state) {
                return Ok(current);
            }
            // An instance that has just been started may still be listed as stopped.
            if state == "terminated" || (state == "stopped" && start.elapsed() > RETRY_PERIOD) {
                return Err(ProviderError::Transient(current.describe_state()));
            }
        }
        timer.pause().await;
    }
    Err(ProviderError::Transient(format!("{} is not {} yet", instance.instance_id, states.join(" or "))))
}

/// Returns the instance IDs of a cluster's coordinators in the given states.
pub(crate) async fn list_coordinators(
    client: &AwsClient,
    cluster_id: &str,
    states: &[&str],
) -> Result<Vec<String>, ProviderError> {
    let instances = list_instances(client, &describe_instances(cluster_id, states)).await?;
    Ok(instances
        .into_iter()
        .filter(|instance| instance.tag(SETTINGS_TAG).is_some())
        .map(|instance| instance.instance_id)
        .collect())
}

pub(crate) async fn terminate_instances(client: &AwsClient, instances: &[Ec2Instance]) -> Result<(), ProviderError> {
    let ids: Vec<String> = instances.iter().map(|instance| instance.instance_id.clone()).collect();
    // The limit is 1,000 IDs, and the reference recommends smaller batches.
    for batch in ids.chunks(100) {
        client.call(&AwsRequest::ec2("TerminateInstances").with_list("InstanceId", batch)).await?;
    }
    Ok(())
}

/// Returns a request for one instance with IMDSv2 and an encrypted disk.
pub(crate) fn build_run_request(settings: &AwsSettings, image: &MachineImage) -> AwsRequest {
    AwsRequest::ec2("RunInstances")
        .with("ImageId", &image.image_id)
        .with("MinCount", 1)
        .with("MaxCount", 1)
        .with("MetadataOptions.HttpEndpoint", "enabled")
        .with("MetadataOptions.HttpTokens", "required")
        .with("BlockDeviceMapping.1.DeviceName", &image.root_device_name)
        .with("BlockDeviceMapping.1.Ebs.VolumeType", "gp3")
        .with("BlockDeviceMapping.1.Ebs.VolumeSize", settings.disk_size())
        .with("BlockDeviceMapping.1.Ebs.Encrypted", true)
        .with_optional("BlockDeviceMapping.1.Ebs.KmsKeyId", settings.disk_kms_key.as_deref())
        .with_optional("KeyName", settings.key_name.as_deref())
}
