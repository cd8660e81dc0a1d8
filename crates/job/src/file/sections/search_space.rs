//! Parser for `tune.space`, the hyperparameter search space. Each key is the path of a setting, and each value is a
//! list of choices or a range.

use serde_json::{Value, json};
use sheaf_learn::parameter::{ParameterRange, ParameterSpec};
use sheaf_learn::registry::{self, ParameterLookup};
use sheaf_learn::search::{SearchDimension, SearchDomain, SearchInterval};

use super::{arguments, steps, train};
use crate::features::step::StepSyntax;
use crate::file::read::{JobFileReader, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{Job, MAX_TRIALS, TuneSpec};

const SCALES: [&str; 3] = ["log", "uniform", "int"];

const RANGE: MapGrammar = MapGrammar {
    description: "a range",
    keys: &["log", "uniform", "int", "steps"],
    hidden: &[],
    reserved: &[],
    migration_hints: &[
        ("loguniform", "write `log`"),
        ("randint", "write `int`; both bounds are inclusive"),
        ("choice", "give the list of values directly"),
        ("values", "give the list of values directly"),
        ("min", "write `uniform: [MIN, MAX]`"),
        ("low", "write `uniform: [LOW, HIGH]`"),
    ],
};

/// The setting that a search space key refers to.
struct Setting {
    /// The path, with aliases replaced by canonical names.
    path: String,
    learners: Vec<usize>,
    /// The parameter's definition, or `None` if the path refers to a key nested inside a parameter.
    param: Option<&'static ParameterSpec>,
}

/// Parses the search space into `tune`, whose learners must already be set.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &Job, tune: &mut TuneSpec) {
    for entry in reader.entries(node, "tune.space").unwrap_or_default().iter().filter(|entry| !entry.value.is_null()) {
        let at = join("tune.space", &entry.key);
        let setting = match entry.key.split_once('.') {
            Some(("features", rest)) => resolve_step_setting(reader, (entry, &at), rest, job, tune),
            Some((head, rest)) if head == "train" || head.starts_with("train[") => {
                resolve_learner_setting(reader, (entry, &at), (head, rest), tune)
            }
            _ => {
                let hint = format!("write `train.{}`, or `features.STEP.KEY`", entry.key.rsplit('.').next().unwrap_or_default());
                reader
                    .error(entry.place, &at, format!("`{}` is not a setting of `train` or `features`", shorten(&entry.key)))
                    .help(hint);
                None
            }
        };
        let Some(Setting { path, learners, param: row }) = setting else { continue };
        if tune.space.iter().any(|other| other.path == path && other.learners.iter().any(|one| learners.contains(one))) {
            reader.error(entry.place, &at, format!("`{path}` appears twice in the search space")).help("keep one of them");
        } else if let Some(domain) = domain(reader, &entry.value, &at, row) {
            reader.spans.insert(format!("tune.space[{}]", tune.space.len()), reader.place(&at, &entry.value));
            tune.space.push(SearchDimension { path, learners, domain });
        }
    }
}

/// Resolves a learner setting. `train.l2` applies to every learner that has the parameter, and `train[1].l2` only to
/// the second learner.
fn resolve_learner_setting(
    reader: &mut JobFileReader<'_>,
    (entry, at): (&YamlEntry, &str),
    (head, rest): (&str, &str),
    tune: &TuneSpec,
) -> Option<Setting> {
    let (name, inner) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
    let selected = tune.learners.iter().enumerate().filter(|(number, _)| head == "train" || head == format!("train[{number}]"));
    let selected: Vec<_> =
        selected.filter_map(|(number, train)| Some((number, registry::learner(&train.algorithm).ok()?))).collect();
    let param_of = |learner: &registry::RegistryEntry| match learner.lookup_parameter(name) {
        ParameterLookup::Param(param) | ParameterLookup::Alias(param) => Some(param.name),
        _ => None,
    };
    let Some((_, first)) = selected.iter().find(|(_, learner)| param_of(learner).is_some()).or(selected.first()) else {
        reader
            .error(entry.place, at, format!("`{}` does not exist", shorten(head)))
            .help(format!("the number of learners in `train` is {}, and indices start at [0]", tune.learners.len()));
        return None;
    };
    let param = train::resolve_parameter(reader, &YamlEntry { key: name.to_owned(), ..entry.clone() }, first, at)?;
    let learners =
        selected.iter().filter(|(_, learner)| param_of(learner) == Some(param.name)).map(|(number, _)| *number).collect();
    Some(Setting { path: format!("train.{}{inner}", param.name), learners, param: inner.is_empty().then_some(param) })
}

fn resolve_step_setting(
    reader: &mut JobFileReader<'_>,
    (entry, at): (&YamlEntry, &str),
    rest: &str,
    job: &Job,
    tune: &mut TuneSpec,
) -> Option<Setting> {
    let (id, key) = rest.split_once('.').unwrap_or((rest, ""));
    let Some((number, step)) = job.features.iter().enumerate().find(|(_, step)| step.id == id) else {
        let ids: Vec<&str> = job.features.iter().map(|step| step.id.as_str()).collect();
        reader.error(entry.place, at, format!("`features` has no step `{}`", shorten(id))).help(did_you_mean(id, &ids));
        return None;
    };
    let StepSyntax::Keys(rows, _) = steps::find_step(&step.name)?.syntax else {
        reader
            .error(entry.place, at, format!("`{}` has no tunable settings", step.name))
            .help("create all candidate columns, and search over `features.drop.columns`");
        return None;
    };
    let Some(row) = rows.iter().find(|row| row.matches_name(key)) else {
        let keys: Vec<&str> = rows.iter().map(|row| row.name).collect();
        reader.error(entry.place, at, format!("`{}` has no key `{}`", step.name, shorten(key))).help(did_you_mean(key, &keys));
        return None;
    };
    let written = reader.steps.get(&format!("features[{number}].{}", step.name)).cloned().unwrap_or_default();
    tune.steps.insert(step.id.clone(), written);
    Some(Setting { path: format!("features.{id}.{}", row.name), learners: (0..tune.learners.len()).collect(), param: Some(row) })
}

fn domain(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str, row: Option<&ParameterSpec>) -> Option<SearchDomain> {
    if let YamlValue::Map(_) = node.value {
        return range(reader, node, at, row);
    }
    let mut values = Vec::new();
    for (at, item) in reader.items(node, at) {
        // Learner parameters are validated later, in combination with each other.
        let value = match row.filter(|_| at.starts_with("tune.space.features.")) {
            Some(row) => arguments::read_value(reader, row, item, &at)?,
            None => reader.json(item, &at)?,
        };
        if values.contains(&value) {
            reader.error_at(&at, format!("{value} is listed twice"));
        }
        values.push(value);
    }
    if values.is_empty() {
        reader.error_at(at, format!("`{at}` has no values")).help("list some, or write a range: `{log: [1e-6, 1]}`");
        return None;
    }
    Some(SearchDomain::Choices(values))
}

fn range(reader: &mut JobFileReader<'_>, node: &YamlNode, at: &str, row: Option<&ParameterSpec>) -> Option<SearchDomain> {
    let fields = reader.fields(node, at, &RANGE).filter(|fields| !fields.has_rejected_key)?;
    let scales: Vec<(&str, &YamlNode)> = SCALES.into_iter().filter_map(|scale| Some((scale, fields.get(scale)?))).collect();
    let [(scale, ends)] = scales[..] else {
        reader
            .error_at(at, "a range must have exactly one of `log`, `uniform` and `int`")
            .help("write `{log: [1e-6, 1]}`, `{uniform: [0.5, 1]}` or `{int: [2, 10]}`");
        return None;
    };
    let at = &fields.path_of(scale);
    let ends: Vec<f64> = reader.items(ends, at).into_iter().map(|(at, end)| reader.number(end, &at)).collect::<Option<_>>()?;
    let (log, whole) =
        (scale == "log", scale == "int" || row.is_some_and(|row| matches!(row.range, ParameterRange::Integer(..))));
    let interval = match ends[..] {
        [low, _] if log && low <= 0.0 => Err("the lower bound of a logarithmic range must be greater than 0".to_owned()),
        [low, high] if whole && (low.fract() != 0.0 || high.fract() != 0.0) => {
            Err("the bounds of this range must be integers".to_owned())
        }
        [low, high] if low < high => Ok(SearchInterval { low, high, log, whole }),
        _ => Err("a range must be two numbers in increasing order".to_owned()),
    };
    let allowed = interval.and_then(|interval| {
        match row.filter(|row| !interval.evenly_spaced(2).iter().all(|end| row.range.accepts(end))) {
            Some(row) => Err(format!("`{}` must be {}", row.name, row.range.describe())),
            None => Ok(interval),
        }
    });
    let interval = allowed.map_err(|message| reader.error_at(at, message)).ok()?;
    let Some(steps) = fields.get("steps") else { return Some(SearchDomain::Range(interval)) };
    let steps = reader.integer(steps, &fields.path_of("steps"), 2, MAX_TRIALS as i128)?;
    Some(SearchDomain::Choices(interval.evenly_spaced(steps as usize)))
}

/// Returns the JSON Schema of the search space.
pub fn schema() -> Value {
    let ends = json!({"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2});
    json!({
        "type": "object",
        "propertyNames": {"pattern": r"^(train(\[[0-9]+\])?|features)\."},
        "additionalProperties": {"minItems": 1, "additionalProperties": false,
            "properties": {"log": ends, "uniform": ends, "int": ends, "steps": {"type": "integer", "minimum": 2}}}
    })
}
