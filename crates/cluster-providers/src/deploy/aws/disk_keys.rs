//! KMS keys of the workers' disks. EC2 uses them with the rights of its caller, and otherwise terminates the instance.

use serde::Deserialize;

use crate::aws::api::{AwsClient, AwsRequest};
use crate::aws::instances::describe_image;
use crate::deploy::deployer::ProgressCallback;
use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;

/// The key that AWS manages, whose policy admits everyone in the account.
const AWS_MANAGED_KEY: &str = "alias/aws/ebs";

/// A snapshot, or the response to `GetEbsDefaultKmsKeyId`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyReference {
    #[serde(default)]
    kms_key_id: String,
}

async fn find_default_key(client: &AwsClient, plan: &ClusterPlan) -> Result<Vec<KeyReference>, ProviderError> {
    let request = AwsRequest::ec2("GetEbsDefaultKmsKeyId");
    let text = match plan.file.aws.endpoint {
        None => client.call(&request).await?,
        // An emulator reports an action that it lacks as a server error.
        Some(_) => client
            .call_once(&request)
            .await
            .map_err(|failure| ProviderError::Invalid(ProviderError::from(failure).to_string()))?,
    };
    Ok(vec![request.parse_response(&text)?])
}

/// Returns the ARNs of the keys that were found, and warns if the operator may not ask or the answer is no ARN.
fn accept_keys(found: Result<Vec<KeyReference>, ProviderError>, warn: impl Fn(&str)) -> Result<Vec<String>, ProviderError> {
    let mut keys: Vec<String> = match found {
        Ok(references) => references.into_iter().map(|reference| reference.kms_key_id).collect(),
        Err(ProviderError::Invalid(reason)) => {
            warn(&reason);
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    keys.retain(|key| !key.ends_with(AWS_MANAGED_KEY));
    // A policy cannot name a key by its alias.
    if let Some(alias) = keys.iter().find(|key| !key.contains(":key/")) {
        warn(&format!("EC2 calls it `{alias}`"));
    }
    keys.retain(|key| key.contains(":key/"));
    Ok(keys)
}

/// Returns the ARNs of the keys that a launch needs: that of the new disk, and those of an encrypted image.
pub(super) async fn list_disk_keys(
    client: &AwsClient,
    plan: &ClusterPlan,
    progress: ProgressCallback,
) -> Result<Vec<String>, ProviderError> {
    let aws = &plan.file.aws;
    let mut keys = match &aws.disk_kms_key {
        Some(key) => vec![key.clone()],
        None => accept_keys(find_default_key(client, plan).await, |reason| {
            progress(&format!(
                "warning: the account's default key for disks is unknown; if it is customer managed, workers start only if you \
                 set `aws.disk_kms_key` to its ARN: {reason}"
            ));
        })?,
    };

    // The default image is public, and so not encrypted.
    for (_, file) in &plan.file.split_pools() {
        if file.aws.image.is_none() {
            continue;
        }
        let image = describe_image(client, &file.aws).await?;
        let snapshots = image.list_encrypted_snapshots();
        if snapshots.is_empty() {
            continue;
        }
        let request = AwsRequest::ec2("DescribeSnapshots").with_list("SnapshotId", &snapshots);
        keys.extend(accept_keys(client.describe(&request).await, |reason| {
            progress(&format!(
                "warning: the key of `aws.image` is unknown; if it is customer managed, allow its use with `aws.policies`: {reason}"
            ));
        })?);
        if file.workers.spot {
            progress(
                "note: `aws.image` is encrypted; if its key is customer managed, grant it to the role AWSServiceRoleForEC2Spot",
            );
        }
    }
    keys.sort();
    keys.dedup();
    Ok(keys)
}
