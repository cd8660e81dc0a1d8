//! Parser for `tune.space`, the hyperparameter search space. Each key is the path of a setting, and each value is a
//! list of choices or a range.

use serde_json::{Value, json};
use sheaf_learn::registry::{self, ParameterLookup};
use sheaf_learn::search::{SearchDimension, SearchDomain, SearchInterval};
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec};

use super::{arguments, steps, train};
use crate::features::step::StepSyntax;
use crate::file::reader::{JobFileReader, MapGrammar, join};
use crate::file::suggest::did_you_mean;
use crate::file::yaml::{YamlEntry, YamlNode, YamlValue, shorten};
use crate::{Job, MAX_TRIALS, TuneSpec};

/// The keys of a range that hold its bounds. Each selects how values are sampled between them.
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
    /// Indices of the learners that the setting applies to.
    learners: Vec<usize>,
    /// The parameter's definition, or `None` if the path refers to a key nested inside a parameter.
    param: Option<&'static ParameterSpec>,
}

/// Parses the search space into `tune`, whose learners must already be set.
pub fn read(reader: &mut JobFileReader<'_>, node: &YamlNode, job: &Job, tune: &mut TuneSpec) {
    for entry in reader.entries(node, "tune.space").unwrap_or_default().iter().filter(|entry| !entry.value.is_null()) {
        let key_path = join("tune.space", &entry.key);
        let setting = match entry.key.split_once('.') {
            Some(("features", rest)) => resolve_step_setting(reader, (entry, &key_path), rest, job, tune),
            Some((head, rest)) if head == "train" || head.starts_with("train[") => {
                resolve_learner_setting(reader, (entry, &key_path), (head, rest), tune)
            }
            _ => {
                let hint = format!("write `train.{}`, or `features.STEP.KEY`", entry.key.rsplit('.').next().unwrap_or_default());
                reader
                    .error(entry.span, &key_path, format!("`{}` is not a setting of `train` or `features`", shorten(&entry.key)))
                    .set_hint(hint);
                None
            }
        };
        let Some(Setting { path, learners, param }) = setting else { continue };
        if tune.space.iter().any(|other| other.path == path && other.learners.iter().any(|learner| learners.contains(learner))) {
            reader
                .error(entry.span, &key_path, format!("`{path}` appears twice in the search space"))
                .set_hint("keep one of them");
        } else if let Some(domain) = read_domain(reader, &entry.value, &key_path, param) {
            reader.spans.insert(format!("tune.space[{}]", tune.space.len()), reader.span_of(&key_path, &entry.value));
            tune.space.push(SearchDimension { path, learners, domain });
        }
    }
}

/// Resolves a learner setting. `train.l2` applies to every learner that has the parameter, and `train[1].l2` only to
/// the second learner. `selector` is the part of the key before the first dot, and `parameter_path` is the part after
/// it.
fn resolve_learner_setting(
    reader: &mut JobFileReader<'_>,
    (entry, key_path): (&YamlEntry, &str),
    (selector, parameter_path): (&str, &str),
    tune: &TuneSpec,
) -> Option<Setting> {
    let (name, nested_path) = parameter_path.split_at(parameter_path.find('.').unwrap_or(parameter_path.len()));
    let selected =
        tune.learners.iter().enumerate().filter(|(index, _)| selector == "train" || selector == format!("train[{index}]"));
    let selected: Vec<_> =
        selected.filter_map(|(index, train)| Some((index, registry::learner(&train.algorithm).ok()?))).collect();
    let canonical_name_in = |learner: &registry::RegistryEntry| match learner.lookup_parameter(name) {
        ParameterLookup::Param(param) | ParameterLookup::Alias(param) => Some(param.name),
        _ => None,
    };
    // Prefer a learner that has the parameter. If none has it, `resolve_parameter` reports the error for the first one.
    let Some((_, first_learner)) = selected.iter().find(|(_, learner)| canonical_name_in(learner).is_some()).or(selected.first())
    else {
        reader
            .error(entry.span, key_path, format!("`{}` does not exist", shorten(selector)))
            .set_hint(format!("the number of learners in `train` is {}, and indices start at [0]", tune.learners.len()));
        return None;
    };
    let param = train::resolve_parameter(reader, &YamlEntry { key: name.to_owned(), ..entry.clone() }, first_learner, key_path)?;
    let learners =
        selected.iter().filter(|(_, learner)| canonical_name_in(learner) == Some(param.name)).map(|(index, _)| *index).collect();
    Some(Setting { path: format!("train.{}{nested_path}", param.name), learners, param: nested_path.is_empty().then_some(param) })
}

/// Resolves a feature step setting. `step_path` has the form `STEP_ID.KEY`.
fn resolve_step_setting(
    reader: &mut JobFileReader<'_>,
    (entry, key_path): (&YamlEntry, &str),
    step_path: &str,
    job: &Job,
    tune: &mut TuneSpec,
) -> Option<Setting> {
    let (id, key) = step_path.split_once('.').unwrap_or((step_path, ""));
    let Some((index, step)) = job.features.iter().enumerate().find(|(_, step)| step.id == id) else {
        let ids: Vec<&str> = job.features.iter().map(|step| step.id.as_str()).collect();
        reader.error(entry.span, key_path, format!("`features` has no step `{}`", shorten(id))).set_hint(did_you_mean(id, &ids));
        return None;
    };
    let StepSyntax::Parameters(parameters, _) = steps::find_step(&step.name)?.syntax else {
        reader
            .error(entry.span, key_path, format!("`{}` has no tunable settings", step.name))
            .set_hint("create all candidate columns, and search over `features.drop.columns`");
        return None;
    };
    let Some(parameter) = parameters.iter().find(|parameter| parameter.matches_name(key)) else {
        let keys: Vec<&str> = parameters.iter().map(|parameter| parameter.name).collect();
        reader
            .error(entry.span, key_path, format!("`{}` has no key `{}`", step.name, shorten(key)))
            .set_hint(did_you_mean(key, &keys));
        return None;
    };
    // Save the step's arguments as written, so that each candidate can replace one and normalize them again.
    let step_arguments = reader.steps.get(&format!("features[{index}].{}", step.name)).cloned().unwrap_or_default();
    tune.steps.insert(step.id.clone(), step_arguments);
    Some(Setting {
        path: format!("features.{id}.{}", parameter.name),
        learners: (0..tune.learners.len()).collect(),
        param: Some(parameter),
    })
}

/// Reads the values to search for one setting: a list of choices, or a map that describes a range.
fn read_domain(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    parameter: Option<&ParameterSpec>,
) -> Option<SearchDomain> {
    if let YamlValue::Map(_) = node.value {
        return read_range(reader, node, key_path, parameter);
    }
    let mut values = Vec::new();
    for (key_path, item) in reader.items(node, key_path) {
        // Learner parameters are validated later, in combination with each other.
        let value = match parameter.filter(|_| key_path.starts_with("tune.space.features.")) {
            Some(parameter) => arguments::read_value(reader, parameter, item, &key_path)?,
            None => reader.json(item, &key_path)?,
        };
        if values.contains(&value) {
            reader.error_at(&key_path, format!("{value} is listed twice"));
        }
        values.push(value);
    }
    if values.is_empty() {
        reader
            .error_at(key_path, format!("`{key_path}` has no values"))
            .set_hint("list some, or write a range: `{log: [1e-6, 1]}`");
        return None;
    }
    Some(SearchDomain::Choices(values))
}

/// Reads a range such as `{log: [1e-6, 1]}`. With `steps: N`, returns N evenly spaced choices instead.
fn read_range(
    reader: &mut JobFileReader<'_>,
    node: &YamlNode,
    key_path: &str,
    parameter: Option<&ParameterSpec>,
) -> Option<SearchDomain> {
    let fields = reader.fields(node, key_path, &RANGE).filter(|fields| !fields.has_rejected_key)?;
    let scales: Vec<(&str, &YamlNode)> = SCALES.into_iter().filter_map(|scale| Some((scale, fields.get(scale)?))).collect();
    let [(scale, bounds)] = scales[..] else {
        reader
            .error_at(key_path, "a range must have exactly one of `log`, `uniform` and `int`")
            .set_hint("write `{log: [1e-6, 1]}`, `{uniform: [0.5, 1]}` or `{int: [2, 10]}`");
        return None;
    };
    let key_path = &fields.path_of(scale);
    let bounds: Vec<f64> = reader
        .items(bounds, key_path)
        .into_iter()
        .map(|(key_path, bound)| reader.number(bound, &key_path))
        .collect::<Option<_>>()?;
    let (log, is_integer) = (
        scale == "log",
        scale == "int" || parameter.is_some_and(|parameter| matches!(parameter.range, ParameterRange::Integer(..))),
    );
    let interval = match bounds[..] {
        [low, _] if log && low <= 0.0 => Err("the lower bound of a logarithmic range must be greater than 0".to_owned()),
        [low, high] if is_integer && (low.fract() != 0.0 || high.fract() != 0.0) => {
            Err("the bounds of this range must be integers".to_owned())
        }
        [low, high] if low < high => Ok(SearchInterval { low, high, log, is_integer }),
        _ => Err("a range must be two numbers in increasing order".to_owned()),
    };
    // Both bounds must be valid values of the parameter.
    let validated = interval.and_then(|interval| {
        match parameter.filter(|parameter| !interval.evenly_spaced(2).iter().all(|bound| parameter.range.accepts(bound))) {
            Some(parameter) => Err(format!("`{}` must be {}", parameter.name, parameter.range.describe())),
            None => Ok(interval),
        }
    });
    let interval = validated.map_err(|message| reader.error_at(key_path, message)).ok()?;
    let Some(steps) = fields.get("steps") else { return Some(SearchDomain::Range(interval)) };
    let steps = reader.integer(steps, &fields.path_of("steps"), 2, MAX_TRIALS as i128)?;
    Some(SearchDomain::Choices(interval.evenly_spaced(steps as usize)))
}

/// Returns the JSON Schema of the search space.
pub fn schema() -> Value {
    let bounds = json!({"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2});
    json!({
        "type": "object",
        "propertyNames": {"pattern": r"^(train(\[[0-9]+\])?|features)\."},
        "additionalProperties": {"minItems": 1, "additionalProperties": false,
            "properties": {"log": bounds, "uniform": bounds, "int": bounds, "steps": {"type": "integer", "minimum": 2}}}
    })
}
