//! Deployment on AWS: coordinators on EC2 instances in an existing VPC, with their roles, addresses and security group.

mod bundle;
mod coordinators;
mod network;
mod roles;

use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::AmazonS3;
use serde_json::json;
use sheaf_runtime::pki::{CA_CERTIFICATE, CA_KEY};

use super::deployer::{ClusterDeployer, ProgressCallback};
use super::plan::ClusterPlan;
use crate::aws::api::{AwsClient, AwsRequest, open_bucket, split_s3_url};
use crate::aws::instances::{LIVE_STATES, describe_instances, list_coordinators, list_instances, terminate_instances};
use crate::aws::user_data::join_words;
use crate::error::{ProviderError, ensure};
use crate::http::RetryTimer;
use crate::provider::CLUSTER_TAG;

const TERMINATION_PERIOD: Duration = Duration::from_secs(600);

pub(super) struct AwsDeployer;

/// Returns clients for the APIs and for the store's bucket.
fn connect(plan: &ClusterPlan) -> Result<(AwsClient, AmazonS3), ProviderError> {
    let bucket = open_bucket(&plan.file.aws, &plan.store)?;
    Ok((AwsClient::new(&plan.file.aws, &bucket)?, bucket))
}

/// Stores the certificate authority where only the coordinators' role can read it. User data is not secret enough.
async fn store_authority(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    let value = [plan.home.read_pki_file(CA_CERTIFICATE)?, plan.home.read_pki_file(CA_KEY)?].concat();
    let tags = json!([{"Key": CLUSTER_TAG, "Value": plan.id}]);
    let input = json!({"Name": roles::authority_parameter(plan), "Type": "SecureString", "Value": value, "Tags": tags});
    client.apply(&AwsRequest::ssm("PutParameter", &input), &["ParameterAlreadyExists"]).await
}

/// Terminates instances until none is left, including those that a coordinator launches while it shuts down.
async fn terminate_all(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    let mut states = LIVE_STATES.to_vec();
    states.push("shutting-down");
    let request = describe_instances(&plan.id, &states);
    let mut timer = RetryTimer::new(TERMINATION_PERIOD);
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
        split_s3_url(&plan.store)?;
        for location in plan.file.allow.iter().filter(|location| !location.starts_with("https://")) {
            split_s3_url(location)?;
        }
        join_words(&plan.coordinator_arguments())?;
        join_words(&plan.file.workers.arguments)?;
        ensure(
            aws.bundle.is_none() && aws.bundle_sha256.is_none() && aws.instance_profile.is_none(),
            "`sheaf cluster up` creates `aws.bundle`, `aws.bundle_sha256` and `aws.instance_profile`; remove them from the file",
        )?;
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
        let instance_type = coordinators::instance_type(plan);
        vec![
            format!(
                "coordinators: {} {instance_type} in {}, each with a network interface{address}",
                file.coordinators.count, file.aws.region
            ),
            plan.describe_workers(&format!("{} ({market})", file.workers.types.join(" or "))),
            format!("a security group that admits {} to port {}", file.aws.clients.join(", "), file.coordinators.port),
            format!("two IAM roles with instance profiles, which can read and write {}", plan.locations().join(", ")),
            "an encrypted SSM parameter with the certificate authority".to_owned(),
            format!("a copy of the program under {}/clusters/", plan.store.trim_end_matches('/')),
        ]
    }

    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError> {
        let (client, _) = connect(plan)?;
        let account = roles::find_account(&client).await?;
        Ok(format!("the region {} of the AWS account {account}", plan.file.aws.region))
    }

    async fn check_access(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        let (client, bucket) = connect(plan)?;
        bundle::list_bundles(&bucket, plan).await?;
        network::find_subnets(&client, plan, coordinators::instance_type(plan)).await?;
        coordinators::find_missing(&client, plan).await.map(drop)
    }

    async fn prepare(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError> {
        let (client, bucket) = connect(plan)?;
        let missing = coordinators::find_missing(&client, plan).await?;
        progress("setting up the roles, the security group and the addresses");
        roles::create_roles(&client, plan).await?;
        store_authority(&client, plan).await?;
        let network = network::create_network(&client, plan, coordinators::instance_type(plan)).await?;
        let stopped = list_coordinators(&client, &plan.id, &["stopping", "stopped"]).await?;
        if !stopped.is_empty() {
            progress("starting the stopped coordinators");
            client.apply(&AwsRequest::ec2("StartInstances").with_list("InstanceId", stopped.as_slice()), &[]).await?;
        }
        if !missing.is_empty() {
            progress("uploading the program");
            let bundle = bundle::upload_bundle(&bucket, plan).await?;
            progress("starting the coordinators; `aws ec2 get-console-output` shows how an instance boots");
            let file = coordinators::build_autoscale_file(&client, plan, &network, bundle).await?;
            for index in missing {
                coordinators::start_coordinator(&client, plan, &file, &network, index).await?;
            }
        }
        let port = plan.file.coordinators.port;
        Ok(Vec::from_iter(network.members.iter().map(|member| format!("{}:{port}", member.client_ip))).join(","))
    }

    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError> {
        let (client, bucket) = connect(plan)?;
        progress("terminating the instances");
        terminate_all(&client, plan).await?;
        progress("deleting the other resources");
        // EC2 keeps a security group that is in use, so an instance that was not listed yet cannot go unnoticed.
        network::delete_network(&client, plan).await?;
        roles::delete_roles(&client, plan).await?;
        let input = json!({"Name": roles::authority_parameter(plan)});
        client.apply(&AwsRequest::ssm("DeleteParameter", &input), &["ParameterNotFound"]).await?;
        bundle::delete_bundles(&bucket, plan).await
    }
}
