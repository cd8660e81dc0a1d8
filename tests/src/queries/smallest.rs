//! Test case minimization (shrinking). A failing statement is simplified step by step for as long as it still fails.
//! Several candidates run concurrently.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::answer::Answer;
use super::random::Piece;

/// The time limit for minimizing one statement.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of statements that run concurrently.
const AT_ONCE: usize = 4;

/// The maximum number of candidates to run for one mismatch.
const TRIES: usize = 300;

/// Minimizes a failing statement. Returns the smallest failing variant and its mismatch, or `None` if no smaller
/// variant fails.
///
/// `run_reference` returns the expected result of a candidate, or `None` if it is invalid SQL, as most candidates are.
/// `find_mismatch` runs a valid candidate on the system under test.
pub fn smallest<W: Send>(
    statement: &Piece,
    mut right: impl FnMut(&Piece) -> Option<Answer>,
    wrong: impl Fn(&Piece, Answer) -> Option<W> + Sync,
) -> Option<(Piece, W)> {
    let (mut smallest, mut tries, began) = (None, 0, Instant::now());
    let mut candidates = statement.smaller().into_iter();
    while tries < TRIES && began.elapsed() < PATIENCE {
        let with_answers = candidates.by_ref().filter_map(|piece| right(&piece).map(|answer| (piece, answer)));
        let some: Vec<(Piece, Answer)> = with_answers.take(AT_ONCE).collect();
        if some.is_empty() {
            break;
        }
        tries += some.len();
        let judged = side_by_side(&some, |(piece, right)| wrong(piece, right.clone()));
        if let Some((piece, what)) = some.into_iter().zip(judged).find_map(|((piece, _), what)| Some((piece, what?))) {
            candidates = piece.smaller().into_iter();
            smallest = Some((piece, what));
        }
    }
    smallest
}

/// Applies a function to each item on several threads, and returns the results in the order of the items.
pub fn side_by_side<T: Sync, R: Send>(items: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next, done) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    std::thread::scope(|threads| {
        for _ in 0..AT_ONCE {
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
    use super::super::random::{self, Dialect};
    use super::*;

    #[test]
    fn what_is_left_still_goes_wrong_and_is_short() {
        let right = |_: &Piece| Some(Answer { columns: Vec::new(), rows: Vec::new() });
        let wrong = |piece: &Piece, _| piece.print(Dialect::DataFusion).contains("FULL JOIN").then(|| "joined".to_owned());
        let all = (0..100).map(|number| random::statement(1, number));
        let joined: Vec<Piece> =
            all.filter(|piece| wrong(piece, Answer { columns: Vec::new(), rows: Vec::new() }).is_some()).collect();
        assert!(joined.len() > 3);
        for piece in joined {
            let (smallest, what) = smallest(&piece, right, wrong).unwrap();
            let text = smallest.print(Dialect::DataFusion);
            assert!(text.contains("FULL JOIN") && text.len() < 120 && what == "joined", "{text}");
        }
    }
}
