//! IAM roles of the workers and the coordinators. A role that `up` creates has an instance profile of the same name.

use serde::Deserialize;
use serde_json::{Value, json};

use super::additions::ResourceAddition;
use super::disk_keys::list_disk_keys;
use super::policies::{format_policy, list_coordinator_statements, list_data_statements, list_worker_denials};
use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::deploy::deployer::ProgressCallback;
use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;
use crate::provider::CLUSTER_TAG;

const POLICY_NAME: &str = "sheaf";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IdentityResponse {
    get_caller_identity_result: CallerIdentity,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CallerIdentity {
    account: String,
}

#[derive(Deserialize)]
struct IamResponse {
    #[serde(
        alias = "GetInstanceProfileResult",
        alias = "ListAttachedRolePoliciesResult",
        alias = "ListInstanceProfilesForRoleResult",
        alias = "ListRolePoliciesResult"
    )]
    result: IamResult,
}

/// The result of one of those requests, each of which sets one list or profile.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct IamResult {
    instance_profile: InstanceProfile,
    attached_policies: ItemSet<IamResource>,
    instance_profiles: ItemSet<InstanceProfile>,
    policy_names: ItemSet<String>,
    is_truncated: bool,
    marker: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InstanceProfile {
    instance_profile_name: String,
    roles: ItemSet<IamResource>,
}

#[derive(Deserialize)]
struct IamResource {
    #[serde(rename = "Arn", alias = "PolicyArn")]
    arn: String,
}

pub(super) async fn find_account(client: &AwsClient) -> Result<String, ProviderError> {
    let response: IdentityResponse = client.fetch(&AwsRequest::query("sts", "2011-06-15", "GetCallerIdentity")).await?;
    Ok(response.get_caller_identity_result.account)
}

#[derive(Clone, Copy)]
pub(super) enum MachineRole {
    Worker,
    Coordinator,
}

impl MachineRole {
    /// Returns the name of the role that `up` creates unless the file names a profile.
    fn own_name(self, plan: &ClusterPlan) -> String {
        match self {
            Self::Worker => format!("{}-worker", plan.id),
            Self::Coordinator => format!("{}-coordinator", plan.id),
        }
    }

    /// Returns the key and the value with which the file names an existing profile.
    fn existing_profile(self, plan: &ClusterPlan) -> Option<(&'static str, &str)> {
        let aws = &plan.file.aws;
        Some(match self {
            Self::Worker => ("aws.instance_profile", aws.instance_profile.as_deref()?),
            Self::Coordinator => ("aws.coordinator_instance_profile", aws.coordinator_instance_profile.as_deref()?),
        })
    }

    pub(super) fn profile(self, plan: &ClusterPlan) -> String {
        self.existing_profile(plan).map_or_else(|| self.own_name(plan), |(_, name)| name.to_owned())
    }

    /// Returns the ARN of the role in the existing profile, if the file names one.
    async fn find_existing_role(self, client: &AwsClient, plan: &ClusterPlan) -> Result<Option<String>, ProviderError> {
        let Some((key, name)) = self.existing_profile(plan) else { return Ok(None) };
        let request = iam("GetInstanceProfile").with("InstanceProfileName", name);
        let mut response: IamResponse = request.parse_response(&client.check(key, &request).await?)?;
        match response.result.instance_profile.roles.item.pop() {
            Some(role) => Ok(Some(role.arn)),
            None => Err(ProviderError::Invalid(format!("`{key}`: the instance profile {name} has no role; add one to it"))),
        }
    }
}

fn iam(action: &'static str) -> AwsRequest {
    AwsRequest::query("iam", "2010-05-08", action)
}

/// Checks that the profiles and the policies in the file exist.
pub(super) async fn check_roles(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    MachineRole::Worker.find_existing_role(client, plan).await?;
    MachineRole::Coordinator.find_existing_role(client, plan).await?;
    let aws = &plan.file.aws;
    for (key, arns) in
        [("aws.policies", aws.policies.as_slice()), ("aws.permissions_boundary", aws.permissions_boundary.as_slice())]
    {
        for arn in arns {
            client.check(key, &iam("GetPolicy").with("PolicyArn", arn)).await?;
        }
    }
    Ok(())
}

pub(super) async fn apply_roles(
    client: &AwsClient,
    plan: &ClusterPlan,
    obsolete: &[ResourceAddition],
    progress: ProgressCallback,
) -> Result<(), ProviderError> {
    let account = find_account(client).await?;
    let mut statements = list_data_statements(plan, &account)?;
    let worker_role = if let Some(arn) = MachineRole::Worker.find_existing_role(client, plan).await? {
        arn
    } else {
        let name = MachineRole::Worker.own_name(plan);
        let mut statements = statements.clone();
        statements.extend(list_worker_denials(plan, &account));
        apply_role(client, plan, &name, statements, obsolete).await?;
        format!("arn:aws:iam::{account}:role/{name}")
    };
    if MachineRole::Coordinator.existing_profile(plan).is_none() {
        let disk_keys = list_disk_keys(client, plan, progress).await?;
        statements.extend(list_coordinator_statements(plan, &account, &worker_role, &disk_keys));
        apply_role(client, plan, &MachineRole::Coordinator.own_name(plan), statements, obsolete).await?;
    }
    Ok(())
}

async fn apply_role(
    client: &AwsClient,
    plan: &ClusterPlan,
    name: &str,
    statements: Vec<Value>,
    obsolete: &[ResourceAddition],
) -> Result<(), ProviderError> {
    let aws = &plan.file.aws;
    let role = |action: &'static str| iam(action).with("RoleName", name);
    let profile = |action: &'static str| iam(action).with("InstanceProfileName", name);
    let tags = aws.merge_tags(&[(CLUSTER_TAG, plan.id.as_str())]);
    let boundary = aws.permissions_boundary.as_deref();

    let trust = format_policy(vec![json!({"Action": "sts:AssumeRole", "Principal": {"Service": "ec2.amazonaws.com"}})]);
    let creation = role("CreateRole").with("AssumeRolePolicyDocument", trust).with_optional("PermissionsBoundary", boundary);
    for request in [creation, profile("CreateInstanceProfile")] {
        client.apply(&request.with_pairs("Tags.member", &tags), &["EntityAlreadyExists"]).await?;
    }
    // A profile holds one role, so a repetition exceeds its limit.
    client.apply(&profile("AddRoleToInstanceProfile").with("RoleName", name), &["EntityAlreadyExists", "LimitExceeded"]).await?;

    let mut removals = Vec::new();
    for addition in obsolete {
        match addition {
            ResourceAddition::Tag(key) => {
                removals.extend(
                    [role("UntagRole"), profile("UntagInstanceProfile")].map(|request| request.with("TagKeys.member.1", key)),
                );
            }
            ResourceAddition::Policy(arn) => removals.push(role("DetachRolePolicy").with("PolicyArn", arn)),
            ResourceAddition::PermissionsBoundary => removals.push(role("DeleteRolePermissionsBoundary")),
            ResourceAddition::SecurityGroup(_) | ResourceAddition::ClientPort(_) => {}
        }
    }
    for request in removals {
        client.apply(&request, &["NoSuchEntity"]).await?;
    }

    let mut updates = Vec::from_iter(boundary.map(|arn| role("PutRolePermissionsBoundary").with("PermissionsBoundary", arn)));
    updates.push(role("PutRolePolicy").with("PolicyName", POLICY_NAME).with("PolicyDocument", format_policy(statements)));
    updates.extend(aws.policies.iter().map(|arn| role("AttachRolePolicy").with("PolicyArn", arn)));
    if !aws.tags.is_empty() {
        updates.extend([role("TagRole"), profile("TagInstanceProfile")].map(|request| request.with_pairs("Tags.member", &tags)));
    }
    for request in updates {
        client.apply(&request, &[]).await?;
    }
    Ok(())
}

/// Deletes the roles that `up` has created, including one that an existing profile has replaced since.
pub(super) async fn delete_roles(
    client: &AwsClient,
    plan: &ClusterPlan,
    progress: ProgressCallback,
) -> Result<(), ProviderError> {
    for role in [MachineRole::Worker, MachineRole::Coordinator] {
        let name = role.own_name(plan);
        match client.call(&iam("GetRole").with("RoleName", &name)).await {
            Ok(_) => delete_role(client, &name).await?,
            Err(failure) if failure.code == "NoSuchEntity" => {}
            Err(failure) if failure.code == "AccessDenied" && role.existing_profile(plan).is_some() => {
                progress(&format!("note: you may not read IAM roles; if an earlier `up` created {name}, it remains"));
                continue;
            }
            Err(failure) => return Err(failure.into()),
        }
        client.apply(&iam("DeleteInstanceProfile").with("InstanceProfileName", &name), &["NoSuchEntity"]).await?;
    }
    Ok(())
}

/// Reads all pages of a list. IAM may truncate even a short one.
async fn list_pages(client: &AwsClient, request: &AwsRequest) -> Result<Vec<IamResult>, ProviderError> {
    let mut pages = vec![client.fetch::<IamResponse>(request).await?.result];
    while let Some(page) = pages.last().filter(|page| page.is_truncated) {
        let next = request.clone().with("Marker", &page.marker);
        pages.push(client.fetch::<IamResponse>(&next).await?.result);
    }
    Ok(pages)
}

/// IAM deletes only a role without policies and profiles, whoever has added them.
async fn delete_role(client: &AwsClient, name: &str) -> Result<(), ProviderError> {
    let role = |action: &'static str| iam(action).with("RoleName", name);
    let mut pages = Vec::new();
    for action in ["ListInstanceProfilesForRole", "ListAttachedRolePolicies", "ListRolePolicies"] {
        pages.extend(list_pages(client, &role(action)).await?);
    }
    let mut requests = Vec::new();
    for found in pages {
        for profile in found.instance_profiles.item {
            requests.push(role("RemoveRoleFromInstanceProfile").with("InstanceProfileName", profile.instance_profile_name));
        }
        requests
            .extend(found.attached_policies.item.iter().map(|policy| role("DetachRolePolicy").with("PolicyArn", &policy.arn)));
        requests.extend(found.policy_names.item.iter().map(|policy| role("DeleteRolePolicy").with("PolicyName", policy)));
    }
    requests.push(role("DeleteRole"));
    for request in requests {
        client.apply(&request, &["NoSuchEntity"]).await?;
    }
    Ok(())
}
