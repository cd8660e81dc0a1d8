//! The `date_parts` step: extracts calendar parts of dates and timestamps into integer columns named `<column>_<part>`.
//! The input column is removed from the feature set.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::fitted_step;
use crate::features::op::{DatePart, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumn;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::time_zone::{ZONE, validate_zone};

const PARTS: &[&str] = &["year", "month", "day", "hour", "minute", "day_of_week", "day_of_year", "is_weekend", "week", "quarter"];

pub const STEP: StepDefinition = StepDefinition {
    name: "date_parts",
    doc: "extracts date and time parts as `<column>_<part>`; Monday is 0",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("parts", ParameterRange::AnyOf(PARTS), ParameterDefault::Required, "the date parts to extract"),
            ZONE,
        ],
        store_unchanged,
    ),
    aliases: &[],
    plan: plan_arguments::<DateParts>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DateParts {
    columns: Vec<String>,
    parts: Vec<DatePart>,
    zone: Option<String>,
}

impl StepArguments for DateParts {
    /// Accepts date and timestamp columns, including role columns. Rejects time-of-day parts for date columns.
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let is_time = |c: &FeatureColumn| matches!(c.ty(), Some(FeatureType::Date | FeatureType::Timestamp));
        let names = planner.select(&self.columns, is_time, is_time, "date and timestamp columns", /* allow_roles */ true);
        if self.parts.is_empty() {
            planner.error("parts", "`parts` is empty", "for example [month, day_of_week]");
        }
        let zone = validate_zone(self.zone, planner);
        let ops = fitted_step::date_parts(&names, &self.parts, zone.as_deref());
        for op in &ops {
            let FeatureOp::ExtractDatePart { column, part, output, .. } = op else { continue };
            if part.needs_time() && planner.schema.get(column).and_then(FeatureColumn::ty) == Some(FeatureType::Date) {
                let message = format!("`{column}` is a date and has no {}", part.name());
                planner.error("parts", message, "remove the part, or list only timestamp columns");
            }
            planner.add(FeatureColumn::plain(output, FeatureType::Int(32)));
        }
        for column in &names {
            planner.consume(column);
        }
        vec![StepAction::Ready(ops)]
    }
}
