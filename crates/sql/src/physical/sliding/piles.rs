//! A cache-friendly, two-pass bucket sort of events by entity and time.
//!
//! Random access to millions of events costs more than aggregating them. Events are therefore partitioned, one run at a
//! time, into buckets that hold a few entities each. Each bucket is sorted just before it is processed. Both passes fit
//! in the CPU caches.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{concat, take_arrays};
use datafusion::common::Result;

/// The maximum number of high bits of the time that the counting sort uses.
const MOST_BITS: u32 = 16;
/// The average number of moves per event after which insertion sort falls back to a general sort.
const MOVES: usize = 4;

/// The maximum number of buckets, and of entities per bucket.
pub(super) const MOST_PILES: usize = 512;
pub(super) const MOST_SEATS: usize = 1 << 22;

/// The location of an entity's events: a bucket, and an index among the entities of that bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat(u32);

impl Seat {
    /// The slot of events that are not needed. Its bucket comes after all others.
    pub(super) const NONE: Self = Self::new(MOST_PILES, 0);

    pub(super) const fn new(pile: usize, number: usize) -> Self {
        Self((pile * MOST_SEATS + number) as u32)
    }

    pub(super) fn pile(self) -> usize {
        self.0 as usize / MOST_SEATS
    }

    pub(super) fn number(self) -> usize {
        self.0 as usize % MOST_SEATS
    }
}

/// A run of events, grouped by bucket.
pub(super) struct Dealt {
    seats: Vec<Seat>,
    at: Vec<i64>,
    arguments: Vec<ArrayRef>,
    /// The start offset of each bucket, followed by the end of the last.
    starts: Vec<u32>,
}

/// The events of one bucket, sorted by entity and time.
pub(super) struct Pile {
    /// The start offset of each entity's events, followed by the end of the last.
    starts: Vec<u32>,
    pub(super) at: Vec<i64>,
    pub(super) arguments: Vec<ArrayRef>,
}

/// Returns the counting sort offsets of `count` classes: the start of each class, followed by the end of the last.
fn starts(classes: impl Iterator<Item = usize>, count: usize) -> Vec<u32> {
    let mut starts = vec![0u32; count + 1];
    classes.for_each(|class| starts[class] += 1);
    let mut before = 0;
    starts.iter_mut().for_each(|start| (*start, before) = (before, before + *start));
    starts
}

/// Returns the next free position of a class and advances its cursor.
fn next(places: &mut [u32], class: usize) -> usize {
    places[class] += 1;
    places[class] as usize - 1
}

/// Concatenates the corresponding columns of `parts`.
pub(super) fn joined(parts: &[Vec<ArrayRef>]) -> Result<Vec<ArrayRef>> {
    let column = |at: usize| Ok(concat(&parts.iter().map(|part| part[at].as_ref()).collect::<Vec<&dyn Array>>())?);
    (0..parts.first().map_or(0, Vec::len)).map(column).collect()
}

impl Dealt {
    /// Groups events by bucket. Drops events without a slot, and events whose arguments are all null, which no function
    /// would count.
    pub(super) fn new(seats: &mut [Seat], at: &[i64], arguments: &[ArrayRef]) -> Result<Self> {
        let nulls: Option<Vec<NullBuffer>> = arguments.iter().map(|argument| argument.logical_nulls()).collect();
        if let Some(known) = nulls.and_then(|all| all.into_iter().map(NullBuffer::into_inner).reduce(|some, more| &some | &more))
        {
            (!&known).set_indices().for_each(|row| seats[row] = Seat::NONE);
        }
        let starts = starts(seats.iter().map(|seat| seat.pile()), MOST_PILES + 1);
        let (mut places, mut order) = (starts.clone(), vec![0u32; seats.len()]);
        (0..).zip(&*seats).for_each(|(row, seat)| order[next(&mut places, seat.pile())] = row);
        order.truncate(starts[MOST_PILES] as usize);
        let (seats, at) = order.iter().map(|row| (seats[*row as usize], at[*row as usize])).unzip();
        Ok(Self { seats, at, arguments: take_arrays(arguments, &UInt32Array::from(order), None)?, starts })
    }
}

impl Pile {
    /// Collects one bucket from all runs and sorts it. `last` is the bucket's last slot.
    pub(super) fn of(runs: &[Dealt], last: Seat) -> Result<Self> {
        let rows = |run: &Dealt| run.starts[last.pile()] as usize..run.starts[last.pile() + 1] as usize;
        let seats = runs.iter().map(|run| &run.seats[rows(run)]).collect::<Vec<_>>().concat();
        let came = runs.iter().map(|run| &run.at[rows(run)]).collect::<Vec<_>>().concat();
        let part = |run: &Dealt| run.arguments.iter().map(|all| all.slice(rows(run).start, rows(run).len())).collect();
        let arguments = joined(&runs.iter().map(part).collect::<Vec<_>>())?;
        let starts = starts(seats.iter().map(|seat| seat.number()), last.number() + 1);
        let (mut places, mut at, mut order) = (starts.clone(), vec![0; came.len()], vec![0; came.len()]);
        // Distribute the events to their entities in approximate time order, then finish sorting each entity's events.
        for row in roughly(&came) {
            let place = next(&mut places, seats[row as usize].number());
            (at[place], order[place]) = (came[row as usize], row);
        }
        for own in starts.windows(2).map(|ends| ends[0] as usize..ends[1] as usize) {
            sort(&mut at[own.clone()], &mut order[own]);
        }
        Ok(Self { starts, at, arguments: take_arrays(&arguments, &UInt32Array::from(order), None)? })
    }

    /// Returns the row range of an entity's events.
    pub(super) fn rows(&self, seat: Seat) -> Range<usize> {
        self.starts[seat.number()] as usize..self.starts[seat.number() + 1] as usize
    }
}

/// Returns the row indices in approximate time order, using a counting sort on the highest bits in which the times
/// differ.
fn roughly(at: &[i64]) -> Vec<u32> {
    let (first, last) = at.iter().fold((i64::MAX, i64::MIN), |(first, last), at| (first.min(*at), last.max(*at)));
    let bits = (at.len() / 4).max(2).ilog2().min(MOST_BITS);
    let dropped = (u64::BITS - last.abs_diff(first).leading_zeros()).saturating_sub(bits);
    let class = |at: &i64| (at.wrapping_sub(first) as u64 >> dropped) as usize;
    let (mut places, mut order) = (starts(at.iter().map(class), 1 << bits), vec![0; at.len()]);
    (0..).zip(at).for_each(|(row, at)| order[next(&mut places, class(at))] = row);
    order
}

/// Sorts nearly sorted times, and `rows` along with them. Uses insertion sort, and falls back to a general sort after
/// too many moves.
fn sort(at: &mut [i64], rows: &mut [u32]) {
    let (mut moves, mut done) = (0, 0);
    while let Some(more) = at[done..].windows(2).position(|pair| pair[0] > pair[1]) {
        done += more + 1;
        let mut place = done;
        while place > 0 && at[place - 1] > at[place] {
            at.swap(place - 1, place);
            rows.swap(place - 1, place);
            (place, moves) = (place - 1, moves + 1);
        }
        if moves > MOVES * at.len() {
            let mut both: Vec<(i64, u32)> = at.iter().copied().zip(rows.iter().copied()).collect();
            both.sort_unstable_by_key(|(at, _)| *at);
            return both.into_iter().enumerate().for_each(|(place, event)| (at[place], rows[place]) = event);
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use arrow::array::{AsArray, Int64Array};
    use arrow::datatypes::Int64Type;

    use super::*;

    /// Covers evenly spread times, times clustered between two extreme outliers, and identical times.
    #[test]
    fn piles_have_their_events_in_order_however_times_are_spread() {
        let spreads: [fn(i64) -> i64; 3] = [|n| n * 7919 % 1009, |n| [i64::MIN, i64::MAX, -n, -n, -n][n as usize % 5], |_| 5];
        let seats = [Seat::new(1, 0), Seat::new(0, 1), Seat::NONE, Seat::new(0, 0)];
        let (seat, value) = (|n: i64| seats[n as usize % 4], |n: i64| (n % 7 > 0).then_some(n));
        for time in spreads {
            let run = |rows: Range<i64>| {
                let (mut seats, at): (Vec<Seat>, Vec<i64>) = rows.clone().map(|n| (seat(n), time(n))).unzip();
                Dealt::new(&mut seats, &at, &[Arc::new(rows.map(value).collect::<Int64Array>())]).unwrap()
            };
            let runs = [run(0..1), run(1..700), run(700..2000)];
            for own in seats.into_iter().filter(|own| *own != Seat::NONE) {
                let pile = Pile::of(&runs, Seat::new(own.pile(), 1)).unwrap();
                let (rows, values) = (pile.rows(own), pile.arguments[0].as_primitive::<Int64Type>().values());
                assert!(pile.at[rows.clone()].is_sorted());
                assert!(rows.clone().all(|row| pile.at[row] == time(values[row])));
                let mut found = values[rows].to_vec();
                found.sort_unstable();
                assert_eq!(found, (0..2000).filter(|n| seat(*n) == own).filter_map(value).collect::<Vec<_>>());
            }
        }
    }
}
