//! Deployment on AWS: coordinators on EC2 instances in an existing VPC, with their roles, addresses and security group.

mod additions;
mod bundle;
mod coordinators;
mod disk_keys;
mod disks;
mod executable;
mod machines;
mod network;
mod policies;
mod roles;
mod subnets;

use async_trait::async_trait;
use object_store::aws::AmazonS3;
use serde_json::{Value, json};
use sheaf_cluster_runtime::pki::{CA_CERTIFICATE, CA_KEY};

use super::deployer::{ClusterDeployer, CoordinatorStatus, ProgressCallback};
use super::home::AuthorityFiles;
use super::plan::ClusterPlan;
use crate::aws::api::{AwsClient, AwsRequest, open_bucket, split_s3_url};
use crate::aws::instances::{LIVE_STATES, TRANSITION_PERIOD, describe_instances, list_instances, terminate_instances};
use crate::aws::user_data::check_worker_data;
use crate::error::{ProviderError, ensure};
use crate::http::RetryTimer;
use crate::provider::CLUSTER_TAG;
use additions::ResourceAddition;
use coordinators::{BootOutcome, CoordinatorLaunch, CoordinatorMachine};
use policies::authority_parameter;

pub(super) struct AwsDeployer;

/// Returns clients for the APIs and for the store's bucket.
fn connect(plan: &ClusterPlan) -> Result<(AwsClient, AmazonS3), ProviderError> {
    let bucket = open_bucket(&plan.file.aws, &plan.store)?;
    Ok((AwsClient::new(&plan.file.aws, &bucket)?, bucket))
}

fn list_parameter_tags(plan: &ClusterPlan) -> Vec<Value> {
    let tags = plan.file.aws.merge_tags(&[(CLUSTER_TAG, plan.id.as_str())]);
    tags.into_iter().map(|(key, value)| json!({"Key": key, "Value": value})).collect()
}

/// Stores the certificate authority where only the coordinators' role can read it. User data is not secret enough.
async fn store_authority(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    let value = [plan.home.read_pki_file(CA_CERTIFICATE)?, plan.home.read_pki_file(CA_KEY)?].concat();
    let tags = list_parameter_tags(plan);
    let input = json!({"Name": authority_parameter(plan), "Type": "SecureString", "Value": value, "Tags": tags});
    client.apply(&AwsRequest::ssm("PutParameter", &input), &["ParameterAlreadyExists"]).await
}

/// Applies changes of `aws.tags` to the parameter and to EC2 resources. Workers get them by being replaced.
async fn update_tags(
    client: &AwsClient,
    plan: &ClusterPlan,
    ids: &[String],
    obsolete: &[ResourceAddition],
) -> Result<(), ProviderError> {
    let tag_parameter = |action: &'static str, field: &str, value: Value| {
        AwsRequest::ssm(action, &json!({"ResourceType": "Parameter", "ResourceId": authority_parameter(plan), field: value}))
    };
    let mut requests = Vec::new();
    for addition in obsolete {
        if let ResourceAddition::Tag(key) = addition {
            requests.push(AwsRequest::ec2("DeleteTags").with_list("ResourceId", ids).with("Tag.1.Key", key));
            requests.push(tag_parameter("RemoveTagsFromResource", "TagKeys", json!([key])));
        }
    }
    if !plan.file.aws.tags.is_empty() {
        requests
            .push(AwsRequest::ec2("CreateTags").with_list("ResourceId", ids).with_pairs("Tag", &plan.file.aws.merge_tags(&[])));
        requests.push(tag_parameter("AddTagsToResource", "Tags", Value::Array(list_parameter_tags(plan))));
    }
    for request in requests {
        client.apply(&request, &[]).await?;
    }
    Ok(())
}

async fn list_machines(client: &AwsClient, plan: &ClusterPlan) -> Result<Vec<CoordinatorMachine>, ProviderError> {
    let mut found = Vec::new();
    for index in 0..plan.file.coordinators.count {
        found.push(CoordinatorMachine::find(client, plan, index).await?);
    }
    Ok(found)
}

/// Names the keys that do not apply to a coordinator, because it keeps its disk.
fn report_kept_settings(plan: &ClusterPlan, machine: &CoordinatorMachine, progress: ProgressCallback) {
    let (Some(instance), Some(disk)) = (&machine.instance, &machine.disk) else { return };
    let aws = &plan.file.aws;
    let keys = [
        ("aws.image", aws.image.as_ref().is_some_and(|image| *image != instance.image_id)),
        ("aws.disk_gib", aws.disk_size() != disk.size),
        ("aws.disk_kms_key", aws.disk_kms_key.as_ref().is_some_and(|key| *key != disk.kms_key_id)),
    ];
    for (key, _) in keys.into_iter().filter(|(_, differs)| *differs) {
        progress(&format!("note: `{key}` applies to workers and new disks; a coordinator keeps its disk {}", disk.volume_id));
    }
}

/// Terminates instances until none is left, including those that a coordinator launches while it shuts down.
async fn terminate_all(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    let mut states = LIVE_STATES.to_vec();
    states.push("shutting-down");
    let request = describe_instances(&plan.id, &states);
    let mut timer = RetryTimer::new(TRANSITION_PERIOD);
    while timer.has_time_left() {
        let instances = list_instances(client, &request).await?;
        if instances.is_empty() {
            return Ok(());
        }
        terminate_instances(client, &instances).await?;
        timer.pause().await;
    }
    Err(ProviderError::Transient(format!("instances with the tag {CLUSTER_TAG}={} have not terminated yet", plan.id)))
}

#[async_trait]
impl ClusterDeployer for AwsDeployer {
    fn validate(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        let aws = &plan.file.aws;
        for location in plan.file.allow.iter().filter(|location| !location.starts_with("https://")) {
            split_s3_url(location)?;
        }
        ensure(
            !aws.bucket_regions.contains_key(split_s3_url(&plan.store)?.0),
            "the store's bucket must be in `aws.region`; remove it from `aws.bucket_regions`",
        )?;
        ensure(
            aws.bundle.is_none() && aws.bundle_sha256.is_none(),
            "`sheaf cluster up` creates `aws.bundle` and `aws.bundle_sha256`; remove them from the file",
        )?;
        coordinators::format_options(plan)?;
        for (pool, file) in plan.file.split_pools() {
            check_worker_data(&file, &plan.locations()).map_err(|error| crate::file::locate_in_pool(&pool, error))?;
        }
        policies::check_policies(plan)?;
        network::check_clients(&aws.clients)
    }

    fn describe(&self, plan: &ClusterPlan) -> Vec<String> {
        let file = &plan.file;
        let market = match (file.workers.spot, file.workers.on_demand_fallback) {
            (true, true) => "spot, or else on-demand",
            (true, false) => "spot",
            (false, _) => "on-demand",
        };
        let address = if file.aws.private { "" } else { " and an Elastic IP address" };
        let instance_type = machines::coordinator_type(plan);
        let ui_port = file.ui.as_ref().map(|ui| format!(" and port {}", ui.port)).unwrap_or_default();
        let mut access = format!("which can read and write {}", plan.locations().join(", "));
        if !file.aws.read_only.is_empty() {
            access = format!("{access}, but only read {}", file.aws.read_only.join(", "));
        }
        let roles = match (&file.aws.instance_profile, &file.aws.coordinator_instance_profile) {
            (None, None) => format!("two IAM roles with instance profiles, {access}"),
            (Some(_), Some(_)) => "no IAM role of its own".to_owned(),
            _ => format!("an IAM role with an instance profile, {access}"),
        };
        vec![
            format!(
                "coordinators: {} {instance_type} in {}, each with a disk, a network interface{address}",
                file.coordinators.count, file.aws.region
            ),
            plan.describe_workers(&format!("{} ({market})", file.workers.types.join(" or "))),
            format!("a security group that admits {} to port {}{ui_port}", file.aws.clients.join(", "), file.coordinators.port),
            roles,
            "an encrypted SSM parameter with the certificate authority".to_owned(),
            format!("a copy of the program under {}/clusters/", plan.store.trim_end_matches('/')),
        ]
    }

    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError> {
        let (client, _) = connect(plan)?;
        let account = roles::find_account(&client).await?;
        Ok(format!("the region {} of the AWS account {account}", plan.file.aws.region))
    }

    async fn read_versions(&self, plan: &ClusterPlan) -> Result<Vec<(String, Result<String, String>)>, ProviderError> {
        let Some(name) = &plan.file.aws.connections_parameter else { return Ok(Vec::new()) };
        let (client, _) = connect(plan)?;
        // The value is not decrypted. A parameter that is created again begins with the version 1.
        let version =
            match client.call(&AwsRequest::ssm("GetParameter", &json!({"Name": name}))).await.map_err(ProviderError::from) {
                Ok(text) => {
                    let response: Value = serde_json::from_str(&text)?;
                    Ok(format!("{} {}", response["Parameter"]["Version"], response["Parameter"]["LastModifiedDate"]))
                }
                Err(ProviderError::Invalid(reason)) => Err(reason),
                Err(error) => return Err(error),
            };
        Ok(vec![(format!("the parameter {name}"), version)])
    }

    async fn read_authority(&self, plan: &ClusterPlan) -> Result<Option<AuthorityFiles>, ProviderError> {
        let (client, _) = connect(plan)?;
        let input = json!({"Name": authority_parameter(plan), "WithDecryption": true});
        let text = client.call_after_change(&AwsRequest::ssm("GetParameter", &input), &["ParameterNotFound"]).await?;
        if text.is_empty() {
            return Ok(None);
        }

        // The key follows the certificate.
        let response: Value = serde_json::from_str(&text)?;
        let value = response["Parameter"]["Value"].as_str().unwrap_or_default();
        let (certificate, key) = value.split_at(value.rfind("-----BEGIN").unwrap_or(0));
        Ok(Some(AuthorityFiles { certificate: certificate.to_owned(), key: key.to_owned() }))
    }

    async fn check_access(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError> {
        let (client, bucket) = connect(plan)?;
        bundle::list_bundles(&bucket, plan).await?;
        let image = machines::check_machines(&client, plan).await?;
        for instance in list_machines(&client, plan).await?.into_iter().filter_map(|machine| machine.instance) {
            ensure(
                instance.architecture == image.architecture,
                format!("the coordinators' disks have a system for {}; keep types of that architecture", instance.architecture),
            )?;
        }
        let subnets = subnets::find_subnets(&client, plan).await?;
        subnets::check_subnets(&client, plan, &subnets, progress).await?;
        network::check_security_groups(&client, plan, &subnets[0].vpc_id).await?;
        roles::check_roles(&client, plan).await
    }

    async fn identify_program(&self, plan: &ClusterPlan) -> Result<String, ProviderError> {
        Ok(bundle::build_bundle(plan)?.0)
    }

    async fn adopt_program(&self, plan: &ClusterPlan) -> Result<Option<String>, ProviderError> {
        let (client, _) = connect(plan)?;
        // Sheaf 0.4 did not record the security groups that it added.
        additions::record_additions(plan)?;
        for machine in list_machines(&client, plan).await? {
            if let Some(sha256) = machine.find_bundle(&client).await? {
                return Ok(Some(sha256));
            }
        }
        Ok(None)
    }

    async fn inspect(&self, plan: &ClusterPlan) -> Result<Vec<CoordinatorStatus>, ProviderError> {
        let (client, _) = connect(plan)?;
        Ok(list_machines(&client, plan).await?.iter().map(CoordinatorMachine::status).collect())
    }

    async fn prepare(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError> {
        let (client, bucket) = connect(plan)?;
        bundle::upload_bundle(&bucket, plan, progress).await?;

        progress("setting up the roles, the security group and the addresses");
        let obsolete = additions::record_additions(plan)?;
        roles::apply_roles(&client, plan, &obsolete, progress).await?;
        store_authority(&client, plan).await?;
        let network = network::ensure_network(&client, plan).await?;
        network.update_firewall(&client, plan, &obsolete).await?;

        let mut ids = network.list_resource_ids();
        for machine in list_machines(&client, plan).await? {
            machine.protect_disk(&client).await?;
            report_kept_settings(plan, &machine, progress);
            ids.extend(machine.instance.map(|instance| instance.instance_id));
            ids.extend(machine.disk.map(|disk| disk.volume_id));
        }
        update_tags(&client, plan, &ids, &obsolete).await?;
        additions::forget_obsolete(plan)?;

        let port = plan.file.coordinators.port;
        Ok(Vec::from_iter(network.members.iter().map(|member| format!("{}:{port}", member.client_ip()))).join(","))
    }

    async fn start_coordinator(&self, plan: &ClusterPlan, index: usize) -> Result<(), ProviderError> {
        let (client, _) = connect(plan)?;
        CoordinatorLaunch::new(&client, plan, index).await?.start().await
    }

    async fn find_failure(&self, plan: &ClusterPlan, index: usize) -> Result<Option<String>, ProviderError> {
        let (client, _) = connect(plan)?;
        let machine = CoordinatorMachine::find(&client, plan, index).await?;
        Ok(match machine.find_boot_outcome(&client).await? {
            BootOutcome::Failed(reason) => Some(reason),
            BootOutcome::Normal | BootOutcome::Late(_) => None,
        })
    }

    async fn explain_delay(&self, plan: &ClusterPlan, index: usize) -> Result<Option<String>, ProviderError> {
        let (client, _) = connect(plan)?;
        let machine = CoordinatorMachine::find(&client, plan, index).await?;
        if let BootOutcome::Late(reason) = machine.find_boot_outcome(&client).await? {
            return Ok(Some(reason));
        }
        Ok(match machine.instance {
            Some(instance) => (!instance.is_started()).then(|| instance.describe_state()),
            None => Some("its instance has been terminated".to_owned()),
        })
    }

    async fn clean_up(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        let (client, bucket) = connect(plan)?;
        if plan.file.aws.private {
            network::release_addresses(&client, plan).await?;
        }
        bundle::delete_bundles(&bucket, plan, Some(&bundle::bundle_url(plan))).await
    }

    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError> {
        let (client, bucket) = connect(plan)?;
        progress("terminating the instances");
        terminate_all(&client, plan).await?;
        progress("deleting the other resources");
        // The key of the certificate authority is in the parameter and on the disks, so these go first.
        let input = json!({"Name": authority_parameter(plan)});
        client.apply(&AwsRequest::ssm("DeleteParameter", &input), &["ParameterNotFound"]).await?;
        for index in 0..plan.file.coordinators.count {
            let name = network::member_name(plan, index);
            disks::delete_disks(&client, plan, &name).await?;
            disks::delete_disks(&client, plan, &disks::temporary_name(&name)).await?;
        }
        // EC2 keeps a security group that is in use, so an instance that was not listed yet cannot go unnoticed.
        network::delete_network(&client, plan).await?;
        roles::delete_roles(&client, plan, progress).await?;
        bundle::delete_bundles(&bucket, plan, None).await
    }
}
