//! Command-line overrides by key path, such as `--set train.trees=50`.
//!
//! The value is inserted into the YAML tree before the job is parsed, so it is validated as if it were in the file.
//! List items are addressed by index (`checks[0].name`), and feature steps also by ID or name
//! (`features.impute.strategy`).

use super::job_keys::JOB;
use super::key_aliases::standard_key;
use super::reader::join;
use super::suggest::did_you_mean;
use super::yaml::{self, YamlEntry, YamlNode, YamlScalarStyle, YamlValue, shorten};
use super::{JobDiagnostic, SourceSpan};

/// An error in an override: the message and the suggested fix.
type MessageAndHint = (String, String);

/// Returns whether a `--set` name is a key path in the job rather than a declared parameter.
pub fn is_key_path(name: &str, declared: &[&str]) -> bool {
    let is_parameter = name.starts_with("params.") || declared.contains(&name);
    !is_parameter && (name.contains(['.', '[']) || (JOB.keys.contains(&standard_key("", name)) && name != "params"))
}

/// Applies all key path overrides, in order.
pub fn apply(root: &mut YamlNode, set: &[(String, String)], diagnostics: &mut Vec<JobDiagnostic>) {
    for (path, text) in set {
        if !is_key_path(path, &declared_params(root)) {
            continue;
        }
        if let Err((message, hint)) = set_at_path(root, "", path, parse_value(text)) {
            let mut diagnostic = JobDiagnostic::new(SourceSpan::default(), path, format!("--set {}: {message}", shorten(path)));
            diagnostic.set_hint(hint);
            diagnostics.push(diagnostic);
        }
    }
}

/// Returns the names in the job file's `params` section.
fn declared_params(root: &YamlNode) -> Vec<&str> {
    let YamlValue::Map(entries) = &root.value else { return Vec::new() };
    match entries.iter().find(|entry| entry.key == "params").map(|entry| &entry.value.value) {
        Some(YamlValue::Map(params)) => params.iter().map(|param| param.key.as_str()).collect(),
        _ => Vec::new(),
    }
}

/// Creates a node without a source location.
fn unlocated_node(value: YamlValue) -> YamlNode {
    YamlNode { span: SourceSpan::default(), range: (0, 0), value }
}

/// Parses an override value. Lists, maps and quoted strings are parsed as YAML. Anything else is a single plain scalar.
pub fn parse_value(text: &str) -> YamlNode {
    let mut errors = Vec::new();
    let parsed = text.starts_with(['[', '{', '"', '\'']).then(|| yaml::parse(text, &mut errors)).flatten();
    match parsed.filter(|_| errors.is_empty()) {
        Some(parsed) => strip_locations(parsed),
        None => unlocated_node(YamlValue::Scalar { text: text.to_owned(), style: YamlScalarStyle::Plain }),
    }
}

/// Removes the source locations from a tree, because they would be mistaken for locations in the job file.
fn strip_locations(parsed: YamlNode) -> YamlNode {
    unlocated_node(match parsed.value {
        YamlValue::List(items) => YamlValue::List(items.into_iter().map(strip_locations).collect()),
        YamlValue::Map(entries) => {
            let entry =
                |entry: YamlEntry| YamlEntry { span: SourceSpan::default(), value: strip_locations(entry.value), ..entry };
            YamlValue::Map(entries.into_iter().map(entry).collect())
        }
        scalar @ YamlValue::Scalar { .. } => scalar,
    })
}

/// Sets the value at the relative path `rest` below the node `target`, whose own path is `path`.
pub fn set_at_path(target: &mut YamlNode, path: &str, rest: &str, new_value: YamlNode) -> Result<(), MessageAndHint> {
    if rest.is_empty() {
        *target = new_value;
        return Ok(());
    }
    if target.is_null() {
        target.value = YamlValue::Map(Vec::new());
    }
    // Expand a short form, which represents one key of the long form, so that other keys can be added.
    let shorthand_key = match path.split(['.', '[']).next() {
        Some("features") if path != "features" => Some("columns"),
        Some("tables") if path != "tables" => Some("path"),
        _ => None,
    };
    // The node is in short form if it is not a map. A path that indexes into it leaves it as a list.
    if let (Some(key), false, false) = (shorthand_key, matches!(target.value, YamlValue::Map(_)), rest.starts_with('[')) {
        let value = std::mem::replace(target, unlocated_node(YamlValue::Map(Vec::new())));
        target.span = value.span;
        target.value = YamlValue::Map(vec![YamlEntry { key: key.to_owned(), span: value.span, value }]);
    }
    match &mut target.value {
        YamlValue::Map(entries) => {
            let (key, rest) = next_key(entries, path, rest)?;
            // The override and the file may use different names for the same key.
            let existing_index = entries.iter().position(|entry| standard_key(path, &entry.key) == standard_key(path, key));
            let i = existing_index.unwrap_or_else(|| {
                let value = unlocated_node(YamlValue::Scalar { text: String::new(), style: YamlScalarStyle::Plain });
                entries.push(YamlEntry { key: key.to_owned(), span: SourceSpan::default(), value });
                entries.len() - 1
            });
            set_at_path(&mut entries[i].value, &join(path, key), rest, new_value)
        }
        YamlValue::List(items) => {
            let (item, rest) = next_item(items, path, rest)?;
            set_at_path(item, &format!("{path}[]"), rest, new_value)
        }
        YamlValue::Scalar { text, .. } => {
            let message = format!("`{path}` is the single value `{}` and has no nested keys", shorten(text));
            Err((message, format!("write --set {path}=VALUE")))
        }
    }
}

/// Strips a leading key and its dot from a path. Returns `None` if the path does not start with that key.
fn strip_key<'p>(rest: &'p str, key: &str) -> Option<&'p str> {
    let rest = rest.strip_prefix(key)?;
    match rest.chars().next() {
        None | Some('[') => Some(rest),
        Some('.') => Some(&rest[1..]),
        Some(_) => None,
    }
}

/// Splits off the next key of a path. Keys may contain dots, so the longest existing key wins. A new key ends at the
/// next dot.
fn next_key<'p>(entries: &[YamlEntry], path: &str, rest: &'p str) -> Result<(&'p str, &'p str), MessageAndHint> {
    let existing = entries.iter().filter_map(|entry| Some((entry.key.len(), strip_key(rest, &entry.key)?)));
    if let Some((length, remainder)) = existing.max_by_key(|(length, _)| *length) {
        return Ok((&rest[..length], remainder));
    }
    // The key of a search space entry is a full path.
    if path == "tune.space" {
        return Ok((rest, ""));
    }
    // The key of a metric threshold is `split.metric`.
    let key_parts = if path == "evaluate.limits" { 2 } else { 1 };
    let end = rest.match_indices(['.', '[']).map(|(offset, _)| offset).nth(key_parts - 1).unwrap_or(rest.len());
    let key = &rest[..end];
    match strip_key(rest, key).filter(|_| !key.is_empty()) {
        Some(rest) => Ok((key, rest)),
        None => Err((
            format!("`{}` is not a valid path", shorten(rest)),
            "use a path such as train.trees=50 or features[0].impute.strategy=mean".into(),
        )),
    }
}

/// Finds the list item that a path starts with, by index. Also finds a step's arguments by the step's ID or name.
fn next_item<'n, 'p>(
    items: &'n mut [YamlNode],
    path: &str,
    rest: &'p str,
) -> Result<(&'n mut YamlNode, &'p str), MessageAndHint> {
    let count = items.len();
    if let Some((index_text, remainder)) = rest.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        let missing_item_error = || {
            (
                format!("`{path}` has no item [{}]", shorten(index_text)),
                format!("the number of items is {count}, and indices start at [0]"),
            )
        };
        let item = index_text.parse::<usize>().ok().filter(|i| *i < count).ok_or_else(missing_item_error)?;
        return Ok((&mut items[item], remainder.strip_prefix('.').unwrap_or(remainder)));
    }
    let (name, remainder) = rest.split_once('.').unwrap_or((rest, ""));
    // Each match is a pair of the item's index and the index of the step's entry within the item.
    let mut matching_steps = Vec::new();
    let mut available_names = Vec::new();
    for (i, item) in items.iter().enumerate() {
        let YamlValue::Map(entries) = &item.value else { continue };
        for (j, entry) in entries.iter().enumerate() {
            let id = match &entry.value.value {
                YamlValue::Scalar { text, .. } if entry.key == "id" => text.as_str(),
                _ => entry.key.as_str(),
            };
            available_names.push(id.to_owned());
            if id == name {
                // An `id` key is a sibling of the step that it names.
                let step = if entry.key == "id" { entries.iter().position(|other| other.key != "id") } else { Some(j) };
                matching_steps.extend(step.map(|step| (i, step)));
            }
        }
    }
    match matching_steps.as_slice() {
        [(i, j)] => match &mut items[*i].value {
            YamlValue::Map(entries) => Ok((&mut entries[*j].value, remainder)),
            _ => unreachable!("the item was matched as a map above"),
        },
        [] => {
            let available_names: Vec<&str> = available_names.iter().map(String::as_str).collect();
            Err((format!("`{path}` has no item named `{}`", shorten(name)), did_you_mean(name, &available_names)))
        }
        candidates => {
            let item_paths: Vec<String> = candidates.iter().map(|(i, _)| format!("{path}[{i}]")).collect();
            Err((
                format!("`{path}` has several items named `{}`", shorten(name)),
                format!("select one by index: {}", item_paths.join(", ")),
            ))
        }
    }
}
