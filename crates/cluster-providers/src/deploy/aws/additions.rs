//! The record of what `up` has added to resources that operators may also change by hand.
//!
//! When a tag, a policy or a rule leaves the cluster file, `up` removes it, but nothing that someone else has added.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sheaf_errors::record_format;

use crate::deploy::home::ADDITIONS_FILE;
use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ResourceAddition {
    Tag(String),
    Policy(String),
    PermissionsBoundary,
    SecurityGroup(String),
    ClientPort(u16),
}

#[derive(Default, Serialize, Deserialize)]
struct AdditionRecord {
    additions: BTreeSet<ResourceAddition>,
}

fn list_wanted(plan: &ClusterPlan) -> BTreeSet<ResourceAddition> {
    let aws = &plan.file.aws;
    let mut additions: BTreeSet<_> = aws.tags.keys().cloned().map(ResourceAddition::Tag).collect();
    additions.extend(aws.policies.iter().cloned().map(ResourceAddition::Policy));
    additions.extend(aws.permissions_boundary.is_some().then_some(ResourceAddition::PermissionsBoundary));
    additions.extend(aws.security_groups.iter().cloned().map(ResourceAddition::SecurityGroup));
    additions.extend(plan.file.ui.as_ref().map(|ui| ResourceAddition::ClientPort(ui.port)));
    additions
}

fn write_record(plan: &ClusterPlan, additions: BTreeSet<ResourceAddition>) -> Result<(), ProviderError> {
    let text =
        record_format::encode_pretty(&AdditionRecord { additions }).map_err(|error| ProviderError::Invalid(error.message))?;
    plan.home.write_additions(Some(&text))
}

/// Records the plan's additions before they are made, and returns the earlier ones that it no longer has.
pub(super) fn record_additions(plan: &ClusterPlan) -> Result<Vec<ResourceAddition>, ProviderError> {
    let path = plan.home.directory.join(ADDITIONS_FILE);
    let record: AdditionRecord = match plan.home.read_additions()? {
        None => AdditionRecord::default(),
        Some(text) => record_format::decode(&path.to_string_lossy(), text.as_bytes())
            .map_err(|error| ProviderError::Invalid(error.message))?,
    };
    let wanted = list_wanted(plan);
    write_record(plan, &record.additions | &wanted)?;
    Ok(record.additions.difference(&wanted).cloned().collect())
}

/// Records that the obsolete additions have been removed.
pub(super) fn forget_obsolete(plan: &ClusterPlan) -> Result<(), ProviderError> {
    write_record(plan, list_wanted(plan))
}
