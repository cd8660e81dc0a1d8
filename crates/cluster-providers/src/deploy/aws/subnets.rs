//! Subnets: which ones the cluster uses, and the preflight checks of their zones and routes.

use serde::Deserialize;

use super::machines::coordinator_type;
use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::deploy::deployer::ProgressCallback;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::file::AwsSettings;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VpcSubnet {
    pub(super) subnet_id: String,
    pub(super) vpc_id: String,
    availability_zone: String,
    #[serde(default)]
    default_for_az: bool,
    #[serde(default)]
    map_public_ip_on_launch: bool,
}

#[derive(Deserialize)]
struct TypeOffering {
    location: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RouteTable {
    route_table_id: String,
    association_set: ItemSet<RouteTableAssociation>,
    route_set: ItemSet<VpcRoute>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RouteTableAssociation {
    subnet_id: String,
    main: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VpcRoute {
    /// Empty for targets such as a NAT gateway or a transit gateway.
    gateway_id: String,
    nat_gateway_id: String,
    destination_cidr_block: String,
    destination_ipv6_cidr_block: String,
    state: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VpcEndpoint {
    vpc_endpoint_id: String,
    vpc_endpoint_type: String,
    service_name: String,
    state: String,
    route_table_id_set: ItemSet<String>,
}

impl VpcEndpoint {
    fn is_for(&self, service: &str) -> bool {
        self.service_name.rsplit('.').next() == Some(service)
    }

    /// An interface endpoint serves its whole VPC, but a gateway endpoint only the route tables that lead to it.
    fn serves(&self, table: &RouteTable, endpoints: &[Self]) -> bool {
        let is_gone = ["deleting", "deleted", "rejected", "failed", "expired"].contains(&self.state.to_lowercase().as_str());
        let leads_to_service = |route: &VpcRoute| {
            let is_other = |other: &Self| other.vpc_endpoint_id == route.gateway_id && other.service_name != self.service_name;
            route.gateway_id.starts_with("vpce-") && route.state != "blackhole" && !endpoints.iter().any(is_other)
        };
        let is_routed =
            self.route_table_id_set.item.contains(&table.route_table_id) || table.route_set.item.iter().any(leads_to_service);
        !is_gone && (self.vpc_endpoint_type != "Gateway" || is_routed)
    }
}

async fn list_zones(client: &AwsClient, instance_type: &str) -> Result<Vec<String>, ProviderError> {
    let request = AwsRequest::ec2("DescribeInstanceTypeOfferings").with("LocationType", "availability-zone");
    let offerings: Vec<TypeOffering> = client.describe(&request.with_filter("instance-type", &[instance_type])).await?;
    Ok(offerings.into_iter().map(|offering| offering.location).collect())
}

/// Returns the file's subnets in its order, or else the default subnets whose zones offer the coordinators' instance type.
pub(super) async fn find_subnets(client: &AwsClient, plan: &ClusterPlan) -> Result<Vec<VpcSubnet>, ProviderError> {
    let ids = plan.file.aws.subnets.as_slice();
    let request = AwsRequest::ec2("DescribeSubnets");
    let request =
        if ids.is_empty() { request.with_filter("default-for-az", &["true"]) } else { request.with_list("SubnetId", ids) };
    let mut subnets: Vec<VpcSubnet> = client.describe(&request).await?;
    ensure(!subnets.is_empty(), "the region has no default VPC; set `aws.subnets`")?;
    ensure(subnets.iter().all(|subnet| subnet.vpc_id == subnets[0].vpc_id), "`aws.subnets` must belong to one VPC")?;
    if ids.is_empty() {
        let instance_type = coordinator_type(plan);
        let zones = list_zones(client, instance_type).await?;
        subnets.retain(|subnet| zones.contains(&subnet.availability_zone));
        ensure(!subnets.is_empty(), format!("no default subnet offers {instance_type}; set another `coordinators.type`"))?;
    }
    subnets.sort_by_key(|subnet| (ids.iter().position(|id| *id == subnet.subnet_id), subnet.availability_zone.clone()));
    Ok(subnets)
}

pub(super) async fn check_subnets(
    client: &AwsClient,
    plan: &ClusterPlan,
    subnets: &[VpcSubnet],
    progress: ProgressCallback,
) -> Result<(), ProviderError> {
    let pools = plan.file.split_pools();
    let types: Vec<(&String, &String)> =
        pools.iter().flat_map(|(pool, file)| file.workers.types.iter().map(move |name| (pool, name))).collect();
    for (pool, name) in types {
        let zones = list_zones(client, name).await?;
        ensure(
            subnets.iter().any(|subnet| zones.contains(&subnet.availability_zone)),
            format!("`workers.types`: none of the subnets' zones offers {name}; choose another type"),
        )
        .map_err(|error| crate::file::locate_in_pool(pool, error))?;
    }

    let zones = list_zones(client, coordinator_type(plan)).await?;
    let vpc = [subnets[0].vpc_id.as_str()];
    let tables: Vec<RouteTable> = client.describe(&AwsRequest::ec2("DescribeRouteTables").with_filter("vpc-id", &vpc)).await?;
    let endpoints: Vec<VpcEndpoint> =
        client.describe(&AwsRequest::ec2("DescribeVpcEndpoints").with_filter("vpc-id", &vpc)).await?;
    let main_table = tables.iter().find(|table| table.association_set.item.iter().any(|link| link.main));
    for (index, subnet) in subnets.iter().enumerate() {
        let has_coordinator = index < plan.file.coordinators.count;
        ensure(
            !has_coordinator || zones.contains(&subnet.availability_zone),
            format!(
                "the zone of {} does not offer {}; set another `coordinators.type`",
                subnet.subnet_id,
                coordinator_type(plan)
            ),
        )?;
        let own_table =
            tables.iter().find(|table| table.association_set.item.iter().any(|link| link.subnet_id == subnet.subnet_id));
        // An emulator's default VPC has no gateway.
        let is_emulated = plan.file.aws.endpoint.is_some() && subnet.default_for_az;
        let Some(table) = own_table.or(main_table).filter(|_| !is_emulated) else { continue };
        let check = |endpoints: Vec<&VpcEndpoint>| check_routes(&plan.file.aws, subnet, table, &endpoints, has_coordinator);
        match check(endpoints.iter().filter(|endpoint| endpoint.serves(table, &endpoints)).collect()) {
            // Workers use a later subnet only if the first lacks capacity, and Sheaf 0.5 accepted any endpoint of the VPC.
            Err(error) if index > 0 && check(endpoints.iter().collect()).is_ok() => progress(&format!("warning: {error}")),
            result => result?,
        }
    }
    Ok(())
}

/// Rejects a subnet whose routes cannot work. A route into another network, such as a firewall's, may lead anywhere.
fn check_routes(
    settings: &AwsSettings,
    subnet: &VpcSubnet,
    table: &RouteTable,
    endpoints: &[&VpcEndpoint],
    has_coordinator: bool,
) -> Result<(), ProviderError> {
    let mut is_public = false;
    let mut has_nat = false;
    for route in
        table.route_set.item.iter().filter(|route| route.state != "blackhole" && route.destination_ipv6_cidr_block.is_empty())
    {
        match route.gateway_id.split('-').next() {
            Some("local") => {}
            Some("igw") => is_public = true,
            // A gateway endpoint has a prefix list as its destination, and a firewall's endpoint a CIDR block.
            Some("vpce") if route.destination_cidr_block.is_empty() => {}
            _ if route.nat_gateway_id.is_empty() => return Ok(()),
            _ => has_nat = true,
        }
    }
    let has_endpoint = |service: &str| endpoints.iter().any(|endpoint| endpoint.is_for(service));

    let id = &subnet.subnet_id;
    if !has_nat && !has_endpoint("s3") {
        ensure(
            is_public,
            format!(
                "{id} has no route to S3; add a NAT gateway or a VPC endpoint to its route table, or choose other `aws.subnets`"
            ),
        )?;
        ensure(
            subnet.map_public_ip_on_launch || settings.public_workers,
            format!("workers in {id} get no public address, so they cannot reach S3; set `aws.public_workers: true`"),
        )?;
    }
    match (has_coordinator, settings.private) {
        (false, _) => Ok(()),
        (true, false) => ensure(
            is_public,
            format!("{id} has no internet gateway, so you could not reach a coordinator in it; set `aws.private: true`"),
        ),
        (true, true) => ensure(
            has_nat || ["s3", "ec2", "ssm"].into_iter().all(has_endpoint),
            format!("with `aws.private`, a coordinator in {id} cannot reach S3, EC2 and SSM; add a NAT gateway or VPC endpoints"),
        ),
    }
}
