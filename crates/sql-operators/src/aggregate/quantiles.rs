//! Medians and percentiles of many groups of doubles, selected in place among integers with the same order.

use std::any::Any;

use arrow::array::Float64Array;
use datafusion::logical_expr::Accumulator;
use sheaf_sql_functions::aggregates::min_max_total_order::{from_sort_key, to_sort_key};
use sheaf_sql_functions::aggregates::percentile_cont::{PercentileAccumulator, PercentileCall};
use sheaf_sql_functions::values::group_log::GroupedValues;

/// The most values that the standard library sorts with a network, which is faster than a selection.
const MAX_SORTED_VALUES: usize = 32;

/// Returns the results that the accumulator of a median or a percentile would give for the bits in each group.
pub(super) fn select_quantiles(groups: GroupedValues<u64>, accumulator: &dyn Accumulator) -> Float64Array {
    let percentile = (accumulator as &dyn Any).downcast_ref::<PercentileAccumulator>().map(|accumulator| &accumulator.call);
    let inversion = -i64::from(percentile.is_some_and(|call| call.descending));
    let mut keys: Vec<i64> = groups.values.into_iter().map(|bits| to_sort_key(f64::from_bits(bits)) ^ inversion).collect();
    let results = groups.offsets.windows(2).map(|ends| {
        let keys = &mut keys[ends[0] as usize..ends[1] as usize];
        let last = keys.len().checked_sub(1)?;
        let rank = percentile.map_or(last as f64 / 2.0, |call| call.rank(last + 1));
        let [lower, upper] = select_neighbors(keys, rank as usize).map(|key| from_sort_key(key ^ inversion));
        Some(match percentile {
            Some(_) => PercentileCall::interpolate_pair(lower, upper, rank),
            None if last.is_multiple_of(2) => lower,
            None => (lower + upper) / 2.0,
        })
    });
    results.collect()
}

/// Returns the key at a rank, and the next one if there is any.
fn select_neighbors(keys: &mut [i64], rank: usize) -> [i64; 2] {
    if keys.len() <= MAX_SORTED_VALUES {
        keys.sort_unstable();
        return [keys[rank], keys[(rank + 1).min(keys.len() - 1)]];
    }
    let (_, &mut lower, above) = keys.select_nth_unstable(rank);
    [lower, above.iter().copied().min().unwrap_or(lower)]
}
