//! VPC resources: the security group, and the coordinators' addresses, which are known before their instances start.

use std::net::Ipv4Addr;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::additions::ResourceAddition;
use super::subnets::{VpcSubnet, find_subnets};
use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::aws::instances::describe_owned;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::http::{RETRY_PERIOD, RetryTimer};
use crate::provider::{CLUSTER_TAG, WORKER_PORT};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecurityGroup {
    group_id: String,
    #[serde(default)]
    ip_permissions: ItemSet<IpPermission>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct IpPermission {
    from_port: Option<i32>,
    #[serde(default)]
    ip_ranges: ItemSet<IpRange>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct IpRange {
    cidr_ip: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NetworkInterface {
    pub(super) network_interface_id: String,
    pub(super) private_ip_address: String,
    #[serde(default)]
    group_set: ItemSet<SecurityGroup>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ElasticAddress {
    allocation_id: String,
    public_ip: String,
    #[serde(default)]
    association_id: String,
}

/// The addresses of one coordinator.
pub(super) struct MemberAddresses {
    pub(super) interface: NetworkInterface,
    address: Option<ElasticAddress>,
}

impl MemberAddresses {
    pub(super) fn client_ip(&self) -> &str {
        self.address.as_ref().map_or(self.interface.private_ip_address.as_str(), |address| address.public_ip.as_str())
    }
}

pub(super) struct ClusterNetwork {
    group: SecurityGroup,
    pub(super) subnets: Vec<String>,
    pub(super) security_groups: Vec<String>,
    pub(super) members: Vec<MemberAddresses>,
}

impl ClusterNetwork {
    pub(super) fn list_resource_ids(&self) -> Vec<String> {
        let mut ids = vec![self.group.group_id.clone()];
        for member in &self.members {
            ids.push(member.interface.network_interface_id.clone());
            ids.extend(member.address.as_ref().map(|address| address.allocation_id.clone()));
        }
        ids
    }

    /// Updates the rules of the cluster's security group, and the groups of the coordinators.
    pub(super) async fn update_firewall(
        &self,
        client: &AwsClient,
        plan: &ClusterPlan,
        obsolete: &[ResourceAddition],
    ) -> Result<(), ProviderError> {
        for request in list_rule_changes(plan, &self.group, obsolete) {
            client.apply(&request, &["InvalidPermission.Duplicate", "InvalidPermission.NotFound"]).await?;
        }
        for MemberAddresses { interface, .. } in &self.members {
            let current: Vec<String> = interface.group_set.item.iter().map(|group| group.group_id.clone()).collect();
            let mut groups = current.clone();
            groups.retain(|id| !obsolete.contains(&ResourceAddition::SecurityGroup(id.clone())));
            groups.extend(self.security_groups.iter().filter(|id| !current.contains(id)).cloned());
            if groups != current {
                let request = AwsRequest::ec2("ModifyNetworkInterfaceAttribute")
                    .with("NetworkInterfaceId", &interface.network_interface_id)
                    .with_list("SecurityGroupId", groups.as_slice());
                client.apply(&request, &[]).await?;
            }
        }
        Ok(())
    }
}

/// Returns the tag `Name` of a coordinator's resources.
pub(super) fn member_name(plan: &ClusterPlan, index: usize) -> String {
    format!("{}-coordinator-{}", plan.id, index + 1)
}

/// Returns a CIDR block as EC2 stores it, without the bits of the host, or `None` if it is invalid.
fn canonicalize_block(block: &str) -> Option<String> {
    let (address, length) = block.split_once('/')?;
    let length = length.parse::<u32>().ok().filter(|length| *length <= 32)?;
    let mask = u32::MAX.checked_shl(32 - length).unwrap_or(0);
    Some(format!("{}/{length}", address.parse::<Ipv4Addr>().ok()? & Ipv4Addr::from_bits(mask)))
}

pub(super) fn check_clients(clients: &[String]) -> Result<(), ProviderError> {
    ensure(!clients.is_empty(), "set `aws.clients` to the addresses from which you connect, such as [203.0.113.7/32]")?;
    for block in clients {
        let is_valid = canonicalize_block(block).is_some();
        ensure(is_valid, format!("`aws.clients` contains `{block}`; write an IPv4 CIDR block, such as 203.0.113.7/32"))?;
    }
    Ok(())
}

pub(super) async fn check_security_groups(client: &AwsClient, plan: &ClusterPlan, vpc: &str) -> Result<(), ProviderError> {
    for id in &plan.file.aws.security_groups {
        let request =
            AwsRequest::ec2("DescribeSecurityGroups").with_filter("group-id", &[id.as_str()]).with_filter("vpc-id", &[vpc]);
        let groups: Vec<SecurityGroup> = client.describe(&request).await?;
        ensure(!groups.is_empty(), format!("`aws.security_groups`: {vpc} has no group with the ID `{id}`"))?;
    }
    Ok(())
}

/// Returns the resource that `search` finds, after creating it if there is none.
///
/// Not every creation is idempotent, so it is sent once. If its response is lost, the search still finds the resource.
async fn find_or_create<T: DeserializeOwned + Send>(
    client: &AwsClient,
    search: &AwsRequest,
    creation: &AwsRequest,
) -> Result<T, ProviderError> {
    if let Some(resource) = client.describe::<T>(search).await?.pop() {
        return Ok(resource);
    }
    let error = match client.call_once(creation).await.map_err(ProviderError::from) {
        Ok(_) => ProviderError::Transient("EC2 does not list a new resource yet".to_owned()),
        Err(error @ ProviderError::Transient(_)) => error,
        Err(error) => return Err(error),
    };
    let mut timer = RetryTimer::new(RETRY_PERIOD);
    while timer.has_time_left() {
        if let Some(resource) = client.describe::<T>(search).await?.pop() {
            return Ok(resource);
        }
        timer.pause().await;
    }
    Err(error)
}

/// Returns the cluster's network resources, after creating those that are missing.
pub(super) async fn ensure_network(client: &AwsClient, plan: &ClusterPlan) -> Result<ClusterNetwork, ProviderError> {
    let subnets = find_subnets(client, plan).await?;
    let creation = AwsRequest::ec2("CreateSecurityGroup")
        .with("GroupName", &plan.id)
        .with("GroupDescription", "Sheaf cluster")
        .with("VpcId", &subnets[0].vpc_id)
        .with_tags("security-group", &plan.file.aws.merge_tags(&[(CLUSTER_TAG, plan.id.as_str())]));
    let group: SecurityGroup = find_or_create(client, &describe_owned("DescribeSecurityGroups", &plan.id), &creation).await?;
    let mut security_groups = vec![group.group_id.clone()];
    security_groups.extend_from_slice(&plan.file.aws.security_groups);
    let mut members = Vec::new();
    for index in 0..plan.file.coordinators.count {
        members.push(create_member(client, plan, index, &subnets[index % subnets.len()], &security_groups).await?);
    }
    Ok(ClusterNetwork { group, subnets: subnets.into_iter().map(|subnet| subnet.subnet_id).collect(), security_groups, members })
}

/// Returns the requests that open the cluster's ports to its own machines, and those for clients to exactly `aws.clients`.
fn list_rule_changes(plan: &ClusterPlan, group: &SecurityGroup, obsolete: &[ResourceAddition]) -> Vec<AwsRequest> {
    let port = plan.file.coordinators.port;
    let clients: Vec<String> = plan.file.aws.clients.iter().filter_map(|block| canonicalize_block(block)).collect();
    let rule = |action: &'static str, port: u16| {
        AwsRequest::ec2(action)
            .with("GroupId", &group.group_id)
            .with("IpPermissions.1.IpProtocol", "tcp")
            .with("IpPermissions.1.FromPort", port)
            .with("IpPermissions.1.ToPort", port)
    };
    let mut requests = Vec::new();
    let client_ports: Vec<u16> = plan.file.ui.iter().map(|ui| ui.port).chain([port]).collect();
    for permission in &group.ip_permissions.item {
        let Some(port) = permission.from_port.and_then(|port| u16::try_from(port).ok()) else { continue };
        let is_closed = obsolete.contains(&ResourceAddition::ClientPort(port));
        for range in &permission.ip_ranges.item {
            if is_closed || (client_ports.contains(&port) && !clients.contains(&range.cidr_ip)) {
                requests.push(rule("RevokeSecurityGroupIngress", port).with("IpPermissions.1.IpRanges.1.CidrIp", &range.cidr_ip));
            }
        }
    }
    // One duplicate would fail a whole request, so each rule has its own.
    for port in client_ports {
        for block in &clients {
            requests.push(rule("AuthorizeSecurityGroupIngress", port).with("IpPermissions.1.IpRanges.1.CidrIp", block));
        }
    }
    for port in [port, WORKER_PORT] {
        requests.push(rule("AuthorizeSecurityGroupIngress", port).with("IpPermissions.1.Groups.1.GroupId", &group.group_id));
    }
    requests
}

async fn create_member(
    client: &AwsClient,
    plan: &ClusterPlan,
    index: usize,
    subnet: &VpcSubnet,
    security_groups: &[String],
) -> Result<MemberAddresses, ProviderError> {
    let name = member_name(plan, index);
    let tags = plan.file.aws.merge_tags(&[(CLUSTER_TAG, plan.id.as_str()), ("Name", name.as_str())]);
    let search = describe_owned("DescribeNetworkInterfaces", &plan.id).with_filter("tag:Name", &[name.as_str()]);
    let creation = AwsRequest::ec2("CreateNetworkInterface")
        .with("ClientToken", &name)
        .with("SubnetId", &subnet.subnet_id)
        .with_list("SecurityGroupId", security_groups)
        .with_tags("network-interface", &tags);
    let interface: NetworkInterface = find_or_create(client, &search, &creation).await?;
    if plan.file.aws.private {
        return Ok(MemberAddresses { interface, address: None });
    }

    let search = describe_owned("DescribeAddresses", &plan.id).with_filter("tag:Name", &[name.as_str()]);
    let creation = AwsRequest::ec2("AllocateAddress").with("Domain", "vpc").with_tags("elastic-ip", &tags);
    let address: ElasticAddress = find_or_create(client, &search, &creation).await?;
    if address.association_id.is_empty() {
        let request =
            AwsRequest::ec2("AssociateAddress").with("AllocationId", &address.allocation_id).with("AllowReassociation", true);
        client.apply(&request.with("NetworkInterfaceId", &interface.network_interface_id), &[]).await?;
    }
    Ok(MemberAddresses { interface, address: Some(address) })
}

pub(super) async fn release_addresses(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    for address in client.describe::<ElasticAddress>(&describe_owned("DescribeAddresses", &plan.id)).await? {
        if !address.association_id.is_empty() {
            let request = AwsRequest::ec2("DisassociateAddress").with("AssociationId", &address.association_id);
            client.apply(&request, &["InvalidAssociationID.NotFound"]).await?;
        }
        let request = AwsRequest::ec2("ReleaseAddress").with("AllocationId", &address.allocation_id);
        client.apply(&request, &["InvalidAllocationID.NotFound"]).await?;
    }
    Ok(())
}

pub(super) async fn delete_network(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    release_addresses(client, plan).await?;
    for interface in client.describe::<NetworkInterface>(&describe_owned("DescribeNetworkInterfaces", &plan.id)).await? {
        let request = AwsRequest::ec2("DeleteNetworkInterface").with("NetworkInterfaceId", &interface.network_interface_id);
        client.apply(&request, &["InvalidNetworkInterfaceID.NotFound"]).await?;
    }
    for group in client.describe::<SecurityGroup>(&describe_owned("DescribeSecurityGroups", &plan.id)).await? {
        client
            .apply(&AwsRequest::ec2("DeleteSecurityGroup").with("GroupId", &group.group_id), &["InvalidGroup.NotFound"])
            .await?;
    }
    Ok(())
}
