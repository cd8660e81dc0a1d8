//! Test case minimization (shrinking). A failing statement is simplified step by step for as long as it still fails.
//! Several candidates run concurrently.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::random::SqlFragment;
use super::result_set::ResultSet;

/// The time limit for minimizing one statement.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// The number of statements that run concurrently.
const CONCURRENCY: usize = 4;

/// The maximum number of candidates to run for one mismatch.
const MAX_CANDIDATES: usize = 300;

/// Minimizes a failing statement. Returns the smallest failing variant and its mismatch, or `None` if no smaller
/// variant fails.
///
/// `run_reference` returns the expected result of a candidate, or `None` if it is invalid SQL, as most candidates are.
/// `find_mismatch` runs a valid candidate on the system under test.
pub fn minimize<W: Send>(
    statement: &SqlFragment,
    mut run_reference: impl FnMut(&SqlFragment) -> Option<ResultSet>,
    find_mismatch: impl Fn(&SqlFragment, ResultSet) -> Option<W> + Sync,
) -> Option<(SqlFragment, W)> {
    let (mut smallest, mut tries, began) = (None, 0, Instant::now());
    let mut candidates = statement.shrink_candidates().into_iter();
    while tries < MAX_CANDIDATES && began.elapsed() < TIME_LIMIT {
        let valid = candidates.by_ref().filter_map(|piece| run_reference(&piece).map(|answer| (piece, answer)));
        let batch: Vec<(SqlFragment, ResultSet)> = valid.take(CONCURRENCY).collect();
        if batch.is_empty() {
            break;
        }
        tries += batch.len();
        let mismatches = parallel_map(&batch, |(piece, run_reference)| find_mismatch(piece, run_reference.clone()));
        if let Some((piece, mismatch)) =
            batch.into_iter().zip(mismatches).find_map(|((piece, _), mismatch)| Some((piece, mismatch?)))
        {
            candidates = piece.shrink_candidates().into_iter();
            smallest = Some((piece, mismatch));
        }
    }
    smallest
}

/// Applies a function to each item on several threads, and returns the results in the order of the items.
pub fn parallel_map<T: Sync, R: Send>(items: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next, done) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|threads| {
        for _ in 0..CONCURRENCY {
            // Planning needs a larger stack in unoptimized builds.
            let thread = std::thread::Builder::new().stack_size(32 << 20);
            let work = || {
                while let Some((at, item)) = Some(next.fetch_add(1, Ordering::Relaxed)).and_then(|at| Some((at, items.get(at)?)))
                {
                    let result = each(item);
                    done.lock().unwrap().insert(at, result);
                }
            };
            thread.spawn_scoped(threads, work).unwrap();
        }
    });
    done.into_inner().unwrap().into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::super::random::{self, TargetDialect};
    use super::*;

    #[test]
    fn minimized_statement_is_short_and_still_fails() {
        let right = |_: &SqlFragment| Some(ResultSet { columns: Vec::new(), rows: Vec::new() });
        let wrong =
            |piece: &SqlFragment, _| piece.to_sql(TargetDialect::DataFusion).contains("FULL JOIN").then(|| "joined".to_owned());
        let all = (0..100).map(|number| random::generate_statement(1, number));
        let joined: Vec<SqlFragment> =
            all.filter(|piece| wrong(piece, ResultSet { columns: Vec::new(), rows: Vec::new() }).is_some()).collect();
        assert!(joined.len() > 3);
        for piece in joined {
            let (smallest, what) = minimize(&piece, right, wrong).unwrap();
            let text = smallest.to_sql(TargetDialect::DataFusion);
            assert!(text.contains("FULL JOIN") && text.len() < 120 && what == "joined", "{text}");
        }
    }
}
