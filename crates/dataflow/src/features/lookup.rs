//! Categories by their canonical text: as slots that are never materialised, or as numbers.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{Array, ArrayRef};
use sheaf_job::features::op::{CROSSED, Numbers, Slots, Table, Unknown};
use sheaf_learn::hash::Parts;

use crate::features::render::each_text;
use crate::features::run::{Rows, Training};
use crate::features::{FitError, Type};

/// Index that means "no slot".
const NO_SLOT: u32 = u32::MAX;

/// Looks up slots.
pub(crate) struct SlotLookup {
    column: String,
    strict: bool,
    index: HashMap<String, u32>,
    unknown: AtomicU64,
}

impl SlotLookup {
    pub(crate) fn new(slots: Slots) -> Self {
        let mut index: HashMap<String, u32> = slots.names.into_iter().zip(0..).collect();
        index.extend(slots.dropped.map(|dropped| (dropped, NO_SLOT)));
        Self { column: slots.column, strict: slots.unknown == Unknown::Error, index, unknown: AtomicU64::new(0) }
    }

    pub(crate) fn column(&self) -> &str {
        &self.column
    }

    /// Slot of every row.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: Type) -> Result<Vec<u32>, FitError> {
        let (out, unknown) = look_up(&self.index, array, ty, NO_SLOT, NO_SLOT);
        match unknown {
            Some((value, _)) if self.strict => Err(refused(&self.column, &value, "set `unknown: zero` to give it no slot")),
            _ => {
                self.unknown.fetch_add(unknown.map_or(0, |(_, rows)| rows), Ordering::Relaxed);
                Ok(out)
            }
        }
    }

    /// Column and rows with an unknown category so far.
    pub(crate) fn unknown(&self) -> (&str, u64) {
        (&self.column, self.unknown.load(Ordering::Relaxed))
    }
}

/// Looks up numbers.
pub(crate) struct TableLookup {
    column: String,
    output: String,
    strict: bool,
    /// Place of each category among the numbers.
    index: HashMap<String, usize>,
    numbers: Numbers,
    /// What training rows get in place of them.
    crossed: Option<(Parts, Vec<Numbers>)>,
}

/// Place of a category that is not among those that were learnt, and of a missing value.
const UNSEEN: usize = usize::MAX;
const MISSING: usize = usize::MAX - 1;

impl TableLookup {
    pub(crate) fn new(table: Table) -> Self {
        let crossed = table
            .crossed
            .map(|crossed| (Parts::new(crossed.seed, CROSSED, crossed.folds.len() as u32, &crossed.cuts), crossed.folds));
        Self {
            output: table.output.unwrap_or_else(|| table.column.clone()),
            column: table.column,
            strict: table.strict,
            index: table.names.into_iter().zip(0..).collect(),
            numbers: Numbers { of: table.numbers, unseen: table.unseen, missing: table.missing },
            crossed,
        }
    }

    pub(crate) fn column(&self) -> &str {
        &self.column
    }

    pub(crate) fn output(&self) -> &str {
        &self.output
    }

    /// Number of every row.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: Type, rows: &Rows<'_>) -> Result<Vec<f64>, FitError> {
        let (places, unknown) = look_up(&self.index, array, ty, UNSEEN, MISSING);
        if let Some((value, _)) = unknown.filter(|_| self.strict) {
            return Err(refused(&self.column, &value, "set `unknown: missing` to have it as a missing value"));
        }
        let of = |numbers: &Numbers, place: usize| {
            let number = match place {
                UNSEEN => numbers.unseen,
                MISSING => numbers.missing,
                place => numbers.of.get(place).copied(),
            };
            number.unwrap_or(f64::NAN)
        };
        let Some((folds, crossed)) = &self.crossed else {
            return Ok(places.into_iter().map(|place| of(&self.numbers, place)).collect());
        };
        let Training { ids, is } = rows.training;
        let numbers = |row: usize| if is(row) { &crossed[folds.of(ids[row]) as usize] } else { &self.numbers };
        Ok(places.into_iter().enumerate().map(|(row, place)| of(numbers(row), place)).collect())
    }
}

/// What the index has for every row; the first category that it has not, and in how many rows it lacks one.
fn look_up<T: Copy>(
    index: &HashMap<String, T>,
    array: &ArrayRef,
    ty: Type,
    unseen: T,
    missing: T,
) -> (Vec<T>, Option<(String, u64)>) {
    let mut out = Vec::with_capacity(array.len());
    let mut unknown: Option<(String, u64)> = None;
    each_text(array, ty, |_, text| {
        let Some(text) = text else { return out.push(missing) };
        out.push(index.get(text.as_ref()).copied().unwrap_or_else(|| {
            unknown.get_or_insert_with(|| (Cow::into_owned(text), 0)).1 += 1;
            unseen
        }));
    });
    (out, unknown)
}

fn refused(column: &str, value: &str, remedy: &str) -> FitError {
    FitError::Data(format!("column `{column}` holds the category `{value}`, which no training row has; {remedy}"))
}
