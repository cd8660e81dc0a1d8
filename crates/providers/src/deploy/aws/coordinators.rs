//! Coordinator instances. Their settings are in their user data, which cannot change while they run.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::bundle::UploadedBundle;
use super::network::{ClusterNetwork, member_name};
use super::roles::{authority_parameter, coordinator_role, worker_role};
use crate::aws::api::{AwsClient, AwsRequest};
use crate::aws::instances::{LIVE_STATES, SETTINGS_TAG, build_run_request, describe_image, describe_instances, list_instances};
use crate::aws::user_data::{encode_user_data, join_words};
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure, require};
use crate::file::ClusterFile;
use crate::provider::CLUSTER_TAG;

pub(super) fn instance_type(plan: &ClusterPlan) -> &str {
    plan.file.coordinators.instance_type.as_deref().unwrap_or("m7i.large")
}

/// Returns the file without the settings that concern only the operator's machine.
fn select_instance_settings(plan: &ClusterPlan) -> ClusterFile {
    let mut file = plan.file.clone();
    file.aws.clients.clear();
    file.aws.program = None;
    file.aws.credentials = Some("role".to_owned());
    file
}

fn hash_settings(plan: &ClusterPlan) -> Result<String, ProviderError> {
    let text = serde_json::to_string(&select_instance_settings(plan))?;
    Ok(format!("{:x}", Sha256::digest(text)))
}

/// Returns the indexes of the coordinators that have no instance. Fails if the others have different settings.
pub(super) async fn find_missing(client: &AwsClient, plan: &ClusterPlan) -> Result<Vec<usize>, ProviderError> {
    let instances = list_instances(client, &describe_instances(&plan.id, &LIVE_STATES)).await?;
    let hash = hash_settings(plan)?;
    ensure(
        instances.iter().filter_map(|instance| instance.tag(SETTINGS_TAG)).all(|tag| tag == hash),
        "the coordinators run with other settings, and on AWS only `aws.clients` can change; undo the change, or run `sheaf \
         cluster down` first",
    )?;
    let names: Vec<&str> = instances.iter().filter_map(|instance| instance.tag("Name")).collect();
    Ok((0..plan.file.coordinators.count).filter(|index| names.iter().all(|name| *name != member_name(plan, *index))).collect())
}

/// Returns the file of `--autoscale`, which names the resources that have been created.
pub(super) async fn build_autoscale_file(
    client: &AwsClient,
    plan: &ClusterPlan,
    network: &ClusterNetwork,
    bundle: UploadedBundle,
) -> Result<ClusterFile, ProviderError> {
    let mut file = select_instance_settings(plan);
    if file.aws.image.is_none() {
        let architecture = require(&bundle.architecture, "aws.image", "an image on which the script `aws.program` runs")?;
        let name = format!("/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-{architecture}");
        let request = AwsRequest::ssm("GetParameter", &json!({"Name": name}));
        let text = client.call(&request).await?;
        let response: Value = serde_json::from_str(&text)?;
        file.aws.image = response["Parameter"]["Value"].as_str().map(str::to_owned);
    }
    file.aws.subnets.clone_from(&network.subnets);
    file.aws.security_groups.clone_from(&network.security_groups);
    file.aws.instance_profile = Some(worker_role(plan));
    file.aws.bundle = Some(bundle.url);
    file.aws.bundle_sha256 = Some(bundle.sha256);
    Ok(file)
}

/// Starts an instance. A network interface attaches to only one, so a coordinator never exists twice.
pub(super) async fn start_coordinator(
    client: &AwsClient,
    plan: &ClusterPlan,
    file: &ClusterFile,
    network: &ClusterNetwork,
    index: usize,
) -> Result<(), ProviderError> {
    let image = describe_image(client, &file.aws).await?;
    let hosts: Vec<String> = network.members.iter().map(|member| member.private_ip.clone()).collect();
    let variables = vec![
        ("role", "coordinator".to_owned()),
        ("authority", authority_parameter(plan)),
        ("cluster_file", serde_json::to_string_pretty(file)?),
        ("SHEAF_NODE_ID", (index + 1).to_string()),
        ("SHEAF_PEERS", plan.format_peers(&hosts)),
        ("SHEAF_HOSTS", network.members[index].client_ip.clone()),
        ("SHEAF_STORE", plan.store.clone()),
        ("SHEAF_OPTIONS", format!("--autoscale /etc/sheaf/cluster.yaml {}", join_words(&file.coordinators.arguments)?)),
    ];
    let name = member_name(plan, index);
    let hash = hash_settings(plan)?;
    let tags = [(CLUSTER_TAG, plan.id.as_str()), ("Name", name.as_str()), (SETTINGS_TAG, hash.as_str())];
    // The token of an earlier run would return the terminated instance that this one replaces.
    let request = build_run_request(&file.aws, &image, &tags)
        .with("ClientToken", ulid::Ulid::new())
        .with("InstanceType", instance_type(plan))
        .with("NetworkInterface.1.DeviceIndex", 0)
        .with("NetworkInterface.1.NetworkInterfaceId", &network.members[index].interface_id)
        .with("IamInstanceProfile.Name", coordinator_role(plan))
        .with("UserData", encode_user_data(&file.aws, &plan.locations(), variables)?);
    client.apply(&request, &[]).await
}
