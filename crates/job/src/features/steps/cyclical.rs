//! The `cyclical` step: sine and cosine encoding of date parts, so that December is close to January and 23:00 is close
//! to midnight.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Col;
use crate::features::op::{DatePart, Op, SqlColumn};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;
use crate::features::zone::{ZONE, zone};

const PARTS: &[&str] = &["month", "week", "day_of_year", "day", "day_of_week", "hour", "minute"];

pub const STEP: Step = Step {
    name: "cyclical",
    doc: "encodes date and time parts as `<column>_<part>_sin` and `<column>_<part>_cos`",
    takes: Takes::Keys(
        &[COLUMNS, row("parts", Range::Words(PARTS), Unsaid::Needed, "the periodic date parts to encode"), ZONE],
        as_written,
    ),
    same: &["CyclicalFeatures", "fourier"],
    plan: planned::<Cyclical>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cyclical {
    columns: Vec<String>,
    parts: Vec<DatePart>,
    zone: Option<String>,
}

/// Returns the first value and the period of a date part. The periods include day 366 of a leap year and week 53.
fn round(part: DatePart) -> Option<(u32, u32)> {
    match part {
        DatePart::Month => Some((1, 12)),
        DatePart::Week => Some((1, 53)),
        DatePart::DayOfYear => Some((1, 366)),
        DatePart::Day => Some((1, 31)),
        DatePart::DayOfWeek => Some((0, 7)),
        DatePart::Hour => Some((0, 24)),
        DatePart::Minute => Some((0, 60)),
        DatePart::Year | DatePart::Quarter | DatePart::IsWeekend => None,
    }
}

impl Arguments for Cyclical {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let is_time = |c: &Col| matches!(c.ty(), Some(Type::Date | Type::Timestamp));
        let names = planner.select(&self.columns, is_time, is_time, "date and timestamp columns", true);
        let (mut ops, zone) = (Vec::new(), zone(self.zone, planner));
        for name in &names {
            for part in &self.parts {
                if part.needs_time() && planner.frame.get(name).and_then(Col::ty) == Some(Type::Date) {
                    let message = format!("`{name}` is a date and has no {}", part.name());
                    planner.error("parts", message, "remove the part, or list only timestamp columns");
                    continue;
                }
                let Some((first, count)) = round(*part) else { continue };
                // The extracted part is an intermediate column, not a feature.
                let number = format!("{name}_{}_on_circle", part.name());
                ops.push(Op::Part { column: name.clone(), part: *part, zone: zone.clone(), output: number.clone() });
                planner.add(Col::plain(&number, Type::Int(32)));
                for function in ["sin", "cos"] {
                    let column = format!("{name}_{}_{function}", part.name());
                    planner.add(Col::plain(&column, Type::Float64));
                    let angle = TAU / f64::from(count);
                    let quoted = number.replace('"', "\"\"");
                    let expression = format!("{function}((CAST(\"{quoted}\" AS DOUBLE) - {first}) * {angle:?})");
                    let (params, reads, data_type) = (BTreeMap::new(), vec![number.clone()], Type::Float64);
                    ops.push(Op::Sql(SqlColumn { column, expression, params, reads, data_type }));
                }
                planner.consume(&number);
            }
            planner.consume(name);
        }
        vec![Planned::Ready(ops)]
    }
}
