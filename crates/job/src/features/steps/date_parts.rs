//! The `date_parts` step: extracts calendar parts of dates and timestamps into integer columns named `<column>_<part>`.
//! The input column is removed from the feature set.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Col;
use crate::features::op::{DatePart, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::stored;
use crate::features::types::Type;
use crate::features::zone::{ZONE, zone};

const PARTS: &[&str] = &["year", "month", "day", "hour", "minute", "day_of_week", "day_of_year", "is_weekend", "week", "quarter"];

pub const STEP: Step = Step {
    name: "date_parts",
    doc: "extracts date and time parts as `<column>_<part>`; Monday is 0",
    takes: Takes::Keys(
        &[COLUMNS, row("parts", Range::Words(PARTS), Unsaid::Needed, "the date parts to extract"), ZONE],
        as_written,
    ),
    same: &[],
    plan: planned::<DateParts>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DateParts {
    columns: Vec<String>,
    parts: Vec<DatePart>,
    zone: Option<String>,
}

impl Arguments for DateParts {
    /// Accepts date and timestamp columns, including role columns. Rejects time-of-day parts for date columns.
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let is_time = |c: &Col| matches!(c.ty(), Some(Type::Date | Type::Timestamp));
        let names = planner.select(&self.columns, is_time, is_time, "date and timestamp columns", true);
        if self.parts.is_empty() {
            planner.error("parts", "`parts` is empty", "for example [month, day_of_week]");
        }
        let zone = zone(self.zone, planner);
        let ops = stored::date_parts(&names, &self.parts, zone.as_deref());
        for op in &ops {
            let Op::Part { column, part, output, .. } = op else { continue };
            if part.needs_time() && planner.frame.get(column).and_then(Col::ty) == Some(Type::Date) {
                let message = format!("`{column}` is a date and has no {}", part.name());
                planner.error("parts", message, "remove the part, or list only timestamp columns");
            }
            planner.add(Col::plain(output, Type::Int(32)));
        }
        for column in &names {
            planner.consume(column);
        }
        vec![Planned::Ready(ops)]
    }
}
