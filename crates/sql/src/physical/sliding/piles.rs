//! Events on their way from the order in which they came to that of entities and times. To fetch each from among millions takes longer than all that is
//! computed of it. So a run of them at a time is dealt to piles of some entities, and a pile is put in order when its turn has come: both within the caches
//! of a core.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{concat, take_arrays};
use datafusion::common::Result;

/// Most bits of a time that events are counted by before they are compared.
const MOST_BITS: u32 = 16;
/// Places by which the events of an entity may be moved one by one, on average, before they are sorted.
const MOVES: usize = 4;

/// Most piles, and most entities of one.
pub(super) const MOST_PILES: usize = 512;
pub(super) const MOST_SEATS: usize = 1 << 22;

/// Where the events of an entity go: a pile, and a number among its entities.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat(u32);

impl Seat {
    /// Of events that nobody asks for; its pile is behind all others.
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

/// A run of events, pile behind pile.
pub(super) struct Dealt {
    seats: Vec<Seat>,
    at: Vec<i64>,
    arguments: Vec<ArrayRef>,
    /// Where each pile begins, and the last one ends.
    starts: Vec<u32>,
}

/// The events of some entities in order.
pub(super) struct Pile {
    /// Where those of each entity begin, and those of the last one end.
    starts: Vec<u32>,
    pub(super) at: Vec<i64>,
    pub(super) arguments: Vec<ArrayRef>,
}

/// Where each of `count` classes begins, and the last one ends, among things that are sorted by them.
fn starts(classes: impl Iterator<Item = usize>, count: usize) -> Vec<u32> {
    let mut starts = vec![0u32; count + 1];
    classes.for_each(|class| starts[class] += 1);
    let mut before = 0;
    starts.iter_mut().for_each(|start| (*start, before) = (before, before + *start));
    starts
}

/// The next place of a class.
fn next(places: &mut [u32], class: usize) -> usize {
    places[class] += 1;
    places[class] as usize - 1
}

/// Columns of the same types, one behind the other.
pub(super) fn joined(parts: &[Vec<ArrayRef>]) -> Result<Vec<ArrayRef>> {
    let column = |at: usize| Ok(concat(&parts.iter().map(|part| part[at].as_ref()).collect::<Vec<&dyn Array>>())?);
    (0..parts.first().map_or(0, Vec::len)).map(column).collect()
}

impl Dealt {
    /// Of events, column by column. Those without a seat are left out, and so are those whose arguments are all null: no function sees them.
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
    /// From all runs, the pile whose last seat is given.
    pub(super) fn of(runs: &[Dealt], last: Seat) -> Result<Self> {
        let rows = |run: &Dealt| run.starts[last.pile()] as usize..run.starts[last.pile() + 1] as usize;
        let seats = runs.iter().map(|run| &run.seats[rows(run)]).collect::<Vec<_>>().concat();
        let came = runs.iter().map(|run| &run.at[rows(run)]).collect::<Vec<_>>().concat();
        let part = |run: &Dealt| run.arguments.iter().map(|all| all.slice(rows(run).start, rows(run).len())).collect();
        let arguments = joined(&runs.iter().map(part).collect::<Vec<_>>())?;
        let starts = starts(seats.iter().map(|seat| seat.number()), last.number() + 1);
        let (mut places, mut at, mut order) = (starts.clone(), vec![0; came.len()], vec![0; came.len()]);
        for row in roughly(&came) {
            let place = next(&mut places, seats[row as usize].number());
            (at[place], order[place]) = (came[row as usize], row);
        }
        for own in starts.windows(2).map(|ends| ends[0] as usize..ends[1] as usize) {
            sort(&mut at[own.clone()], &mut order[own]);
        }
        Ok(Self { starts, at, arguments: take_arrays(&arguments, &UInt32Array::from(order), None)? })
    }

    /// Where the events of an entity stand.
    pub(super) fn rows(&self, seat: Seat) -> Range<usize> {
        self.starts[seat.number()] as usize..self.starts[seat.number() + 1] as usize
    }
}

/// Numbers of the rows by the first bits in which their times differ.
fn roughly(at: &[i64]) -> Vec<u32> {
    let (first, last) = at.iter().fold((i64::MAX, i64::MIN), |(first, last), at| (first.min(*at), last.max(*at)));
    let bits = (at.len() / 4).max(2).ilog2().min(MOST_BITS);
    let dropped = (u64::BITS - last.abs_diff(first).leading_zeros()).saturating_sub(bits);
    let class = |at: &i64| (at.wrapping_sub(first) as u64 >> dropped) as usize;
    let (mut places, mut order) = (starts(at.iter().map(class), 1 << bits), vec![0; at.len()]);
    (0..).zip(at).for_each(|(row, at)| order[next(&mut places, class(at))] = row);
    order
}

/// Sorts times that are likely to be nearly in order, and their rows with them.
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

    /// Times that are spread evenly, that crowd beside the two ends of the axis, and that are all one.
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
