//! Preflight checks of the machines: the executable, the image and the instance types must fit each other.

use serde::Deserialize;
use serde_json::{Value, json};

use super::bundle::read_program;
use super::executable::{GlibcVersion, read_requirements};
use crate::aws::api::{AwsClient, AwsRequest, ItemSet};
use crate::aws::instances::{MachineImage, describe_image};
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::file::{AwsSettings, ClusterFile, locate_in_pool};

/// Parts of the names of public images, with their glibc. On any other image, the first boot finds a mismatch.
const IMAGE_GLIBC: [(&str, GlibcVersion); 12] = [
    ("al2023-ami", (2, 34)),
    ("(Amazon Linux 2023)", (2, 34)),
    ("amzn2-ami", (2, 26)),
    ("(Amazon Linux 2)", (2, 26)),
    ("debian-11-", (2, 31)),
    ("debian-12-", (2, 36)),
    ("ubuntu-focal", (2, 31)),
    ("ubuntu-jammy", (2, 35)),
    ("(Ubuntu 22.04)", (2, 35)),
    ("ubuntu-noble", (2, 39)),
    ("RHEL-8", (2, 28)),
    ("RHEL-9", (2, 34)),
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InstanceTypeInfo {
    processor_info: ProcessorInfo,
    memory_info: MemoryInfo,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProcessorInfo {
    supported_architectures: ItemSet<String>,
}

#[derive(Deserialize)]
struct MemoryInfo {
    #[serde(rename = "sizeInMiB")]
    mebibytes: u64,
}

impl InstanceTypeInfo {
    fn architecture(&self) -> &str {
        let names = &self.processor_info.supported_architectures.item;
        names.iter().map(String::as_str).find(|name| *name != "i386").unwrap_or("i386")
    }
}

pub(super) fn coordinator_type(plan: &ClusterPlan) -> &str {
    plan.file.coordinators.instance_type.as_deref().unwrap_or("m7i.large")
}

async fn describe_type(client: &AwsClient, key: &str, name: &str) -> Result<InstanceTypeInfo, ProviderError> {
    let request = AwsRequest::ec2("DescribeInstanceTypes").with_filter("instance-type", &[name]);
    let found = client.describe::<InstanceTypeInfo>(&request).await?.pop();
    // A filter accepts wildcards, but a launch does not.
    found.filter(|_| !name.contains(['*', '?'])).ok_or_else(|| {
        ProviderError::Invalid(format!("`{key}`: the region has no instance type `{name}`; write a name such as m7i.2xlarge"))
    })
}

/// Returns `aws.image`, or else the latest Amazon Linux 2023 for the coordinators' processor.
pub(super) async fn find_image(client: &AwsClient, plan: &ClusterPlan) -> Result<MachineImage, ProviderError> {
    let mut settings = plan.file.aws.clone();
    if settings.image.is_none() {
        let info = describe_type(client, "coordinators.type", coordinator_type(plan)).await?;
        let name = format!("/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-{}", info.architecture());
        let request = AwsRequest::ssm("GetParameter", &json!({"Name": name}));
        let text = client.call(&request).await?;
        let response: Value = serde_json::from_str(&text)?;
        settings.image = response["Parameter"]["Value"].as_str().map(str::to_owned);
    }
    describe_image(client, &settings).await
}

fn check_program(plan: &ClusterPlan, image: &MachineImage) -> Result<(), ProviderError> {
    let (path, program) = read_program(plan)?;
    if program.starts_with(b"#!") {
        return Ok(());
    }
    let path = path.display();
    let needs = read_requirements(&program).ok_or_else(|| {
        ProviderError::Invalid(format!("{path} is not a complete Linux executable; set `aws.program` to a Linux build of Sheaf"))
    })?;
    let key = if plan.file.aws.image.is_some() { "aws.image" } else { "coordinators.type" };
    ensure(
        needs.architecture == image.architecture,
        format!(
            "{path} is built for {}, but `{key}` is for {}; change it or `aws.program`",
            needs.architecture, image.architecture
        ),
    )?;

    let available = IMAGE_GLIBC.into_iter().find(|(part, _)| image.name.contains(*part)).map(|(_, version)| version);
    let Some((needed, available)) = needs.glibc.zip(available) else { return Ok(()) };
    ensure(
        needed <= available,
        format!(
            "{path} needs glibc {}.{}, but the image {} has {}.{}; set `aws.program` to the portable build of deploy/wheel.sh, \
             or `aws.image` to a newer system",
            needed.0, needed.1, image.name, available.0, available.1
        ),
    )
}

fn check_disk(settings: &AwsSettings, key: &str, image: &MachineImage) -> Result<(), ProviderError> {
    ensure(
        settings.disk_size() >= image.root_size(),
        format!("the image {} needs a larger disk; set `{key}` to at least {}", image.image_id, image.root_size()),
    )
}

async fn check_type(
    client: &AwsClient,
    key: &str,
    name: &str,
    memory: Option<u64>,
    image: &MachineImage,
) -> Result<(), ProviderError> {
    let info = describe_type(client, key, name).await?;
    ensure(
        info.architecture() == image.architecture,
        format!(
            "`{key}`: {name} has an {} processor; choose a type for {}, like the image",
            info.architecture(),
            image.architecture
        ),
    )?;
    let mebibytes = info.memory_info.mebibytes;
    ensure(
        memory.is_none_or(|bytes| bytes <= mebibytes << 20),
        format!("`{key}`: {name} has only {mebibytes} MiB; choose a larger type, or lower `workers.memory`"),
    )
}

/// Checks the machines of the pool that `file` was split for. `shared_image` is that of the coordinators.
async fn check_pool(
    client: &AwsClient,
    plan: &ClusterPlan,
    file: &ClusterFile,
    shared_image: &MachineImage,
) -> Result<(), ProviderError> {
    let own_image = if file.aws.image == plan.file.aws.image { None } else { Some(describe_image(client, &file.aws).await?) };
    if let Some(image) = &own_image {
        ensure(
            image.architecture == shared_image.architecture,
            format!(
                "`workers.image` is for {}; choose one for {}, like the coordinators'",
                image.architecture, shared_image.architecture
            ),
        )?;
        check_program(plan, image)?;
    }
    let image = own_image.as_ref().unwrap_or(shared_image);
    check_disk(&file.aws, "workers.disk_gib", image)?;
    for name in &file.workers.types {
        check_type(client, "workers.types", name, file.workers.memory, image).await?;
    }
    Ok(())
}

pub(super) async fn check_machines(client: &AwsClient, plan: &ClusterPlan) -> Result<MachineImage, ProviderError> {
    let image = find_image(client, plan).await?;
    check_program(plan, &image)?;
    check_disk(&plan.file.aws, "aws.disk_gib", &image)?;
    check_type(client, "coordinators.type", coordinator_type(plan), None, &image).await?;
    for (pool, file) in &plan.file.split_pools() {
        Box::pin(check_pool(client, plan, file, &image)).await.map_err(|error| locate_in_pool(pool, error))?;
    }

    if let Some(name) = &plan.file.aws.key_name {
        client.check("aws.key_name", &AwsRequest::ec2("DescribeKeyPairs").with("KeyName.1", name)).await?;
    }
    Ok(image)
}
