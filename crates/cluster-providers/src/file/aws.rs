//! The section `aws` of a cluster file, and its validation.

use std::collections::BTreeMap;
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
    /// Whether workers get public addresses even if their subnet assigns none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) public_workers: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) coordinator_instance_profile: Option<String>,
    /// The ARNs of managed policies for the roles that `up` creates.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) policies: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) permissions_boundary: Option<String>,
    /// The ARNs of the keys that encrypt the buckets and `connections_parameter`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kms_keys: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk_kms_key: Option<String>,
    /// The prefixes in `allow` to which the roles may not write.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) read_only: Vec<String>,
    /// The regions of the buckets that are outside `region`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) bucket_regions: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, String>,
}

impl AwsSettings {
    /// Returns the size of a new disk in GiB.
    pub(crate) fn disk_size(&self) -> u32 {
        self.disk_gib.unwrap_or(100)
    }

    /// Returns Sheaf's own tags of a resource, followed by the operator's.
    pub(crate) fn merge_tags<'a>(&'a self, own: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        own.iter().copied().chain(self.tags.iter().map(|(key, value)| (key.as_str(), value.as_str()))).collect()
    }
}

/// Applies the rules of IAM, which are stricter than those of EC2.
fn check_tags(tags: &BTreeMap<String, String>) -> Result<(), ProviderError> {
    ensure(tags.len() <= 45, "`aws.tags` has more than 45 tags; AWS allows 50, including Sheaf's own")?;
    let is_valid = |text: &str, limit: usize| {
        text.chars().count() <= limit && text.chars().all(|c| c.is_alphanumeric() || " _.:/=+-@".contains(c))
    };
    for (key, value) in tags {
        let lowercase = key.to_lowercase();
        ensure(
            key != "Name" && !lowercase.starts_with("sheaf-") && !lowercase.starts_with("aws:"),
            format!("`aws.tags`: the key `{key}` is reserved; choose another"),
        )?;
        ensure(
            !key.is_empty() && is_valid(key, 128) && is_valid(value, 256),
            format!("`aws.tags`: `{key}: {value}` is invalid; use at most 128 and 256 letters, digits, spaces and _.:/=+-@"),
        )?;
    }
    Ok(())
}

fn check_arns(aws: &AwsSettings) -> Result<(), ProviderError> {
    let lists = [
        ("policies", aws.policies.as_slice(), "iam", "policy"),
        ("permissions_boundary", aws.permissions_boundary.as_slice(), "iam", "policy"),
        ("kms_keys", aws.kms_keys.as_slice(), "kms", "key"),
        ("disk_kms_key", aws.disk_kms_key.as_slice(), "kms", "key"),
    ];
    for (key, arns, service, kind) in lists {
        for arn in arns {
            ensure(
                arn.starts_with(&format!("arn:aws:{service}:")) && arn.contains(&format!(":{kind}/")),
                format!("`aws.{key}` has `{arn}`; write the ARN of a {kind}, as in arn:aws:{service}:...:{kind}/..."),
            )?;
        }
    }
    Ok(())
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
    aws.bucket_regions.values().try_for_each(|region| check_identifier("aws.bucket_regions", region, 32))?;
    check_tags(&aws.tags)?;
    check_arns(aws)?;
    check_endpoint("aws.endpoint", aws.endpoint.as_deref())
}
