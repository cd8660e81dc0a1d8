//! Train/validation/test splits and cross-validation folds.
//!
//! Rows are assigned before anything is fitted, either by a salted hash of the row ID (or of the row's query or group),
//! or by the value of a column. Within a shard, rows are then grouped by split and fold, and retain their original
//! order within each group.

mod row_runs;

use std::cell::OnceCell;

use arrow::array::{Array, ArrayRef, AsArray, TimestampNanosecondArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use serde::{Deserialize, Serialize};
use sheaf_data_shards::ranking_groups;
use sheaf_job_spec::features::statistics::DistinctValueCounts;
use sheaf_job_spec::{GroupFolds, Job, SplitSpec, TimeSplitBounds};
use sheaf_learn_core::random_split::RandomSplit;
use sheaf_learn_core::shard::{DataSplit, ShardRowLayout};
use sheaf_learn_statistics::strata::StratificationBuckets;
use sheaf_numeric::hash::{RandomFolds, time_id};

use crate::features::canonical_string::for_each_string;
use crate::features::column_buffer::{allocate_column, collect_column};
use crate::features::distinct::{distinct_strings, map_strings};
use crate::features::{FeatureType, FitError};
use row_runs::RowRuns;

/// The rule that assigns rows to data splits, with its seed resolved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SplitRule {
    /// All rows are training rows.
    None,
    /// All rows are test rows, because an existing model is evaluated.
    Test,
    /// A random split by a hash of the row ID.
    Random {
        /// Salt of the hash.
        seed: u64,
        /// Fraction of all rows in the test split.
        test: f64,
        /// Fraction of all rows in the validation split.
        validation: f64,
        /// A column to hash instead of the row ID, so that the rows of a query or group stay together.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "query")]
        group_column: Option<String>,
        /// Number of cross-validation folds, or 0 for none.
        #[serde(default, skip_serializing_if = "is_zero")]
        folds: u32,
        /// Explicit group-to-fold assignments, which override the hash when there are few groups.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: GroupFolds,
    },
    /// A stratified random split, which takes the same fraction of every class.
    #[serde(rename = "strata")]
    Stratified {
        /// Salt of the hash.
        seed: u64,
        /// The prepared column with the classes.
        column: String,
        /// Number of cross-validation folds, or 0 for none.
        folds: u32,
        /// The canonical string of each class, with its cut points. Row IDs are hashed into buckets, and the cut points
        /// are the buckets at which the test split, the validation split and each fold but the last end. While this is
        /// empty (before the classes are counted), all rows are training rows.
        cuts: Vec<(String, Vec<u32>)>,
    },
    /// A split by the values of a string column.
    Column {
        /// The prepared column.
        column: String,
        /// The values that mark train, validation and test rows, in this order.
        values: [String; 3],
        /// Whether validation rows are used for training too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "joined")]
        train_on_validation: bool,
        /// The cross-validation folds of the training rows.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        folds: Option<RandomFoldSpec>,
    },
    /// A split by time. Rows in the gap between two splits are excluded.
    Time {
        /// The prepared column.
        column: String,
        /// The time range of each split.
        bounds: TimeSplitBounds,
    },
}

/// Random cross-validation folds for a split by column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RandomFoldSpec {
    seed: u64,
    count: u32,
    /// Rows with the same value in this column share a fold. If `None`, each row is assigned by its ID.
    group: Option<String>,
    /// Explicit group-to-fold assignments, which override the hash when there are few groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: GroupFolds,
}

fn is_zero(folds: &u32) -> bool {
    *folds == 0
}

/// The split and fold of each row of a shard.
#[derive(Default)]
pub(crate) struct SplitAssignment {
    /// The split of each row.
    pub splits: Vec<DataSplit>,
    /// Whether each row is excluded from all splits. Empty if no row is.
    pub excluded: Vec<bool>,
    /// The fold of each row, which is meaningful only for training rows. Empty if there are no folds.
    pub folds: Vec<u32>,
    /// The number of folds.
    fold_count: u32,
}

impl SplitAssignment {
    /// Appends the following rows of the shard.
    pub(crate) fn append(&mut self, next: &Self) {
        if !self.excluded.is_empty() || !next.excluded.is_empty() {
            self.excluded.resize(self.splits.len(), false);
            self.excluded.extend((0..next.splits.len()).map(|row| next.excluded.get(row) == Some(&true)));
        }
        self.splits.extend_from_slice(&next.splits);
        self.folds.extend_from_slice(&next.folds);
        self.fold_count = next.fold_count;
    }
}

impl SplitRule {
    /// Returns the split rule of `job`.
    pub fn for_job(job: &Job) -> SplitRule {
        match &job.split {
            None if job.model.is_some() => SplitRule::Test,
            None => SplitRule::None,
            Some(SplitSpec::Random { seed, folds, strata: Some(strata), .. }) => SplitRule::Stratified {
                seed: seed.unwrap_or(job.seed),
                column: strata.column.as_ref().or(job.columns.target.as_ref()).cloned().unwrap_or_default(),
                folds: folds.unwrap_or(0),
                cuts: strata.bucket_boundaries.clone(),
            },
            Some(SplitSpec::Random { test, validation, seed, folds, groups, .. }) => {
                let (seed, group_column) = (seed.unwrap_or(job.seed), job.fold_group().map(str::to_owned));
                SplitRule::Random {
                    seed,
                    test: *test,
                    validation: *validation,
                    group_column,
                    folds: folds.unwrap_or(0),
                    groups: groups.clone(),
                }
            }
            Some(SplitSpec::Column { column, train, validation, test, folds, train_on_validation, groups }) => {
                let value = |value_in_job: &Option<String>, data_split: DataSplit| {
                    value_in_job.clone().unwrap_or_else(|| data_split.name().into())
                };
                let values =
                    [value(train, DataSplit::Train), value(validation, DataSplit::Validation), value(test, DataSplit::Test)];
                let group = job.fold_group().map(str::to_owned);
                let folds = folds.map(|count| RandomFoldSpec { seed: job.seed, count, group, groups: groups.clone() });
                SplitRule::Column { column: column.clone(), values, train_on_validation: *train_on_validation, folds }
            }
            Some(SplitSpec::Time(split)) => {
                let column = split.column.clone().or_else(|| job.columns.time.clone()).unwrap_or_default();
                // Until the time boundaries are computed, all rows are training rows.
                let all_training = TimeSplitBounds { train_end: i64::MAX, validation: [i64::MAX; 2], test: [i64::MAX; 2] };
                SplitRule::Time { column, bounds: split.bounds.unwrap_or(all_training) }
            }
        }
    }

    /// Returns the string column that names each row's split, for a split by column.
    pub fn column(&self) -> Option<&str> {
        match self {
            SplitRule::Column { column, .. } => Some(column),
            _ => None,
        }
    }

    /// Returns the prepared column that the rule reads: the split, class or time column, or the query ID column that is
    /// hashed.
    pub fn input_column(&self) -> Option<&str> {
        match self {
            SplitRule::Random { group_column: Some(column), .. }
            | SplitRule::Stratified { column, .. }
            | SplitRule::Column { column, .. }
            | SplitRule::Time { column, .. } => Some(column),
            _ => None,
        }
    }

    /// Returns the type that the input column is converted to, or `None` if it is read as is.
    pub(crate) fn input_type(&self) -> Option<FeatureType> {
        self.column().map(|_| FeatureType::Text)
    }

    /// Returns whether the rule reads row IDs.
    pub(crate) fn reads_row_ids(&self) -> bool {
        matches!(self, SplitRule::Random { group_column: None, .. } | SplitRule::Stratified { .. })
            || matches!(self, SplitRule::Column { folds: Some(RandomFoldSpec { group: None, .. }), .. })
    }

    /// Returns the group column that determines the folds, if it differs from [`Self::input_column`].
    pub(crate) fn fold_column(&self) -> Option<&str> {
        match self {
            SplitRule::Column { folds: Some(folds), .. } => folds.group.as_deref(),
            _ => None,
        }
    }

    /// Adds the folds of a split by column to `assignment`. `groups` holds the values of [`Self::fold_column`].
    pub(crate) fn with_folds(
        &self,
        assignment: SplitAssignment,
        row_ids: &[u128],
        groups: Option<&ArrayRef>,
    ) -> Result<SplitAssignment, FitError> {
        let SplitRule::Column { folds: Some(spec), .. } = self else { return Ok(assignment) };
        let ids = groups.map(ranking_groups::group_ids).transpose().map_err(|e| FitError::Data(e.to_string()))?;
        let random_folds = RandomFolds::new(spec.seed, "fold", spec.count);
        let mut folds: Vec<u32> = ids.as_deref().unwrap_or(row_ids).iter().map(|id| random_folds.fold_of(*id)).collect();
        if let Some(groups) = groups {
            apply_group_folds(&spec.groups, groups, &mut folds)?;
        }
        Ok(SplitAssignment { folds, fold_count: spec.count, ..assignment })
    }

    /// Assigns each of `rows` rows to a split and fold. `column` holds the values of [`Self::input_column`], if there
    /// is one.
    pub(crate) fn assign(&self, rows: usize, row_ids: &[u128], column: Option<&ArrayRef>) -> Result<SplitAssignment, FitError> {
        let splits = match (self, column) {
            (SplitRule::Random { seed, test, validation, group_column, folds, groups }, values) => {
                let split = RandomSplit::new(*seed, *test, *validation);
                let hashed_ids = match (group_column, values) {
                    (Some(_), Some(values)) => &ranking_groups::group_ids(values).map_err(|e| FitError::Data(e.to_string()))?,
                    (Some(group_column), None) => {
                        return Err(FitError::Data(format!("split column `{group_column}` is missing")));
                    }
                    (None, _) => row_ids,
                };
                let (random_folds, fold_count) = (RandomFolds::new(*seed, "fold", *folds), *folds);
                let mut folds =
                    if fold_count == 0 { Vec::new() } else { hashed_ids.iter().map(|id| random_folds.fold_of(*id)).collect() };
                if let Some(values) = values {
                    apply_group_folds(groups, values, &mut folds)?;
                }
                let splits = hashed_ids.iter().map(|id| split.split_of(*id)).collect();
                return Ok(SplitAssignment { splits, excluded: Vec::new(), folds, fold_count });
            }
            (SplitRule::Stratified { cuts, .. }, _) if cuts.is_empty() => vec![DataSplit::Train; rows],
            (SplitRule::Stratified { seed, column, folds, cuts }, Some(classes)) => {
                return assign_stratified(column, (StratificationBuckets::new(*seed), *folds, cuts), classes, row_ids);
            }
            (SplitRule::Time { column, bounds }, Some(times)) => return assign_by_time(column, *bounds, times),
            (SplitRule::Column { column, values, train_on_validation, .. }, Some(text)) => {
                let merge_validation = |data_split| {
                    if *train_on_validation && data_split == DataSplit::Validation { DataSplit::Train } else { data_split }
                };
                assign_by_value(column, values, text)?.into_iter().map(merge_validation).collect()
            }
            (SplitRule::Test, _) => vec![DataSplit::Test; rows],
            _ => vec![DataSplit::Train; rows],
        };
        Ok(SplitAssignment { splits, excluded: Vec::new(), folds: Vec::new(), fold_count: 0 })
    }

    /// For a split by time, returns row IDs that encode each row's timestamp.
    pub(crate) fn time_ids(&self, column: Option<&ArrayRef>) -> Result<Option<Vec<u128>>, FitError> {
        let (SplitRule::Time { column, .. }, Some(times)) = (self, column) else { return Ok(None) };
        Ok(Some(to_timestamps(column, times)?.values().iter().map(|time| time_id(*time)).collect()))
    }

    /// Checks that the split column has only the expected values, given its value counts over all rows.
    pub(crate) fn validate_values(&self, counts: &DistinctValueCounts) -> Result<(), FitError> {
        let SplitRule::Column { column, values, .. } = self else { return Ok(()) };
        if counts.nulls > 0 {
            return Err(invalid_value_error(column, values, "null", counts.nulls, counts.rows));
        }
        match counts.values.iter().find(|(v, _)| !values.contains(v)) {
            None => Ok(()),
            Some((value, rows)) => Err(invalid_value_error(column, values, &format!("`{value}`"), *rows, counts.rows)),
        }
    }
}

/// Converts a time column to nanoseconds since the Unix epoch, rejecting nulls.
fn to_timestamps(column: &str, times: &ArrayRef) -> Result<TimestampNanosecondArray, FitError> {
    let cast = cast(times, &DataType::Timestamp(TimeUnit::Nanosecond, None));
    let times = cast.map_err(|source| FitError::Arrow { operation: format!("read times of `{column}`"), source })?;
    if times.null_count() > 0 {
        return Err(FitError::Data(format!("split column `{column}` is null in {} of {} rows", times.null_count(), times.len())));
    }
    Ok(times.as_primitive().clone())
}

/// Assigns rows to splits by their time. Rows outside all ranges are marked as excluded.
fn assign_by_time(column: &str, bounds: TimeSplitBounds, times: &ArrayRef) -> Result<SplitAssignment, FitError> {
    let times = to_timestamps(column, times)?;
    let within = |[from, to]: [i64; 2], time: i64| from <= time && time < to;
    let split_of = |time: &i64| match *time {
        time if time < bounds.train_end => Some(DataSplit::Train),
        time if within(bounds.validation, time) => Some(DataSplit::Validation),
        time if within(bounds.test, time) => Some(DataSplit::Test),
        _ => None,
    };
    let row_splits: Vec<Option<DataSplit>> = times.values().iter().map(split_of).collect();
    let excluded =
        if row_splits.iter().all(Option::is_some) { Vec::new() } else { row_splits.iter().map(Option::is_none).collect() };
    let splits = row_splits.into_iter().map(|split_of| split_of.unwrap_or(DataSplit::Train)).collect();
    Ok(SplitAssignment { splits, excluded, folds: Vec::new(), fold_count: 0 })
}

/// Assigns each row to a split and fold by comparing the hash bucket of its ID with the cut points of its class.
fn assign_stratified(
    column: &str,
    (buckets, fold_count, cuts): (StratificationBuckets, u32, &[(String, Vec<u32>)]),
    classes: &ArrayRef,
    row_ids: &[u128],
) -> Result<SplitAssignment, FitError> {
    let ty = FeatureType::from_arrow(classes.data_type()).unwrap_or(FeatureType::Text);
    let (codes, values) = distinct_strings(classes, ty)?;
    let cuts_of = |value: &[u8]| cuts.iter().find(|(class, _)| class.as_bytes() == value).map(|(_, cuts)| cuts);
    let cuts: Vec<Option<&Vec<u32>>> = values.iter().map(|value| cuts_of(value)).collect();
    let assign_row = |(code, id): (&u32, &u128)| -> Result<(DataSplit, u32), FitError> {
        let cuts = cuts.get(*code as usize).copied().flatten();
        let cuts = cuts.ok_or_else(|| {
            FitError::Data(format!(
                "split column `{column}` has a class that was not present when the stratified split was computed"
            ))
        })?;
        let bucket = buckets.bucket_of(*id);
        let cuts_passed = |cuts: &[u32]| cuts.iter().filter(|end| **end <= bucket).count();
        // The first two cuts end the test and validation splits. The others separate the folds of the training rows.
        Ok(match cuts_passed(&cuts[..cuts.len().min(2)]) {
            0 => (DataSplit::Test, 0),
            1 => (DataSplit::Validation, 0),
            _ => (DataSplit::Train, cuts_passed(&cuts[2..]) as u32),
        })
    };
    let assignments = codes.iter().zip(row_ids).map(assign_row).collect::<Result<Vec<_>, _>>()?;
    let (splits, folds) = assignments.into_iter().unzip();
    Ok(SplitAssignment { splits, excluded: Vec::new(), folds: if fold_count == 0 { Vec::new() } else { folds }, fold_count })
}

/// Assigns rows to splits by name. `values` holds the names of the train, validation and test splits.
fn assign_by_value(column: &str, values: &[String; 3], text: &ArrayRef) -> Result<Vec<DataSplit>, FitError> {
    let split_of = |v: &str| DataSplit::ALL.into_iter().zip(values).find(|(_, name)| *name == v).map(|(s, _)| s);
    let mut is_valid = text.null_count() == 0;
    let splits = map_strings(text, FeatureType::Text, DataSplit::Train, |value| {
        let split = split_of(value);
        is_valid &= split.is_some();
        split.unwrap_or(DataSplit::Train)
    });
    is_valid.then_some(splits).ok_or_else(|| {
        let mut strings = Vec::with_capacity(text.len());
        for_each_string(text, FeatureType::Text, |_, value| strings.push(value));
        let invalid = strings.iter().map(Option::as_deref).find(|v| v.is_none_or(|v| split_of(v).is_none())).flatten();
        let rows = strings.iter().filter(|v| v.as_deref() == invalid).count() as u64;
        let displayed_value = invalid.map_or("null".to_string(), |v| format!("`{v}`"));
        invalid_value_error(column, values, &displayed_value, rows, text.len() as u64)
    })
}

fn invalid_value_error(column: &str, values: &[String; 3], value: &str, rows: u64, total: u64) -> FitError {
    let [train, validation, test] = values;
    FitError::Data(format!(
        "split column `{column}` is {value} in {rows} of {total} rows; it must be `{train}`, `{validation}` or `{test}` \
         (rename them under `split`)"
    ))
}

/// The permutation that groups a shard's rows by split and fold for encoding.
pub(crate) struct SplitPermutation {
    /// The original index of each row in the new order, or `None` if the order is unchanged.
    pub order: Option<Vec<u32>>,
    /// The sizes of the splits and folds in the new order.
    pub layout: ShardRowLayout,
    /// The runs of `order`, which are found when the first column needs them.
    runs: OnceCell<Option<RowRuns>>,
}

/// Groups rows by split and fold with a stable sort, in the layout that [`ShardRowLayout`] describes.
pub(crate) fn group_by_split(assignment: &SplitAssignment) -> SplitPermutation {
    let splits = &assignment.splits;
    if assignment.fold_count > 0 {
        return group_by_fold(assignment);
    }
    if splits.is_sorted() && assignment.excluded.is_empty() {
        let count = |split| splits.partition_point(|s| *s <= split) - splits.partition_point(|s| *s < split);
        return SplitPermutation::new(None, ShardRowLayout { split_rows: DataSplit::ALL.map(count), folds: Vec::new() });
    }
    let is_included = |row: usize| !assignment.excluded.get(row).copied().unwrap_or(false);
    let (mut order, mut end, mut split_rows) = (vec![0; splits.len() + 1], 0, [0; 3]);
    for split in DataSplit::ALL {
        let start = end;
        // Write every row and keep only those of the split, because a branch would be unpredictable.
        for (row, row_split) in splits.iter().enumerate() {
            order[end] = row as u32;
            end += usize::from((*row_split == split) & is_included(row));
        }
        split_rows[split as usize] = end - start;
    }
    order.truncate(end);
    SplitPermutation::new(Some(order), ShardRowLayout { split_rows, folds: Vec::new() })
}

/// Groups rows by split, and the training rows by fold.
fn group_by_fold(assignment: &SplitAssignment) -> SplitPermutation {
    let mut folds = vec![Vec::new(); assignment.fold_count as usize];
    let mut evaluation_rows = [Vec::new(), Vec::new()];
    for (row, (split, fold)) in (0..).zip(assignment.splits.iter().zip(&assignment.folds)) {
        match split {
            DataSplit::Train => folds[*fold as usize].push(row),
            DataSplit::Validation => evaluation_rows[0].push(row),
            DataSplit::Test => evaluation_rows[1].push(row),
        }
    }
    let [validation, test] = &evaluation_rows;
    let training_rows = folds.concat();
    let layout = ShardRowLayout {
        split_rows: [training_rows.len(), validation.len(), test.len()],
        folds: folds.iter().map(Vec::len).collect(),
    };
    // Store all folds but the last a second time, so that the training rows for any held-out fold are contiguous.
    folds.pop();
    SplitPermutation::new(Some([training_rows, folds.concat(), evaluation_rows.concat()].concat()), layout)
}

impl SplitPermutation {
    /// Creates a permutation from its [`Self::order`] and [`Self::layout`].
    pub(crate) fn new(order: Option<Vec<u32>>, layout: ShardRowLayout) -> Self {
        Self { order, layout, runs: OnceCell::new() }
    }

    /// Returns the identity permutation, which ignores the splits.
    pub(crate) fn identity(assignment: &SplitAssignment) -> Self {
        Self::new(None, ShardRowLayout { split_rows: [assignment.splits.len(), 0, 0], folds: Vec::new() })
    }

    /// Returns `value(row)` for every row, in the new order.
    pub(crate) fn gather<T: Clone>(&self, rows: usize, value: impl Fn(usize) -> T) -> Vec<T> {
        let Some(order) = &self.order else { return collect_column((0..rows).map(value)) };
        // Copy the repeated folds instead of computing them again.
        let (training_rows, mut out) = (self.layout.split_rows[0], allocate_column(order.len()));
        out.extend(order[..training_rows].iter().map(|row| value(*row as usize)));
        out.extend_from_within(..self.layout.folds.last().map_or(0, |last| training_rows - last));
        out.extend(order[out.len()..].iter().map(|row| value(*row as usize)));
        out
    }

    /// Returns a copy of `values` in the new order.
    pub(crate) fn gather_slice<T: Copy>(&self, values: &[T]) -> Vec<T> {
        let Some(order) = &self.order else { return collect_column(values.iter().copied()) };
        match self.runs.get_or_init(|| RowRuns::find(order)) {
            Some(runs) => runs.gather(values),
            None => self.gather(values.len(), |row| values[row]),
        }
    }

    /// Reorders `values`.
    pub(crate) fn apply<T: Clone>(&self, values: Vec<T>) -> Vec<T> {
        match &self.order {
            None => values,
            Some(order) => collect_column(order.iter().map(|i| values[*i as usize].clone())),
        }
    }

    /// Reorders sparse rows in CSR form.
    pub(crate) fn apply_sparse(&self, offsets: &[u32], entries: &[(u32, f32)]) -> (Vec<u32>, Vec<(u32, f32)>) {
        let Some(order) = &self.order else { return (offsets.to_vec(), entries.to_vec()) };
        let mut new_entries = Vec::with_capacity(entries.len());
        let mut new_offsets = Vec::with_capacity(offsets.len());
        new_offsets.push(0);
        for i in order {
            let i = *i as usize;
            new_entries.extend_from_slice(&entries[offsets[i] as usize..offsets[i + 1] as usize]);
            new_offsets.push(new_entries.len() as u32);
        }
        (new_offsets, new_entries)
    }
}

/// Overwrites the hashed fold of each row whose group has been assigned to one.
fn apply_group_folds(group_folds: &GroupFolds, groups: &ArrayRef, folds: &mut [u32]) -> Result<(), FitError> {
    if group_folds.is_empty() {
        return Ok(());
    }
    let fold_of = |value: Option<&[u8]>| {
        let index = group_folds.binary_search_by(|(group, _)| group.as_deref().map(str::as_bytes).cmp(&value));
        index.ok().map(|index| group_folds[index].1)
    };
    let (codes, values) = distinct_strings(groups, FeatureType::from_arrow(groups.data_type()).unwrap_or(FeatureType::Text))?;
    let (fold_by_code, null_fold): (Vec<Option<u32>>, _) =
        (values.iter().map(|value| fold_of(Some(&**value))).collect(), fold_of(None));
    for (fold, code) in folds.iter_mut().zip(codes) {
        *fold = fold_by_code.get(code as usize).copied().unwrap_or(null_fold).unwrap_or(*fold);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::StringArray;
    use std::sync::Arc;

    fn assignment_without_folds(splits: &[DataSplit]) -> SplitAssignment {
        SplitAssignment { splits: splits.to_vec(), excluded: Vec::new(), folds: Vec::new(), fold_count: 0 }
    }

    #[test]
    fn time_split_excludes_rows_in_gaps() {
        use DataSplit::{Test, Train, Validation};
        let bounds = TimeSplitBounds { train_end: 10, validation: [12, 20], test: [21, 30] };
        let rule = SplitRule::Time { column: "at".into(), bounds };
        let times: ArrayRef = Arc::new(TimestampNanosecondArray::from(vec![25, 9, 10, 12, 19, 20, 21, 3, 30]));
        let assignment = rule.assign(9, &[], Some(&times)).unwrap();
        assert_eq!([assignment.splits[0], assignment.splits[1], assignment.splits[3]], [Test, Train, Validation]);
        let grouped = group_by_split(&assignment);
        assert_eq!(grouped.layout.split_rows, [2, 2, 2]);
        assert_eq!(grouped.apply((0..9).collect()), [1, 7, 3, 4, 0, 6]);
        let nulls: ArrayRef = Arc::new(TimestampNanosecondArray::from(vec![Some(1), None]));
        assert_eq!(rule.assign(2, &[], Some(&nulls)).err().unwrap().to_string(), "split column `at` is null in 1 of 2 rows");
    }

    #[test]
    fn grouping_is_stable() {
        use DataSplit::{Test, Train, Validation};
        let grouped = group_by_split(&assignment_without_folds(&[Test, Train, Validation, Train, Test]));
        assert_eq!(grouped.layout.split_rows, [2, 1, 2]);
        assert_eq!(grouped.apply(vec![0, 1, 2, 3, 4]), [1, 3, 2, 0, 4]);
        let (offsets, entries) = grouped.apply_sparse(&[0, 1, 1, 2, 4, 4], &[(7, 1.0), (8, 1.0), (1, 1.0), (2, 1.0)]);
        assert_eq!(offsets, [0, 0, 2, 3, 4, 4]);
        assert_eq!(entries, [(1, 1.0), (2, 1.0), (8, 1.0), (7, 1.0)]);
        assert_eq!(group_by_split(&assignment_without_folds(&[Train, Train])).order, None);
    }

    #[test]
    fn folds_are_contiguous_and_all_but_the_last_repeat() {
        use DataSplit::{Test, Train, Validation};
        let splits = vec![Train, Test, Train, Train, Validation, Train];
        let grouped =
            group_by_split(&SplitAssignment { splits, excluded: Vec::new(), folds: vec![1, 0, 0, 2, 1, 0], fold_count: 3 });
        assert_eq!(grouped.order, Some(vec![2, 5, 0, 3, 2, 5, 0, 4, 1]));
        assert_eq!(grouped.layout, ShardRowLayout { split_rows: [4, 1, 1], folds: vec![2, 1, 1] });
        assert_eq!(grouped.layout.stored_rows(), 9);
        assert_eq!(Some(grouped.gather(6, |row| row as u32)), grouped.order);
    }

    #[test]
    fn folds_are_balanced_and_keep_groups_together() {
        let rule = SplitRule::Random {
            seed: 3,
            test: 0.2,
            validation: 0.0,
            group_column: Some("q".into()),
            folds: 5,
            groups: Vec::new(),
        };
        let column: ArrayRef = Arc::new(arrow::array::Int64Array::from_iter_values((0..40_000).map(|i| i / 4)));
        let assignment = rule.assign(40_000, &[], Some(&column)).unwrap();
        assert!(assignment.folds.chunks(4).all(|group| group.iter().all(|fold| *fold == group[0])));
        let layout = group_by_split(&assignment).layout;
        // 8,000 training groups give 1,600 per fold, within five standard deviations.
        assert!(layout.folds.iter().all(|rows| rows.abs_diff(6_400) < 4 * 180), "{layout:?}");
    }

    #[test]
    fn rows_of_a_query_share_a_split() {
        let rule = SplitRule::Random {
            seed: 3,
            test: 0.5,
            validation: 0.0,
            group_column: Some("q".into()),
            folds: 0,
            groups: Vec::new(),
        };
        let column: ArrayRef = Arc::new(arrow::array::Int64Array::from_iter_values((0..4000).map(|i| i / 4)));
        let splits = rule.assign(4000, &[], Some(&column)).unwrap().splits;
        assert!(splits.chunks(4).all(|query| query.iter().all(|s| *s == query[0])));
        let test_rows = splits.iter().filter(|s| **s == DataSplit::Test).count();
        assert!((1800..2200).contains(&test_rows), "{test_rows}");
        assert!(!rule.reads_row_ids() && rule.input_column() == Some("q") && rule.column().is_none());
    }

    #[test]
    fn error_names_an_unknown_split_value() {
        let values = DataSplit::ALL.map(|s| s.name().to_string());
        let rule = SplitRule::Column { column: "part".into(), values, train_on_validation: false, folds: None };
        let text: ArrayRef = Arc::new(StringArray::from(vec!["train", "holdout", "holdout", "test"]));
        let error = rule.assign(4, &[], Some(&text)).err().unwrap().to_string();
        assert!(error.starts_with("split column `part` is `holdout` in 2 of 4 rows"), "{error}");
        let text: ArrayRef = Arc::new(StringArray::from(vec!["test", "train"]));
        assert_eq!(rule.assign(2, &[], Some(&text)).unwrap().splits, [DataSplit::Test, DataSplit::Train]);
    }
}
