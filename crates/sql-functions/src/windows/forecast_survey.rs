//! The internal window function of series surveys, which lists the facts of a time series.
//!
//! See [`SURVEY_FUNCTION`] for its arguments.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, Int64Array, ListArray, StringArray, StructArray, new_empty_array};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use arrow::util::display::array_value_to_string;
use datafusion::common::{Result, exec_datafusion_err, exec_err, plan_err};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, Signature, Volatility, WindowUDF, WindowUDFImpl};
use sheaf_forecast::{SURVEY_FUNCTION, SeriesFact, SurveyPurpose, list_facts};

use crate::windows::forecast::read_series;

/// Returns the window function.
pub fn forecast_survey() -> WindowUDF {
    WindowUDF::from(ForecastSurveyFunc(Signature::variadic_any(Volatility::Immutable)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ForecastSurveyFunc(Signature);

impl WindowUDFImpl for ForecastSurveyFunc {
    fn name(&self) -> &str {
        SURVEY_FUNCTION
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(ForecastSurveyEvaluator))
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        if args.input_fields().len() < 5 {
            return plan_err!("{} is internal to the `forecast` section", self.name());
        }
        Ok(Arc::new(Field::new(args.name(), DataType::new_list(DataType::Struct(list_fact_fields()), true), true)))
    }
}

fn list_fact_fields() -> Fields {
    let numbers = ["fact", "key", "amount"].map(|name| Field::new(name, DataType::Int64, true));
    numbers.into_iter().chain([Field::new("label", DataType::Utf8, true)]).collect()
}

#[derive(Debug)]
struct ForecastSurveyEvaluator;

impl PartitionEvaluator for ForecastSurveyEvaluator {
    fn evaluate_all(&mut self, args: &[ArrayRef], row_count: usize) -> Result<ArrayRef> {
        let element = Arc::new(Field::new_list_field(DataType::Struct(list_fact_fields()), true));
        if row_count == 0 {
            return Ok(new_empty_array(&DataType::List(element)));
        }
        let facts = compute_facts(args)?;
        let lengths = (0..row_count).map(|row| if row == 0 { facts.len() } else { 0 });
        let offsets = OffsetBuffer::from_lengths(lengths);
        Ok(Arc::new(ListArray::try_new(element, offsets, Arc::new(facts), None)?))
    }
}

fn compute_facts(args: &[ArrayRef]) -> Result<StructArray> {
    let Ok(purpose) = serde_json::from_str::<SurveyPurpose>(&array_value_to_string(&args[0], 0)?) else {
        return exec_err!("{} is internal to the `forecast` section, and needs its purpose", SURVEY_FUNCTION);
    };
    let (mut settings, name, rows) = read_series(&args[1..])?;
    if let (SurveyPurpose::Infer(stored_zone), DataType::Timestamp(_, Some(zone))) = (&purpose, args[3].data_type())
        && let Some(calendar) = settings.calendar.as_mut().filter(|calendar| calendar.zone.is_none())
    {
        // Only `AT TIME ZONE` gives a column another zone in SQL.
        calendar.zone = if matches!(&**zone, "UTC" | "+00:00") { stored_zone.clone() } else { Some(zone.to_string()) };
    }

    let facts =
        list_facts(&settings, &purpose, &rows).map_err(|problem| exec_datafusion_err!("the series `{}` {}", name, problem))?;
    let labels = facts.keys().map(|(fact, _)| if *fact == SeriesFact::Zone { settings.zone() } else { Some(name.as_str()) });
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(facts.keys().map(|(fact, _)| *fact as i64))),
        Arc::new(Int64Array::from_iter_values(facts.keys().map(|(_, key)| *key))),
        Arc::new(Int64Array::from_iter_values(facts.values().copied())),
        Arc::new(labels.collect::<StringArray>()),
    ];
    Ok(StructArray::try_new(list_fact_fields(), columns, None)?)
}
