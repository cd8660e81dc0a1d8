//! `--set train.trees=50`: a value put at its place before the file is read as a job, so that it is checked as if it stood
//! there. Lists take a number (`checks[0].name`), steps their id or their name (`features.impute.strategy`).

use super::read::join;
use super::sections::JOB;
use super::suggest::did_you_mean;
use super::yaml::{self, Entry, Node, Style, Yaml, shorten};
use super::{Diagnostic, Place};

type Refusal = (String, String);

/// Whether `--set` means a place in the job and no declared parameter.
pub fn is_place(name: &str, declared: &[&str]) -> bool {
    let is_parameter = name.starts_with("params.") || declared.contains(&name);
    !is_parameter && (name.contains(['.', '[']) || (JOB.keys.contains(&name) && name != "params"))
}

/// Puts all values that have a place, in order.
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

/// A list, a map or quoted text as YAML has them; all else is one value as it stands.
pub fn value(text: &str) -> Node {
    let mut refused = Vec::new();
    let parsed = text.starts_with(['[', '{', '"', '\'']).then(|| yaml::parse(text, &mut refused)).flatten();
    match parsed.filter(|_| refused.is_empty()) {
        Some(parsed) => nowhere(parsed),
        None => node(Yaml::Scalar { text: text.to_owned(), style: Style::Plain }),
    }
}

/// The same without places: they would be taken for those of the file.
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

/// Puts a value at `rest` below a node whose own path is `path`.
pub fn put(at: &mut Node, path: &str, rest: &str, new: Node) -> Result<(), Refusal> {
    if rest.is_empty() {
        *at = new;
        return Ok(());
    }
    if at.is_null() {
        at.value = Yaml::Map(Vec::new());
    }
    // The short form of what is set stands for one key of the long form.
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
            let message = format!("`{path}` is `{}` and holds nothing else", shorten(text));
            Err((message, format!("write --set {path}=VALUE")))
        }
    }
}

/// What stands behind a key in a path: the rest without its dot.
fn behind<'p>(rest: &'p str, key: &str) -> Option<&'p str> {
    let rest = rest.strip_prefix(key)?;
    match rest.chars().next() {
        None | Some('[') => Some(rest),
        Some('.') => Some(&rest[1..]),
        Some(_) => None,
    }
}

/// The next key of a map: the longest that is there, since keys may hold dots themselves, or else up to the next dot.
fn next_key<'p>(entries: &[Entry], path: &str, rest: &'p str) -> Result<(&'p str, &'p str), Refusal> {
    let there = entries.iter().filter_map(|entry| Some((entry.key.len(), behind(rest, &entry.key)?)));
    if let Some((length, rest_of)) = there.max_by_key(|(length, _)| *length) {
        return Ok((&rest[..length], rest_of));
    }
    // A setting that is searched is called by its whole path.
    if path == "tune.space" {
        return Ok((rest, ""));
    }
    // A limit is called by segment and metric.
    let dots = if path == "evaluate.limits" { 2 } else { 1 };
    let end = rest.match_indices(['.', '[']).map(|(at, _)| at).nth(dots - 1).unwrap_or(rest.len());
    let key = &rest[..end];
    match behind(rest, key).filter(|_| !key.is_empty()) {
        Some(rest) => Ok((key, rest)),
        None => Err((
            format!("`{}` is no path", shorten(rest)),
            "write it as in train.trees=50 or features[0].impute.strategy=mean".into(),
        )),
    }
}

/// The next item of a list: by its number, or a step's arguments by its id or name.
fn next_item<'n, 'p>(items: &'n mut [Node], path: &str, rest: &'p str) -> Result<(&'n mut Node, &'p str), Refusal> {
    let many = items.len();
    if let Some((number, behind)) = rest.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        let missing = || (format!("`{path}` has no item [{}]", shorten(number)), format!("it has {many}, from [0] on"));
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
                // An id stands beside the step that it names.
                let step = if entry.key == "id" { entries.iter().position(|other| other.key != "id") } else { Some(j) };
                found.extend(step.map(|step| (i, step)));
            }
        }
    }
    match found.as_slice() {
        [(i, j)] => match &mut items[*i].value {
            Yaml::Map(entries) => Ok((&mut entries[*j].value, behind)),
            _ => unreachable!("it was a map above"),
        },
        [] => {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            Err((format!("`{path}` has nothing called `{}`", shorten(name)), did_you_mean(name, &names)))
        }
        several => {
            let places: Vec<String> = several.iter().map(|(i, _)| format!("{path}[{i}]")).collect();
            Err((format!("`{path}` has several `{}`", shorten(name)), format!("say which: {}", places.join(", "))))
        }
    }
}
