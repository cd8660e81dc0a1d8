//! Coordinator disks: EBS root volumes, which hold the Raft log and outlive their instances.

use serde::Deserialize;

use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::aws::instances::{Ec2Instance, TRANSITION_PERIOD, describe_owned};
use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;
use crate::http::RetryTimer;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct EbsVolume {
    pub(super) volume_id: String,
    pub(super) size: u32,
    #[serde(default)]
    pub(super) kms_key_id: String,
    status: String,
    #[serde(default)]
    attachment_set: ItemSet<VolumeAttachment>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VolumeAttachment {
    instance_id: String,
    status: String,
    delete_on_termination: bool,
}

impl EbsVolume {
    /// Returns whether the volume outlives its instance. Those of Sheaf 0.4 do not.
    pub(super) fn is_kept(&self) -> bool {
        !self.attachment_set.item.iter().any(|attachment| attachment.delete_on_termination)
    }

    pub(super) fn find_attachment(&self, instance: &Ec2Instance) -> Option<&str> {
        let attachment = self.attachment_set.item.iter().find(|attachment| attachment.instance_id == instance.instance_id);
        attachment.map(|attachment| attachment.status.as_str())
    }
}

/// Returns the name of the disk with which a replacement instance is launched, before it gets the coordinator's.
pub(super) fn temporary_name(name: &str) -> String {
    format!("{name}-temporary")
}

fn describe_disks(plan: &ClusterPlan, name: &str) -> AwsRequest {
    describe_owned("DescribeVolumes", &plan.id).with_filter("tag:Name", &[name])
}

async fn list_disks(client: &AwsClient, plan: &ClusterPlan, name: &str) -> Result<Vec<EbsVolume>, ProviderError> {
    client.describe(&describe_disks(plan, name).with_filter("status", &["creating", "available", "in-use"])).await
}

pub(super) async fn find_disk(client: &AwsClient, plan: &ClusterPlan, name: &str) -> Result<Option<EbsVolume>, ProviderError> {
    let mut disks = list_disks(client, plan, name).await?;
    // A member that starts from an old copy of its disk can lose acknowledged writes.
    if let [first, second, ..] = disks.as_slice() {
        return Err(ProviderError::Invalid(format!(
            "the volumes {} and {} are both named {name}; rename the one that the coordinator did not use last",
            first.volume_id, second.volume_id
        )));
    }
    Ok(disks.pop())
}

async fn wait_for_disk(
    client: &AwsClient,
    disk: &EbsVolume,
    condition: impl Fn(&EbsVolume) -> bool + Send + Sync,
) -> Result<(), ProviderError> {
    let request = AwsRequest::ec2("DescribeVolumes").with("VolumeId.1", &disk.volume_id);
    let mut timer = RetryTimer::new(TRANSITION_PERIOD);
    while timer.has_time_left() {
        if client.describe::<EbsVolume>(&request).await?.iter().any(&condition) {
            return Ok(());
        }
        timer.pause().await;
    }
    Err(ProviderError::Transient(format!("the attachment of the volume {} has not changed in time", disk.volume_id)))
}

pub(super) async fn keep_disk(client: &AwsClient, instance: &Ec2Instance, disk: &EbsVolume) -> Result<(), ProviderError> {
    let request = instance
        .request("ModifyInstanceAttribute")
        .with("BlockDeviceMapping.1.DeviceName", &instance.root_device_name)
        .with("BlockDeviceMapping.1.Ebs.DeleteOnTermination", false);
    client.apply(&request, &[]).await?;
    wait_for_disk(client, disk, EbsVolume::is_kept).await
}

/// Replaces the temporary root volume of a stopped instance with the disk of the coordinator `name`.
pub(super) async fn attach_disk(
    client: &AwsClient,
    plan: &ClusterPlan,
    name: &str,
    instance: &Ec2Instance,
    disk: &EbsVolume,
) -> Result<(), ProviderError> {
    let build_request = |action: &'static str, volume: &EbsVolume| {
        instance.request(action).with("VolumeId", &volume.volume_id).with("Device", &instance.root_device_name)
    };
    for temporary in list_disks(client, plan, &temporary_name(name)).await? {
        if temporary.find_attachment(instance).is_some() {
            client.apply(&build_request("DetachVolume", &temporary), &["IncorrectState"]).await?;
            wait_for_disk(client, &temporary, |volume| volume.status == "available").await?;
        }
    }
    delete_disks(client, plan, &temporary_name(name)).await?;

    if disk.find_attachment(instance).is_none() {
        wait_for_disk(client, disk, |volume| volume.status == "available").await?;
        client.apply(&build_request("AttachVolume", disk), &["VolumeInUse"]).await?;
    }
    wait_for_disk(client, disk, |volume| volume.find_attachment(instance) == Some("attached")).await
}

pub(super) async fn delete_disks(client: &AwsClient, plan: &ClusterPlan, name: &str) -> Result<(), ProviderError> {
    for disk in client.describe::<EbsVolume>(&describe_disks(plan, name)).await? {
        if disk.is_kept() && !matches!(disk.status.as_str(), "deleting" | "deleted") {
            client.apply(&AwsRequest::ec2("DeleteVolume").with("VolumeId", &disk.volume_id), &["InvalidVolume.NotFound"]).await?;
        }
    }
    Ok(())
}
