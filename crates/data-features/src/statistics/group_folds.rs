//! Balanced cross-validation folds for data with few groups, like those of scikit-learn's `GroupKFold`.
//!
//! Hashing each group to a fold needs no pass over the rows, and gives even folds if there are many groups. With few
//! groups it leaves folds uneven or empty, so their rows are counted and the groups are assigned by size.

use std::cmp::Reverse;

use arrow::datatypes::Schema;
use serde_json::{Value, json};
use sheaf_job_spec::features::statistics;
use sheaf_job_spec::{GroupFolds, Job};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_numeric::hash::{ValueHasher, salted_bits};

use crate::encoding::{EncodedOutput, EncodingSpec, OutputSource};
use crate::features::FitError;
use crate::pipeline::FitRequest;
use crate::roles;
use crate::split::SplitRule;

/// The maximum number of groups that are assigned by size. Beyond it, groups are hashed to their folds.
const MAX_ASSIGNED_GROUPS: u64 = 1_000;

/// Returns the request that counts the training rows of each value of `column`.
pub fn count_request(job: &Job, column: &str, prepared_schema: &Schema) -> FitRequest {
    let outputs = vec![EncodedOutput { name: column.to_owned(), source: OutputSource::Text(column.to_owned()) }];
    let encoding = EncodingSpec {
        outputs,
        split: SplitRule::for_job(job),
        ..EncodingSpec::new(roles::to_feature_schema(prepared_schema).inputs())
    };
    // `segment` selects the data split. With `only_few`, no values are returned if there are more than `limit`.
    let params = json!({"limit": MAX_ASSIGNED_GROUPS, "segment": "train", "only_few": true});
    let program = ProgramSpec { name: "vocabulary".into(), params, schema: encoding.schema() };
    FitRequest { label: format!("count the groups of {column}"), encoding, program }
}

/// Assigns the counted groups to folds. The result is empty if there are enough groups to hash them.
///
/// # Errors
/// Returns an error if the training rows have fewer groups than there are folds.
pub fn assign_groups(job: &Job, column: &str, counts: Value) -> Result<GroupFolds, FitError> {
    let vocabularies = statistics::decode_distinct_values("split", counts)?;
    let vocabulary = statistics::find_column("split", &vocabularies, column)?;
    // No values despite non-null rows means that there were more than `MAX_ASSIGNED_GROUPS` groups.
    if vocabulary.values.is_empty() && vocabulary.rows > vocabulary.nulls {
        return Ok(GroupFolds::new());
    }
    let mut groups: Vec<(Option<String>, u64)> =
        vocabulary.values.iter().map(|(value, rows)| (Some(value.clone()), *rows)).collect();
    // Nulls form a group of their own.
    groups.extend((vocabulary.nulls > 0).then_some((None, vocabulary.nulls)));
    let folds = job.folds().unwrap_or(1);
    if groups.len() < folds as usize {
        return Err(FitError::Data(format!(
            "{folds} folds need at least {folds} groups, but `{column}` has only {} in the training rows; use fewer folds, \
             or group by a column with more distinct values",
            groups.len()
        )));
    }
    let seed = match SplitRule::for_job(job) {
        SplitRule::Random { seed, .. } => seed,
        _ => job.seed,
    };
    Ok(balance(groups, folds, seed))
}

/// Puts each group, the largest first, into the fold with the fewest rows. The seed orders groups of equal size.
fn balance(mut groups: Vec<(Option<String>, u64)>, folds: u32, seed: u64) -> GroupFolds {
    let mut hasher = ValueHasher::new();
    groups.sort_by_cached_key(|(value, rows)| {
        hasher.bytes(value.as_deref().unwrap_or_default().as_bytes());
        (Reverse(*rows), salted_bits(hasher.finish(), "fold", seed))
    });
    let (mut sizes, mut assignment) = (vec![0; folds as usize], GroupFolds::new());
    for (value, rows) in groups {
        let smallest = (0..folds).min_by_key(|fold| sizes[*fold as usize]).unwrap_or(0);
        sizes[smallest as usize] += rows;
        assignment.push((value, smallest));
    }
    assignment.sort();
    assignment
}
