//! The merged histogram of a node, in the form used for split search and histogram subtraction.
//!
//! A cell is one packed word, (gradient << 32) + Hessian, if neither half can overflow, and a pair of `i64` otherwise.
//! Packed words are added and subtracted without unpacking. The representation depends only on the number of rows.

use super::CELLS;
use super::few::{self, Few};
use super::histogram::{FLUSH, Pair, pack_sums, unpack};

/// The histogram of a range of features, with `CELLS` cells per feature.
#[derive(Debug, Clone, PartialEq)]
pub enum Sums {
    /// Packed cells, for at most [`MAX_PACKED_ROWS`] rows.
    Packed(Vec<u64>),
    /// Cells of two `i64` values, for any number of rows.
    Wide(Vec<Pair>),
    /// The rows themselves, for a small node.
    Few(Few),
}

/// The cells of one feature.
#[derive(Debug, Clone, Copy)]
pub enum Cells<'a> {
    /// One packed word per bin.
    Packed(&'a [u64; CELLS]),
    /// Two `i64` values per bin.
    Wide(&'a [Pair; CELLS]),
}

impl Sums {
    /// Creates a histogram from unpacked cells, in the representation for `rows` rows.
    pub fn of_pairs(pairs: Vec<Pair>, rows: u64) -> Self {
        Sums::Wide(pairs).of_rows(rows)
    }

    /// Packs the cells if `rows` is small enough.
    fn of_rows(self, rows: u64) -> Self {
        match self {
            Sums::Wide(pairs) if rows <= FLUSH as u64 => Sums::Packed(pairs.into_iter().map(pack_sums).collect()),
            sums => sums,
        }
    }

    /// Returns the number of cells, or the number of words for a node stored as rows.
    pub fn len(&self) -> usize {
        match self {
            Sums::Few(few) => few.words().len(),
            Sums::Packed(words) => words.len(),
            Sums::Wide(pairs) => pairs.len(),
        }
    }

    /// Returns whether there are no cells.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a reader for the cells of individual features.
    pub fn reader(&self) -> Reader<'_> {
        match self {
            Sums::Packed(words) => Reader::Packed(words),
            Sums::Wide(pairs) => Reader::Wide(pairs),
            Sums::Few(few) => Reader::Few(few::Reader::new(few)),
        }
    }

    /// Returns the sums of all rows, or 0 if there are no features.
    pub fn total(&self) -> Pair {
        match self {
            Sums::Few(few) => few.total(),
            sums if sums.is_empty() => [0; 2],
            sums => sums.reader().feature(0).total(),
        }
    }

    /// Subtracts the histogram of a subset of the rows. `rows` is the number of rows that remain.
    #[must_use]
    pub fn without(mut self, part: &Self, rows: u64) -> Self {
        match (&mut self, part) {
            (Sums::Packed(all), Sums::Packed(part)) => {
                all.iter_mut().zip(part).for_each(|(all, part)| *all = all.wrapping_sub(*part));
            }
            (Sums::Wide(all), Sums::Packed(part)) => {
                all.iter_mut().zip(part).for_each(|(all, &part)| subtract(all, unpack(part)));
            }
            (Sums::Wide(all), Sums::Wide(part)) => all.iter_mut().zip(part).for_each(|(all, part)| subtract(all, *part)),
            (Sums::Packed(all), Sums::Few(part)) => part.each_cell(|cell, pair| all[cell] = all[cell].wrapping_sub(pair)),
            (Sums::Wide(all), Sums::Few(part)) => part.each_cell(|cell, pair| subtract(&mut all[cell], unpack(pair))),
            (Sums::Packed(_), Sums::Wide(_)) | (Sums::Few(_), _) => panic!("cannot subtract a histogram with more rows than its parent"),
        }
        self.of_rows(rows)
    }
}

/// Reads the cells of individual features, indexed from the start of the histogram's range.
pub enum Reader<'a> {
    /// Reads [`NodeSums::Packed`].
    Packed(&'a [u64]),
    /// Reads [`NodeSums::Wide`].
    Wide(&'a [Pair]),
    /// Reads [`NodeSums::Rows`].
    Few(few::Reader<'a>),
}

impl Reader<'_> {
    /// Returns the cells of a feature.
    ///
    /// # Panics
    /// Panics if the feature is out of bounds.
    #[inline]
    pub fn feature(&mut self, at: usize) -> Cells<'_> {
        let range = at * CELLS..(at + 1) * CELLS;
        match self {
            Reader::Packed(words) => Cells::Packed(words[range].try_into().expect("a feature has `CELLS` cells")),
            Reader::Wide(pairs) => Cells::Wide(pairs[range].try_into().expect("a feature has `CELLS` cells")),
            Reader::Few(rows) => rows.feature(at),
        }
    }

    /// Replaces `out` with the occupied bins of a feature and their sums, in ascending order.
    pub fn met(&mut self, at: usize, out: &mut Vec<(u8, Pair)>) {
        if let Reader::Few(rows) = self {
            return rows.met(at, out);
        }
        let cells = self.feature(at);
        out.clear();
        out.extend((0..=u8::MAX).map(|bin| (bin, cells.at(usize::from(bin)))).filter(|(_, sums)| *sums != [0; 2]));
    }
}

fn subtract(all: &mut Pair, part: Pair) {
    *all = [all[0] - part[0], all[1] - part[1]];
}

impl Cells<'_> {
    /// Returns the sums of one bin.
    pub fn at(&self, bin: usize) -> Pair {
        match self {
            Cells::Packed(words) => unpack(words[bin]),
            Cells::Wide(pairs) => pairs[bin],
        }
    }

    /// Returns all cells, unpacked.
    pub fn pairs(&self) -> [Pair; CELLS] {
        match self {
            Cells::Packed(words) => words.map(unpack),
            Cells::Wide(pairs) => **pairs,
        }
    }

    /// The sum of all cells.
    pub fn total(&self) -> Pair {
        self.before(CELLS)
    }

    /// Returns the sum of the cells before `bin`.
    ///
    /// # Panics
    /// Panics if `bin` exceeds the number of cells.
    pub fn before(&self, bin: usize) -> Pair {
        match self {
            Cells::Packed(words) => unpack(words[..bin].iter().fold(0, |sum, &word| sum.wrapping_add(word))),
            Cells::Wide(pairs) => pairs[..bin].iter().fold([0; 2], |sum, pair| [sum[0] + pair[0], sum[1] + pair[1]]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_taken_from_either_form() {
        let most = FLUSH as u64;
        let pairs = |step: i64| -> Vec<Pair> { (0..2 * CELLS as i64).map(|i| [step * (i % 7 - 3), step * (i % 5)]).collect() };
        let rest =
            |a: i64, b: i64| -> Vec<Pair> { pairs(a).iter().zip(pairs(b)).map(|(a, b)| [a[0] - b[0], a[1] - b[1]]).collect() };
        for (all, part, left) in
            [(3 * most, most / 2, most + 1), (most + 10, most / 2, most / 2 + 10), (100, 40, 60), (3 * most, 2 * most, most)]
        {
            let sums = Sums::of_pairs(pairs(900), all);
            assert_eq!(matches!(sums, Sums::Packed(_)), all <= most);
            let out = sums.without(&Sums::of_pairs(pairs(400), part), left);
            assert_eq!(matches!(out, Sums::Packed(_)), left <= most);
            assert_eq!([0, 1].map(|j| out.reader().feature(j).pairs()).concat(), rest(900, 400));
            let total = rest(900, 400)[CELLS..].iter().fold([0; 2], |t, c| [t[0] + c[0], t[1] + c[1]]);
            assert_eq!((out.reader().feature(1).total(), out.reader().feature(0).at(9)), (total, rest(900, 400)[9]));
        }
    }
}
