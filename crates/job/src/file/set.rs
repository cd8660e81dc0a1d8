//! Command-line overrides by key path, such as `--set train.trees=50`.
//!
//! The value is inserted into the YAML tree before the job is parsed, so it is validated as if it were in the file.
//! List items are addressed by index (`checks[0].name`), and feature steps also by ID or name
//! (`features.impute.strategy`).

use super::read::join;
use super::sections::JOB;
use super::suggest::did_you_mean;
use super::yaml::{self, Entry, Node, Style, Yaml, shorten};
use super::{Diagnostic, Place};

type Refusal = (String, String);

/// Returns whether a `--set` name is a key path in the job rather than a declared parameter.
pub fn is_place(name: &str, declared: &[&str]) -> bool {
    let is_parameter = name.starts_with("params.") || declared.contains(&name);
    !is_parameter && (name.contains(['.', '[']) || (JOB.keys.contains(&name) && name != "params"))
}

/// Applies all key path overrides, in order.
pub fn apply(root: &mut Node, set: &[(String, String)], diagnostics: &mut Vec<Diagnostic>) {
    for (path, text) in set {
        if !is_place(path, &declared(root)) {
            continue;
        }
        if let Err((message, hint)) = put(root, "", path, value(text)) {
            let mut diagnostic = Diagnostic::new(Place::default(), path, format!("--set {}: {message}", shorten(path)));
            diagnostic.help(hint);
            diagnostics.push(diagnostic);
        }
    }
}

fn declared(root: &Node) -> Vec<&str> {
    let Yaml::Map(entries) = &root.value else { return Vec::new() };
    match entries.iter().find(|entry| entry.key == "params").map(|entry| &entry.value.value) {
        Some(Yaml::Map(params)) => params.iter().map(|param| param.key.as_str()).collect(),
        _ => Vec::new(),
    }
}

fn node(value: Yaml) -> Node {
    Node { place: Place::default(), range: (0, 0), value }
}

/// Parses an override value. Lists, maps and quoted strings are parsed as YAML. Anything else is a single plain scalar.
pub fn value(text: &str) -> Node {
    let mut refused = Vec::new();
    let parsed = text.starts_with(['[', '{', '"', '\'']).then(|| yaml::parse(text, &mut refused)).flatten();
    match parsed.filter(|_| refused.is_empty()) {
        Some(parsed) => nowhere(parsed),
        None => node(Yaml::Scalar { text: text.to_owned(), style: Style::Plain }),
    }
}

/// Removes the source locations from a tree, because they would be mistaken for locations in the job file.
fn nowhere(parsed: Node) -> Node {
    node(match parsed.value {
        Yaml::List(items) => Yaml::List(items.into_iter().map(nowhere).collect()),
        Yaml::Map(entries) => {
            let entry = |entry: Entry| Entry { place: Place::default(), value: nowhere(entry.value), ..entry };
            Yaml::Map(entries.into_iter().map(entry).collect())
        }
        scalar @ Yaml::Scalar { .. } => scalar,
    })
}

/// Sets the value at the relative path `rest` below the node `at`, whose own path is `path`.
pub fn put(at: &mut Node, path: &str, rest: &str, new: Node) -> Result<(), Refusal> {
    if rest.is_empty() {
        *at = new;
        return Ok(());
    }
    if at.is_null() {
        at.value = Yaml::Map(Vec::new());
    }
    // Expand a short form, which represents one key of the long form, so that other keys can be added.
    let short = match path.split(['.', '[']).next() {
        Some("features") if path != "features" => Some("columns"),
        Some("tables") if path != "tables" => Some("path"),
        _ => None,
    };
    if let (Some(key), false, false) = (short, matches!(at.value, Yaml::Map(_)), rest.starts_with('[')) {
        let value = std::mem::replace(at, node(Yaml::Map(Vec::new())));
        at.place = value.place;
        at.value = Yaml::Map(vec![Entry { key: key.to_owned(), place: value.place, value }]);
    }
    match &mut at.value {
        Yaml::Map(entries) => {
            let (key, rest) = next_key(entries, path, rest)?;
            let found = entries.iter().position(|entry| entry.key == key);
            let i = found.unwrap_or_else(|| {
                let value = node(Yaml::Scalar { text: String::new(), style: Style::Plain });
                entries.push(Entry { key: key.to_owned(), place: Place::default(), value });
                entries.len() - 1
            });
            put(&mut entries[i].value, &join(path, key), rest, new)
        }
        Yaml::List(items) => {
            let (item, rest) = next_item(items, path, rest)?;
            put(item, &format!("{path}[]"), rest, new)
        }
        Yaml::Scalar { text, .. } => {
            let message = format!("`{path}` is the single value `{}` and has no nested keys", shorten(text));
            Err((message, format!("write --set {path}=VALUE")))
        }
    }
}

/// Strips a leading key and its dot from a path. Returns `None` if the path does not start with that key.
fn behind<'p>(rest: &'p str, key: &str) -> Option<&'p str> {
    let rest = rest.strip_prefix(key)?;
    match rest.chars().next() {
        None | Some('[') => Some(rest),
        Some('.') => Some(&rest[1..]),
        Some(_) => None,
    }
}

/// Splits off the next key of a path. Keys may contain dots, so the longest existing key wins. A new key ends at the
/// next dot.
fn next_key<'p>(entries: &[Entry], path: &str, rest: &'p str) -> Result<(&'p str, &'p str), Refusal> {
    let there = entries.iter().filter_map(|entry| Some((entry.key.len(), behind(rest, &entry.key)?)));
    if let Some((length, rest_of)) = there.max_by_key(|(length, _)| *length) {
        return Ok((&rest[..length], rest_of));
    }
    // The key of a search space entry is a full path.
    if path == "tune.space" {
        return Ok((rest, ""));
    }
    // The key of a metric threshold is `split.metric`.
    let dots = if path == "evaluate.limits" { 2 } else { 1 };
    let end = rest.match_indices(['.', '[']).map(|(at, _)| at).nth(dots - 1).unwrap_or(rest.len());
    let key = &rest[..end];
    match behind(rest, key).filter(|_| !key.is_empty()) {
        Some(rest) => Ok((key, rest)),
        None => Err((
            format!("`{}` is not a valid path", shorten(rest)),
            "use a path such as train.trees=50 or features[0].impute.strategy=mean".into(),
        )),
    }
}

/// Finds the list item that a path starts with, by index. Also finds a step's arguments by the step's ID or name.
fn next_item<'n, 'p>(items: &'n mut [Node], path: &str, rest: &'p str) -> Result<(&'n mut Node, &'p str), Refusal> {
    let many = items.len();
    if let Some((number, behind)) = rest.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        let missing = || (format!("`{path}` has no item [{}]", shorten(number)), format!("the number of items is {many}, and indices start at [0]"));
        let item = number.parse::<usize>().ok().filter(|i| *i < many).ok_or_else(missing)?;
        return Ok((&mut items[item], behind.strip_prefix('.').unwrap_or(behind)));
    }
    let (name, behind) = rest.split_once('.').unwrap_or((rest, ""));
    let mut found = Vec::new();
    let mut names = Vec::new();
    for (i, item) in items.iter().enumerate() {
        let Yaml::Map(entries) = &item.value else { continue };
        for (j, entry) in entries.iter().enumerate() {
            let id = match &entry.value.value {
                Yaml::Scalar { text, .. } if entry.key == "id" => text.as_str(),
                _ => entry.key.as_str(),
            };
            names.push(id.to_owned());
            if id == name {
                // An `id` key is a sibling of the step that it names.
                let step = if entry.key == "id" { entries.iter().position(|other| other.key != "id") } else { Some(j) };
                found.extend(step.map(|step| (i, step)));
            }
        }
    }
    match found.as_slice() {
        [(i, j)] => match &mut items[*i].value {
            Yaml::Map(entries) => Ok((&mut entries[*j].value, behind)),
            _ => unreachable!("the item was matched as a map above"),
        },
        [] => {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            Err((format!("`{path}` has no item named `{}`", shorten(name)), did_you_mean(name, &names)))
        }
        several => {
            let places: Vec<String> = several.iter().map(|(i, _)| format!("{path}[{i}]")).collect();
            Err((format!("`{path}` has several items named `{}`", shorten(name)), format!("select one by index: {}", places.join(", "))))
        }
    }
}
