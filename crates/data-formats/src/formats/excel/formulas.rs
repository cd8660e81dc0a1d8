//! Warnings about formulas: those without a saved result, and those that total the rows above them.

use super::ranges::CellRange;

const AGGREGATES: [&str; 4] = ["SUM(", "SUBTOTAL(", "AVERAGE(", "AGGREGATE("];

/// The state of the checks of a sheet's formulas. Row numbers start at 0.
#[derive(Default)]
pub(super) struct FormulaChecks {
    unsaved_count: u64,
    first_unsaved_row: Option<u32>,
    last_totals_row: Option<u32>,
}

impl FormulaChecks {
    pub(super) fn observe(&mut self, position: (u32, u32), formula: &str, has_result: bool) {
        if !has_result {
            self.unsaved_count += 1;
            self.first_unsaved_row.get_or_insert(position.0);
        }
        let mut ranges = formula.split(['(', ',', ')']).filter_map(CellRange::parse);
        if AGGREGATES.iter().any(|name| formula.starts_with(name)) && ranges.any(|range| range.is_above(position)) {
            self.last_totals_row = Some(position.0);
        }
    }

    pub(super) fn list_warnings(&self) -> Vec<String> {
        let unsaved = self.first_unsaved_row.map(|row| {
            format!(
                "{} formulas have no saved result and are read as null, the first in row {}; open the workbook in a spreadsheet \
                 program and save it",
                self.unsaved_count,
                u64::from(row) + 1
            )
        });
        let totals = self.last_totals_row.map(|row| {
            format!(
                "row {} has a formula that totals the rows above it, but is read as data; leave it out with `range` under \
                 `excel`, or --range",
                u64::from(row) + 1
            )
        });
        unsaved.into_iter().chain(totals).collect()
    }
}
