//! Parser for the `forecast` section, and the defaults and restrictions that it implies for the other sections.

use serde_json::{Value, json};
use sheaf_forecast::{
    AbsentPeriods, EventSettings, ExampleSelection, ExampleSettings, ForecastMethod, MAX_HORIZON, MAX_SEASON, OpeningHours,
    SeriesCalendar, SeriesFrequency,
};
use sheaf_learn::registry;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::SqlDialect;

use super::columns_schema;
use super::history::read_zone;
use super::split::note_ambiguous_minutes;
use crate::file::reader::{JobFileReader, MapGrammar};
use crate::file::yaml::YamlNode;
use crate::forecast::ForecastSpec;
use crate::{Job, PeriodStart, SplitSpec, TimeSplit, TrainSpec};

const FORECAST: MapGrammar = MapGrammar {
    description: "`forecast`",
    keys: &["horizon", "frequency", "seasons", "known", "absent", "holidays", "zone"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("h", "write `horizon`"),
        ("prediction_length", "write `horizon`"),
        ("freq", "write `frequency`"),
        ("season_length", "write `seasons`"),
        ("known_covariates", "write `known`"),
        ("time_zone", "write `zone`"),
        ("timezone", "write `zone`"),
        ("fill", "write `absent: zero`"),
        ("series", "write `columns: {group: …}`"),
        ("intervals", "write `evaluate: {prediction_intervals: 0.8}`"),
        ("level", "write `evaluate: {prediction_intervals: 0.8}`"),
    ],
};

/// The objectives and families that reject negative targets.
const POSITIVE_DISTRIBUTIONS: [&str; 5] = ["poisson", "tweedie", "gamma", "inverse_gaussian", "negative_binomial"];

/// Parses the section into a job whose columns, split and evaluation are already parsed. `series` is `columns.group`.
pub fn read(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    series: Vec<String>,
    learners: &[TrainSpec],
    job: &mut Job,
) -> Option<Box<ForecastSpec>> {
    let fields = reader.fields(node, "forecast", &FORECAST)?;
    let Some(horizon) = fields.get("horizon") else {
        reader.report_missing(&fields, "horizon").set_hint("write `horizon: 14` to forecast 14 periods");
        return None;
    };
    let horizon = reader.integer(horizon, "forecast.horizon", 1, MAX_HORIZON as i128)? as usize;
    let Some((time, target)) = job.columns.time.clone().zip(job.columns.target.clone()) else {
        reader
            .error_at("forecast", "a forecast needs a target and a time column")
            .set_hint("write `columns: {target: units, time: day, group: shop}`, where `group` identifies a series");
        return None;
    };
    let mut calendar = SeriesCalendar {
        zone: fields.get("zone").and_then(|n| read_zone(reader, n, "forecast")),
        absent: fields.get("absent").and_then(|n| read_absent(reader, n)),
        ..SeriesCalendar::default()
    };
    let examples = ExampleSettings {
        method: Some(ForecastMethod {
            is_validation_automatic: add_validation_period(job, horizon),
            ..ForecastMethod::default()
        }),
        events: Some(EventSettings::default()),
        horizon,
        frequency: fields.get("frequency").and_then(|n| read_frequency(reader, n, &mut calendar)),
        calendar: Some(calendar),
        seasons: fields.get("seasons").map(|n| read_seasons(reader, n)),
        predicts_ratio: learners.iter().any(needs_positive_target),
        selection: ExampleSelection::History { origins_per_row: 1, cutoffs: Vec::new() },
    };
    let known = fields.get("known").and_then(|n| reader.names(n, "forecast.known")).unwrap_or_default();
    if let Some(name) = known.iter().find(|name| **name == time || **name == target || series.contains(name)) {
        reader
            .error_at("forecast.known", format!("`{name}` is the target, the time or part of `columns.group`"))
            .set_hint("list only other columns, such as prices and holidays");
    }
    if examples.fills_zeros() && !known.is_empty() {
        reader
            .error_at("forecast.absent", "a period without a row has no values of `forecast.known`")
            .set_hint("join the target to the table of the known columns in `prepare`, and fill its past values with `coalesce`");
    }
    let holidays = fields.get("holidays").and_then(|n| read_holidays(reader, n, job));
    let forecast = ForecastSpec { series, time, target, known, holidays, examples };
    forecast.assign_roles(&mut job.columns);
    Some(Box::new(forecast))
}

fn read_absent(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Option<AbsentPeriods> {
    Some(match reader.keyword(node, "forecast.absent", &["zero", "missing", "closed"], &[])? {
        "zero" => AbsentPeriods::Zero,
        "missing" => AbsentPeriods::Missing,
        _ => AbsentPeriods::Closed,
    })
}

/// Returns the name of the table. Without `prepare`, the series are in the last other table.
fn read_holidays(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &mut Job) -> Option<String> {
    let name = reader.name(node, "forecast.holidays")?;
    let Some(position) = job.tables.iter().position(|table| table.name == name) else {
        reader
            .error_at("forecast.holidays", format!("unknown table `{name}`"))
            .set_hint("add a table with the dates of the holidays to `tables`, and name it here");
        return None;
    };
    if job.prepare.is_none() && position + 1 == job.tables.len() {
        match job.tables.as_slice() {
            [.., series, holidays] if holidays.sql.is_none() || position == 1 => {
                job.prepare = Some(format!("SELECT * FROM {}", SqlDialect::Sheaf.quote(&series.name)));
            }
            _ => {
                reader
                    .error_at("forecast.holidays", "the last table must hold the series")
                    .set_hint("list the holidays before it");
            }
        }
    }
    Some(name)
}

fn read_frequency(reader: &mut JobFileReader<'_>, node: &YamlNode, calendar: &mut SeriesCalendar) -> Option<SeriesFrequency> {
    let text = reader.name(node, "forecast.frequency")?;
    if text == "business_day" {
        calendar.open = Some(OpeningHours::business_days());
        return SeriesFrequency::parse("day");
    }
    note_ambiguous_minutes(reader, node, "forecast.frequency", &text);
    let frequency = SeriesFrequency::parse(&text);
    if frequency.is_none() {
        reader
            .report_expected(node, "forecast.frequency", "the length of a period")
            .set_hint("write hour, day, business_day, week, month, quarter, year, or a duration such as `15min`");
    }
    frequency
}

fn read_seasons(reader: &mut JobFileReader<'_>, node: &YamlNode) -> Vec<usize> {
    let items = reader.items(node, "forecast.seasons");
    let lengths = items.iter().filter_map(|(path, item)| reader.integer(item, path, 1, MAX_SEASON as i128));
    let mut seasons: Vec<usize> = lengths.filter(|length| *length > 1).map(|length| length as usize).collect();
    seasons.sort_unstable();
    seasons.dedup();
    if seasons.len() > 2 {
        reader.error_at("forecast.seasons", "a forecast has at most two seasons").set_hint("keep the two strongest");
    }
    seasons
}

fn needs_positive_target(train: &TrainSpec) -> bool {
    let mut settings = ["objective", "family", "loss", "link"].into_iter().filter_map(|name| train.params.get(name)?.as_str());
    settings.any(|value| value == "log" || POSITIVE_DISTRIBUTIONS.contains(&value))
}

/// Holds out two horizons, which training adapts to the rows. Returns `false` if the split has a validation period or folds.
fn add_validation_period(job: &mut Job, horizon: usize) -> bool {
    let SplitSpec::Time(split) = job.split.get_or_insert_with(|| SplitSpec::Time(TimeSplit::default())) else { return false };
    let is_missing = split.folds.is_none() && split.validation.is_none();
    if is_missing {
        split.validation = Some(PeriodStart::Periods(2 * horizon as u32));
    }
    is_missing
}

/// Rejects the settings that a forecast does not support, and those that only a forecast supports.
pub fn validate_job(reader: &mut JobFileReader<'_>, job: &Job) {
    if job.forecast.is_none() {
        if job.model.is_none()
            && let Some(name) =
                job.evaluate.custom_metrics.keys().find(|name| *name != "smape" && job.evaluate.is_forecast_metric(name))
        {
            reader
                .error_at("evaluate.metrics", format!("`{name}` is a metric of forecasts"))
                .set_hint("add `forecast: {horizon: …}`");
        }
        return;
    }
    let is_regression =
        |train: &TrainSpec| registry::task(&train.algorithm, &train.params).is_none_or(|task| task == PredictionTask::Regression);
    if job.model.is_some() {
        reader.error_at("forecast", "an existing model keeps its own `forecast` section").set_hint("remove this one");
    } else if job.train.is_none() || !job.learners().iter().all(is_regression) {
        reader
            .error_at("forecast", "a forecast needs a regression learner")
            .set_hint("write `train: {algorithm: gradient_boosting, task: regression}`");
    }
    let is_by_time =
        |split: &SplitSpec| matches!(split, SplitSpec::Time(split) if split.column.is_none() || split.column == job.columns.time);
    if !job.split.iter().all(is_by_time) {
        reader
            .error_at("split", "a forecast must be split by `columns.time`, or it would be trained on the future")
            .set_hint("write `split: {by: time, test: 14d}`");
    }
    let unsupported = [
        ("columns.weight", job.columns.weight.is_some()),
        ("columns.offset", job.columns.offset.is_some()),
        ("columns.query", job.columns.query.is_some()),
        ("columns.user", job.columns.user.is_some()),
        ("columns.target_transform", job.columns.target_transform.is_some()),
        ("train.warm_start", job.warm_start().is_some()),
        ("publish.export", job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty())),
    ];
    let details = job.predict.iter().flat_map(|section| section.details.requested_keys()).map(|key| format!("predict.{key}"));
    for path in unsupported.into_iter().filter(|(_, is_set)| *is_set).map(|(path, _)| path.to_owned()).chain(details) {
        reader.error_at(&path, format!("a forecast does not support `{path}`")).set_hint("remove it");
    }
}

/// Returns the JSON Schema of the section.
pub fn schema() -> Value {
    let season = json!({"type": "integer", "minimum": 1, "maximum": MAX_SEASON});
    json!({
        "type": "object",
        "required": ["horizon"],
        "additionalProperties": false,
        "properties": {
            "horizon": {"type": "integer", "minimum": 1, "maximum": MAX_HORIZON, "description": "Number of periods to forecast"},
            "frequency": {"type": "string", "description": "hour, day, business_day, week, month, quarter, year, or a duration; inferred by default"},
            "seasons": {"oneOf": [season, {"type": "array", "items": season, "maxItems": 2}]},
            "known": columns_schema(),
            "absent": {"enum": ["zero", "missing", "closed"], "description": "Meaning of a period without a row"},
            "holidays": {"type": "string", "description": "Table with the dates of holidays, and optionally their names"},
            "zone": {"type": "string", "description": "Time zone of the calendar; by default that of the time column"}
        }
    })
}
