//! VPC resources: the security group, and the coordinators' addresses, which are known before their instances start.

use std::net::Ipv4Addr;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::aws::instances::describe_owned;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::http::{RETRY_PERIOD, RetryTimer};
use crate::provider::{CLUSTER_TAG, WORKER_PORT};

/// The response to any of the `Describe` requests in this file. Without `MaxResults`, it has one page.
#[derive(Deserialize)]
struct ResourceList<T> {
    #[serde(
        rename = "subnetSet",
        alias = "instanceTypeOfferingSet",
        alias = "securityGroupInfo",
        alias = "networkInterfaceSet",
        alias = "addressesSet"
    )]
    set: ItemSet<T>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VpcSubnet {
    subnet_id: String,
    vpc_id: String,
    availability_zone: String,
}

#[derive(Deserialize)]
struct TypeOffering {
    location: String,
}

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
struct NetworkInterface {
    network_interface_id: String,
    private_ip_address: String,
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
    pub(super) interface_id: String,
    pub(super) private_ip: String,
    pub(super) client_ip: String,
}

pub(super) struct ClusterNetwork {
    pub(super) subnets: Vec<String>,
    pub(super) security_groups: Vec<String>,
    pub(super) members: Vec<MemberAddresses>,
}

/// Returns the tag `Name` of a coordinator's resources.
pub(super) fn member_name(plan: &ClusterPlan, index: usize) -> String {
    format!("{}-coordinator-{}", plan.id, index + 1)
}

pub(super) fn check_clients(clients: &[String]) -> Result<(), ProviderError> {
    ensure(!clients.is_empty(), "set `aws.clients` to the addresses from which you connect, such as [203.0.113.7/32]")?;
    for block in clients {
        let is_valid = block.split_once('/').is_some_and(|(address, length)| {
            address.parse::<Ipv4Addr>().is_ok() && length.parse::<u8>().is_ok_and(|length| length <= 32)
        });
        ensure(is_valid, format!("`aws.clients` contains `{block}`; write an IPv4 CIDR block, such as 203.0.113.7/32"))?;
    }
    Ok(())
}

async fn describe<T: DeserializeOwned>(client: &AwsClient, request: &AwsRequest) -> Result<Vec<T>, ProviderError> {
    Ok(client.fetch::<ResourceList<T>>(request).await?.set.item)
}

/// Returns the resource that `search` finds, after creating it if there is none.
///
/// Not every creation is idempotent, so it is sent once. If its response is lost, the search still finds the resource.
async fn find_or_create<T: DeserializeOwned + Send>(
    client: &AwsClient,
    search: &AwsRequest,
    creation: &AwsRequest,
) -> Result<T, ProviderError> {
    if let Some(resource) = describe::<T>(client, search).await?.pop() {
        return Ok(resource);
    }
    let error = match client.call_once(creation).await.map_err(ProviderError::from) {
        Ok(_) => ProviderError::Transient("EC2 does not list a new resource yet".to_owned()),
        Err(error @ ProviderError::Transient(_)) => error,
        Err(error) => return Err(error),
    };
    let mut timer = RetryTimer::new(RETRY_PERIOD);
    while timer.has_time_left() {
        if let Some(resource) = describe::<T>(client, search).await?.pop() {
            return Ok(resource);
        }
        timer.pause().await;
    }
    Err(error)
}

/// Returns the file's subnets in its order, or else the default subnets whose zones offer the coordinators' instance type.
pub(super) async fn find_subnets(
    client: &AwsClient,
    plan: &ClusterPlan,
    instance_type: &str,
) -> Result<Vec<VpcSubnet>, ProviderError> {
    let ids = plan.file.aws.subnets.as_slice();
    let request = AwsRequest::ec2("DescribeSubnets");
    let request =
        if ids.is_empty() { request.with_filter("default-for-az", &["true"]) } else { request.with_list("SubnetId", ids) };
    let mut subnets: Vec<VpcSubnet> = describe(client, &request).await?;
    ensure(!subnets.is_empty(), "the region has no default VPC; set `aws.subnets`")?;
    ensure(subnets.iter().all(|subnet| subnet.vpc_id == subnets[0].vpc_id), "`aws.subnets` must belong to one VPC")?;
    if ids.is_empty() {
        let request = AwsRequest::ec2("DescribeInstanceTypeOfferings").with("LocationType", "availability-zone");
        let offerings: Vec<TypeOffering> = describe(client, &request.with_filter("instance-type", &[instance_type])).await?;
        subnets.retain(|subnet| offerings.iter().any(|offering| offering.location == subnet.availability_zone));
        ensure(!subnets.is_empty(), format!("no default subnet offers {instance_type}; set another `coordinators.type`"))?;
    }
    subnets.sort_by_key(|subnet| (ids.iter().position(|id| *id == subnet.subnet_id), subnet.availability_zone.clone()));
    Ok(subnets)
}

pub(super) async fn create_network(
    client: &AwsClient,
    plan: &ClusterPlan,
    instance_type: &str,
) -> Result<ClusterNetwork, ProviderError> {
    let subnets = find_subnets(client, plan, instance_type).await?;
    let creation = AwsRequest::ec2("CreateSecurityGroup")
        .with("GroupName", &plan.id)
        .with("GroupDescription", "Sheaf cluster")
        .with("VpcId", &subnets[0].vpc_id)
        .with_tags("security-group", &[(CLUSTER_TAG, plan.id.as_str())]);
    let group: SecurityGroup = find_or_create(client, &describe_owned("DescribeSecurityGroups", &plan.id), &creation).await?;
    for request in list_rule_changes(plan, &group) {
        client.apply(&request, &["InvalidPermission.Duplicate", "InvalidPermission.NotFound"]).await?;
    }
    let mut security_groups = vec![group.group_id];
    security_groups.extend_from_slice(&plan.file.aws.security_groups);
    let mut members = Vec::new();
    for index in 0..plan.file.coordinators.count {
        members.push(create_member(client, plan, index, &subnets[index % subnets.len()], &security_groups).await?);
    }
    Ok(ClusterNetwork { subnets: subnets.into_iter().map(|subnet| subnet.subnet_id).collect(), security_groups, members })
}

/// Returns the requests that open the cluster's ports to its own machines, and the coordinators' port to exactly `aws.clients`.
fn list_rule_changes(plan: &ClusterPlan, group: &SecurityGroup) -> Vec<AwsRequest> {
    let port = plan.file.coordinators.port;
    let clients = &plan.file.aws.clients;
    let rule = |action: &'static str, port: u16| {
        AwsRequest::ec2(action)
            .with("GroupId", &group.group_id)
            .with("IpPermissions.1.IpProtocol", "tcp")
            .with("IpPermissions.1.FromPort", port)
            .with("IpPermissions.1.ToPort", port)
    };
    let mut requests = Vec::new();
    for permission in group.ip_permissions.item.iter().filter(|permission| permission.from_port == Some(i32::from(port))) {
        for range in permission.ip_ranges.item.iter().filter(|range| !clients.contains(&range.cidr_ip)) {
            requests.push(rule("RevokeSecurityGroupIngress", port).with("IpPermissions.1.IpRanges.1.CidrIp", &range.cidr_ip));
        }
    }
    // One duplicate would fail a whole request, so each rule has its own.
    for block in clients {
        requests.push(rule("AuthorizeSecurityGroupIngress", port).with("IpPermissions.1.IpRanges.1.CidrIp", block));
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
    let tags = [(CLUSTER_TAG, plan.id.as_str()), ("Name", name.as_str())];
    let search = describe_owned("DescribeNetworkInterfaces", &plan.id).with_filter("tag:Name", &[name.as_str()]);
    let creation = AwsRequest::ec2("CreateNetworkInterface")
        .with("ClientToken", &name)
        .with("SubnetId", &subnet.subnet_id)
        .with_list("SecurityGroupId", security_groups)
        .with_tags("network-interface", &tags);
    let interface: NetworkInterface = find_or_create(client, &search, &creation).await?;
    let mut client_ip = interface.private_ip_address.clone();
    if !plan.file.aws.private {
        let search = describe_owned("DescribeAddresses", &plan.id).with_filter("tag:Name", &[name.as_str()]);
        let creation = AwsRequest::ec2("AllocateAddress").with("Domain", "vpc").with_tags("elastic-ip", &tags);
        let address: ElasticAddress = find_or_create(client, &search, &creation).await?;
        if address.association_id.is_empty() {
            let request =
                AwsRequest::ec2("AssociateAddress").with("AllocationId", &address.allocation_id).with("AllowReassociation", true);
            client.apply(&request.with("NetworkInterfaceId", &interface.network_interface_id), &[]).await?;
        }
        client_ip = address.public_ip;
    }
    Ok(MemberAddresses { interface_id: interface.network_interface_id, private_ip: interface.private_ip_address, client_ip })
}

pub(super) async fn delete_network(client: &AwsClient, plan: &ClusterPlan) -> Result<(), ProviderError> {
    for address in describe::<ElasticAddress>(client, &describe_owned("DescribeAddresses", &plan.id)).await? {
        if !address.association_id.is_empty() {
            let request = AwsRequest::ec2("DisassociateAddress").with("AssociationId", &address.association_id);
            client.apply(&request, &["InvalidAssociationID.NotFound"]).await?;
        }
        let request = AwsRequest::ec2("ReleaseAddress").with("AllocationId", &address.allocation_id);
        client.apply(&request, &["InvalidAllocationID.NotFound"]).await?;
    }
    for interface in describe::<NetworkInterface>(client, &describe_owned("DescribeNetworkInterfaces", &plan.id)).await? {
        let request = AwsRequest::ec2("DeleteNetworkInterface").with("NetworkInterfaceId", &interface.network_interface_id);
        client.apply(&request, &["InvalidNetworkInterfaceID.NotFound"]).await?;
    }
    for group in describe::<SecurityGroup>(client, &describe_owned("DescribeSecurityGroups", &plan.id)).await? {
        client
            .apply(&AwsRequest::ec2("DeleteSecurityGroup").with("GroupId", &group.group_id), &["InvalidGroup.NotFound"])
            .await?;
    }
    Ok(())
}
