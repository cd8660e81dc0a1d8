//! IAM policies: the rights that workers and coordinators need.

use serde_json::{Value, json};

use crate::aws::api::split_s3_url;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::provider::CLUSTER_TAG;

const WRITE_ACTIONS: [&str; 3] = ["s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"];

pub(super) fn authority_parameter(plan: &ClusterPlan) -> String {
    format!("/{}/authority", plan.id)
}

/// Returns a policy document. Statements without an effect allow.
pub(super) fn format_policy(mut statements: Vec<Value>) -> String {
    for statement in statements.iter_mut().filter(|statement| statement["Effect"].is_null()) {
        statement["Effect"] = json!("Allow");
    }
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

fn is_within(location: &str, prefix: &str) -> bool {
    location.strip_prefix(prefix.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Rejects the keys for policies that would have no effect, or would stop the cluster.
pub(super) fn check_policies(plan: &ClusterPlan) -> Result<(), ProviderError> {
    let aws = &plan.file.aws;
    for location in &aws.read_only {
        split_s3_url(location)?;
        ensure(
            plan.file.allow.iter().any(|prefix| is_within(location, prefix)),
            format!("`aws.read_only`: {location} is not an allowed location; add it to `allow` too"),
        )?;
        ensure(
            !is_within(location, &plan.store) && !is_within(&plan.store, location),
            format!("`aws.read_only`: {location} overlaps the store, which must be writable"),
        )?;
    }
    let existing = [aws.instance_profile.is_some(), aws.coordinator_instance_profile.is_some()];
    ensure(
        aws.read_only.is_empty() || !existing.contains(&true),
        "`aws.read_only` cannot restrict an existing instance profile; remove the key, and deny the writes in that role",
    )?;
    ensure(
        existing.contains(&false) || (aws.policies.is_empty() && aws.kms_keys.is_empty() && aws.permissions_boundary.is_none()),
        "`up` does not change existing instance profiles; remove `aws.policies`, `aws.kms_keys` and `aws.permissions_boundary`",
    )
}

fn list_object_arns(locations: &[String]) -> Vec<String> {
    let paths = locations.iter().filter_map(|location| location.trim_end_matches('/').strip_prefix("s3://"));
    paths.flat_map(|path| [format!("arn:aws:s3:::{path}/*"), format!("arn:aws:s3:::{path}")]).collect()
}

/// Returns the rights to the data, which both roles have.
pub(super) fn list_data_statements(plan: &ClusterPlan, account: &str) -> Result<Vec<Value>, ProviderError> {
    let aws = &plan.file.aws;
    let locations = plan.locations();
    let mut buckets = std::collections::BTreeSet::new();
    for location in locations.iter().filter(|location| location.starts_with("s3://")) {
        buckets.insert(format!("arn:aws:s3:::{}", split_s3_url(location)?.0));
    }
    let mut actions = vec!["s3:GetObject", "s3:GetObjectVersion"];
    actions.extend(WRITE_ACTIONS);
    let mut statements = vec![
        // Without the right to list the whole bucket, S3 answers 403 instead of 404 for a missing object.
        json!({"Action": "s3:ListBucket", "Resource": buckets}),
        json!({"Action": actions, "Resource": list_object_arns(&locations)}),
    ];
    if !aws.read_only.is_empty() {
        statements.push(json!({"Effect": "Deny", "Action": WRITE_ACTIONS, "Resource": list_object_arns(&aws.read_only)}));
    }
    if !aws.kms_keys.is_empty() {
        statements.push(json!({"Action": ["kms:Decrypt", "kms:GenerateDataKey"], "Resource": aws.kms_keys}));
    }
    if let Some(name) = &aws.connections_parameter {
        let parameter = parameter_arn(plan, account, name);
        statements.push(json!({"Action": "ssm:GetParameter", "Resource": parameter}));
    }
    Ok(statements)
}

fn parameter_arn(plan: &ClusterPlan, account: &str, name: &str) -> String {
    format!("arn:aws:ssm:{}:{account}:parameter/{}", plan.file.aws.region, name.trim_start_matches('/'))
}

fn authority_arn(plan: &ClusterPlan, account: &str) -> String {
    parameter_arn(plan, account, &authority_parameter(plan))
}

/// Returns the statements that keep jobs from taking over the cluster.
pub(super) fn list_worker_denials(plan: &ClusterPlan, account: &str) -> [Value; 3] {
    let ancestors = ["/".to_owned(), plan.id.clone(), format!("{}/", plan.id)].map(|path| parameter_arn(plan, account, &path));
    let backups = format!("{}/backups", plan.store.trim_end_matches('/'));
    [
        // A common addition to the role, `AmazonSSMManagedInstanceCore`, allows reading every parameter.
        json!({"Effect": "Deny", "Action": "ssm:GetParameter*", "Resource": authority_arn(plan, account)}),
        // This action is authorized only against the requested path, and also returns the denied parameters below it.
        json!({"Effect": "Deny", "Action": "ssm:GetParametersByPath", "Resource": ancestors}),
        // A backup decides who is an administrator after a restore.
        json!({"Effect": "Deny", "Action": "s3:*", "Resource": list_object_arns(&[backups])}),
    ]
}

/// Returns the rights to launch, stop and terminate instances with this cluster's tag, and to read the certificate authority.
pub(super) fn list_coordinator_statements(
    plan: &ClusterPlan,
    account: &str,
    worker_role: &str,
    disk_keys: &[String],
) -> Vec<Value> {
    let region = &plan.file.aws.region;
    let instances = format!("arn:aws:ec2:{region}:{account}:instance/*");
    let allow_if = |action: &str, resource: &str, key: &str, value: &str| json!({"Action": action, "Resource": resource, "Condition": {"StringEquals": {key: value}}});
    let mut statements = vec![
        json!({"Action": ["ec2:DescribeInstances", "ec2:DescribeImages"], "Resource": "*"}),
        // A launch is also authorized against its image, subnet, volume and other resources.
        json!({"Action": "ec2:RunInstances", "NotResource": "arn:aws:ec2:*:*:instance/*"}),
        allow_if("ec2:RunInstances", &instances, &format!("aws:RequestTag/{CLUSTER_TAG}"), &plan.id),
        allow_if("ec2:CreateTags", "*", "ec2:CreateAction", "RunInstances"),
        allow_if("ec2:TerminateInstances", &instances, &format!("aws:ResourceTag/{CLUSTER_TAG}"), &plan.id),
        allow_if("ec2:StopInstances", &instances, &format!("aws:ResourceTag/{CLUSTER_TAG}"), &plan.id),
        allow_if("ec2:GetConsoleOutput", &instances, &format!("aws:ResourceTag/{CLUSTER_TAG}"), &plan.id),
        allow_if("iam:PassRole", worker_role, "iam:PassedToService", "ec2.amazonaws.com"),
        // An account's first spot request creates this role.
        allow_if("iam:CreateServiceLinkedRole", "*", "iam:AWSServiceName", "spot.amazonaws.com"),
        json!({"Action": "ssm:GetParameter", "Resource": authority_arn(plan, account)}),
    ];
    for key in disk_keys {
        // EC2 encrypts a worker's disk with the rights of its caller.
        let actions =
            ["kms:CreateGrant", "kms:Decrypt", "kms:DescribeKey", "kms:GenerateDataKeyWithoutPlaintext", "kms:ReEncrypt*"];
        let condition = json!({"StringEquals": {"kms:ViaService": format!("ec2.{region}.amazonaws.com")}});
        statements.push(json!({"Action": actions, "Resource": key, "Condition": condition}));
    }
    statements
}
