//! The section `aws` of a cluster file, and its validation.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::ClusterFile;
use super::values::{check_endpoint, check_identifier};
use crate::error::{ProviderError, ensure};

/// The section `aws`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map")]
pub struct AwsSettings {
    pub(crate) region: String,
    /// `environment` or `role`, as for a store.
    pub(crate) credentials: Option<String>,
    pub(crate) image: Option<String>,
    pub(crate) subnets: Vec<String>,
    pub(crate) security_groups: Vec<String>,
    pub(crate) instance_profile: Option<String>,
    pub(crate) key_name: Option<String>,
    /// The name of the SSM parameter that has the value of `SHEAF_CONNECTIONS`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) connections_parameter: Option<String>,
    pub(crate) disk_gib: Option<u32>,
    /// The S3 URL of the archive that `deploy/vm/bundle.sh` describes.
    pub(crate) bundle: Option<String>,
    pub(crate) bundle_sha256: Option<String>,
    pub(crate) program: Option<PathBuf>,
    /// The CIDR blocks from which clients may connect.
    pub(crate) clients: Vec<String>,
    /// Whether the coordinators get no Elastic IP addresses.
    pub(crate) private: bool,
    pub(crate) endpoint: Option<String>,
    pub(crate) metadata_url: Option<String>,
}

pub(super) fn check_aws(file: &ClusterFile) -> Result<(), ProviderError> {
    let aws = &file.aws;
    ensure(!file.workers.types.is_empty(), "set `workers.types` to a list of instance types, such as [m7i.2xlarge]")?;
    check_identifier("aws.region", &aws.region, 32)?;
    ensure(
        !["cn-", "-gov-", "-iso", "eusc-"].into_iter().any(|part| aws.region.contains(part)),
        format!("the region {} is outside the partition `aws`; use `provider: command`", aws.region),
    )?;
    ensure(
        aws.endpoint.is_none() || aws.metadata_url.is_some(),
        "`aws.endpoint` requires `aws.metadata_url`, so that machines outside AWS do not contact its metadata address",
    )?;
    check_endpoint("aws.endpoint", aws.endpoint.as_deref())
}
