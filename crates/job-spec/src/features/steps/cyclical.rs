//! The `cyclical` step: sine and cosine encoding of date parts, so that December is close to January and 23:00 is close
//! to midnight.

use std::collections::BTreeMap;
use std::f64::consts::TAU;

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::quote_identifier;

use crate::features::op::{DatePart, FeatureOp, SqlColumn};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumn;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::time_zone::{ZONE, validate_zone};

const PARTS: &[&str] = &["month", "week", "day_of_year", "day", "day_of_week", "hour", "minute"];

pub const STEP: StepDefinition = StepDefinition {
    name: "cyclical",
    doc: "encodes date and time parts as `<column>_<part>_sin` and `<column>_<part>_cos`",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "parts",
                ParameterRange::AnyOf(PARTS),
                ParameterDefault::Required,
                "the periodic date parts to encode",
            ),
            ZONE,
        ],
        store_unchanged,
    ),
    aliases: &["CyclicalFeatures", "fourier"],
    plan: plan_arguments::<Cyclical>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cyclical {
    columns: Vec<String>,
    parts: Vec<DatePart>,
    zone: Option<String>,
}

/// Returns the first value and the period of a date part. The periods include day 366 of a leap year and week 53.
fn first_value_and_period(part: DatePart) -> Option<(u32, u32)> {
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

impl StepArguments for Cyclical {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let is_time = |c: &FeatureColumn| matches!(c.ty(), Some(FeatureType::Date | FeatureType::Timestamp));
        // Role columns, such as the event time, are allowed because the step only reads its input.
        let names = planner.select(&self.columns, is_time, is_time, "date and timestamp columns", /* allow_roles */ true);
        let (mut ops, zone) = (Vec::new(), validate_zone(self.zone, planner));
        for name in &names {
            for part in &self.parts {
                if part.needs_time() && planner.schema.get(name).and_then(FeatureColumn::ty) == Some(FeatureType::Date) {
                    let message = format!("`{name}` is a date and has no {}", part.name());
                    planner.error("parts", message, "remove the part, or list only timestamp columns");
                    continue;
                }
                let Some((first, period)) = first_value_and_period(*part) else { continue };
                // The extracted part is an intermediate column, not a feature.
                let part_column = format!("{name}_{}_on_circle", part.name());
                ops.push(FeatureOp::ExtractDatePart {
                    column: name.clone(),
                    part: *part,
                    zone: zone.clone(),
                    output: part_column.clone(),
                });
                planner.add(FeatureColumn::plain(&part_column, FeatureType::Int(32)));
                for function in ["sin", "cos"] {
                    let column = format!("{name}_{}_{function}", part.name());
                    planner.add(FeatureColumn::plain(&column, FeatureType::Float64));
                    let radians_per_unit = TAU / f64::from(period);
                    let part_sql = quote_identifier(&part_column);
                    let expression = format!("{function}((CAST({part_sql} AS DOUBLE) - {first}) * {radians_per_unit:?})");
                    let (params, reads, data_type) = (BTreeMap::new(), vec![part_column.clone()], FeatureType::Float64);
                    ops.push(FeatureOp::Sql(SqlColumn { column, expression, params, reads, data_type }));
                }
                planner.consume(&part_column);
            }
            planner.consume(name);
        }
        vec![StepAction::Ready(ops)]
    }
}
