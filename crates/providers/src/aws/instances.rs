//! EC2 instances: the requests that workers and coordinators have in common.

use serde::Deserialize;

use super::api::{AwsClient, AwsRequest, ItemSet};
use crate::error::{ProviderError, require};
use crate::file::AwsSettings;
use crate::provider::CLUSTER_TAG;

/// The states of an instance whose termination has not begun.
pub(crate) const LIVE_STATES: [&str; 4] = ["pending", "running", "stopping", "stopped"];
/// The tag with the hash of the settings that a coordinator was started with.
pub(crate) const SETTINGS_TAG: &str = "sheaf-settings";
const DEFAULT_DISK_GIB: u32 = 100;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InstancePage {
    reservation_set: ItemSet<InstanceReservation>,
    #[serde(default)]
    next_token: String,
}

/// The instances of one `RunInstances` request.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct InstanceReservation {
    pub(super) instances_set: ItemSet<Ec2Instance>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ec2Instance {
    pub(crate) instance_id: String,
    #[serde(default)]
    tag_set: ItemSet<ResourceTag>,
}

#[derive(Deserialize)]
struct ResourceTag {
    key: String,
    #[serde(default)]
    value: String,
}

impl Ec2Instance {
    pub(crate) fn tag(&self, key: &str) -> Option<&str> {
        self.tag_set.item.iter().find(|tag| tag.key == key).map(|tag| tag.value.as_str())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImageList {
    images_set: ItemSet<MachineImage>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MachineImage {
    image_id: String,
    root_device_name: String,
}

pub(crate) async fn describe_image(client: &AwsClient, settings: &AwsSettings) -> Result<MachineImage, ProviderError> {
    let id = require(&settings.image, "aws.image", "the ID of a machine image")?;
    let mut images: ImageList = client.fetch(&AwsRequest::ec2("DescribeImages").with("ImageId.1", id)).await?;
    images.images_set.item.pop().ok_or_else(|| ProviderError::Invalid(format!("the image {id} is not in {}", settings.region)))
}

/// Returns a `Describe` request for the resources that carry a cluster's ID.
pub(crate) fn describe_owned(action: &'static str, cluster_id: &str) -> AwsRequest {
    AwsRequest::ec2(action).with_filter(&format!("tag:{CLUSTER_TAG}"), &[cluster_id])
}

/// Returns the request for a cluster's instances in the given states.
pub(crate) fn describe_instances(cluster_id: &str, states: &[&str]) -> AwsRequest {
    describe_owned("DescribeInstances", cluster_id).with_filter("instance-state-name", states).with("MaxResults", 1000)
}

/// Reads all pages of a request from [`describe_instances`]. Even an empty page may have a successor.
pub(crate) async fn list_instances(client: &AwsClient, first_request: &AwsRequest) -> Result<Vec<Ec2Instance>, ProviderError> {
    let mut instances = Vec::new();
    let mut request = first_request.clone();
    loop {
        let page: InstancePage = client.fetch(&request).await?;
        instances.extend(page.reservation_set.item.into_iter().flat_map(|reservation| reservation.instances_set.item));
        if page.next_token.is_empty() {
            return Ok(instances);
        }
        request = first_request.clone().with("NextToken", page.next_token);
    }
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

/// Returns a request for one instance with IMDSv2 and an encrypted disk, which is deleted with it.
pub(crate) fn build_run_request(settings: &AwsSettings, image: &MachineImage, tags: &[(&str, &str)]) -> AwsRequest {
    let request = AwsRequest::ec2("RunInstances")
        .with("ImageId", &image.image_id)
        .with("MinCount", 1)
        .with("MaxCount", 1)
        .with("MetadataOptions.HttpEndpoint", "enabled")
        .with("MetadataOptions.HttpTokens", "required")
        .with("BlockDeviceMapping.1.DeviceName", &image.root_device_name)
        .with("BlockDeviceMapping.1.Ebs.VolumeType", "gp3")
        .with("BlockDeviceMapping.1.Ebs.VolumeSize", settings.disk_gib.unwrap_or(DEFAULT_DISK_GIB))
        .with("BlockDeviceMapping.1.Ebs.Encrypted", true)
        .with("BlockDeviceMapping.1.Ebs.DeleteOnTermination", true)
        .with_tags("instance", tags)
        .with_tags("volume", tags);
    match &settings.key_name {
        Some(name) => request.with("KeyName", name),
        None => request,
    }
}
