//! JSON paths as `get_json_object` evaluates them: `$`, `.key`, `['key']`, `[0]` and `[*]`.

use super::document::{JsonValue, descend};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathStep<'a> {
    Key(&'a str),
    Index(usize),
    Wildcard,
}

/// Parses a path. An invalid path matches nothing, and so does a wildcard for keys.
pub(super) fn parse(path: &str) -> Option<Vec<PathStep<'_>>> {
    let (mut rest, mut steps) = (path.strip_prefix('$')?, Vec::new());
    while !rest.trim_ascii().is_empty() {
        let (step, after) = if let Some(text) = rest.strip_prefix('.').filter(|text| !text.starts_with('*')) {
            let (key, after) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));
            (PathStep::Key(key.trim_ascii_start()), after)
        } else if let Some(text) = rest.trim_ascii_start().strip_prefix("['") {
            let (key, after) = text.split_once('\'')?;
            (PathStep::Key(key.trim_ascii_start()), after.strip_prefix(']')?)
        } else {
            let (index, after) = rest.strip_prefix('[')?.split_once(']').filter(|(index, _)| !index.contains('+'))?;
            (if index == "*" { PathStep::Wildcard } else { PathStep::Index(index.trim_ascii_start().parse().ok()?) }, after)
        };
        if matches!(step, PathStep::Key("" | "*")) {
            return None;
        }
        steps.push(step);
        rest = after;
    }
    Some(steps)
}

/// Returns the text of what a path matches in the first value that has a match.
pub(super) fn extract<'a>(mut values: impl Iterator<Item = JsonValue<'a>>, path: &[PathStep<'_>]) -> Option<String> {
    let mut matches = Matches { texts: Vec::new(), escapes_emoji: true };
    values.any(|value| collect_matches(&value, path, MatchContext::Root, &mut matches)).then(|| matches.texts.join(" "))
}

struct Matches {
    texts: Vec<String>,
    /// Spark escapes emoji, except below a wildcard whose single match would not be wrapped in an array.
    escapes_emoji: bool,
}

/// The place where a match is written, which decides its format.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MatchContext {
    /// The whole result, where a string has no quotes.
    Root,
    /// An array of matches.
    Array,
    /// The array of matches of `[*][*]`, into which nested arrays are flattened.
    FlatArray,
}

/// Appends the matches to `out`, and returns whether there are any.
fn collect_matches(value: &JsonValue<'_>, path: &[PathStep<'_>], context: MatchContext, out: &mut Matches) -> bool {
    use PathStep::{Index, Key, Wildcard};
    descend(|| match (value, path) {
        (JsonValue::Array(items), []) if context == MatchContext::FlatArray => count_matching(items, path, context, out) > 0,
        (_, []) => {
            out.texts.push(match value {
                JsonValue::String(text) if context == MatchContext::Root => text.to_string(),
                other => other.print(out.escapes_emoji),
            });
            true
        }
        (JsonValue::Object(members), [Key(key), rest @ ..]) => members.iter().any(|(name, member)| {
            name == key && !matches!(member, JsonValue::Null) && collect_matches(member, rest, context, out)
        }),
        (JsonValue::Array(items), [Index(index), rest @ ..]) => {
            let context = if rest.first() == Some(&Wildcard) { MatchContext::Array } else { context };
            items.get(*index).is_some_and(|item| collect_matches(item, rest, context, out))
        }
        (JsonValue::Array(items), [Wildcard, rest @ ..]) => {
            let (rest, inner_context, is_always_array) = match (rest, context) {
                ([Wildcard, rest @ ..], _) => (rest, MatchContext::FlatArray, true),
                (_, MatchContext::FlatArray) => (rest, context, false),
                _ => (rest, MatchContext::Array, context == MatchContext::Array),
            };
            let mut inner = Matches { texts: Vec::new(), escapes_emoji: out.escapes_emoji && is_always_array };
            let count = count_matching(items, rest, inner_context, &mut inner);
            if is_always_array || count > 1 {
                out.texts.push(format!("[{}]", inner.texts.join(",")));
            } else if count == 1 {
                out.texts.push(inner.texts.join(","));
            }
            count > 0
        }
        _ => false,
    })
}

fn count_matching(items: &[JsonValue<'_>], path: &[PathStep<'_>], context: MatchContext, out: &mut Matches) -> usize {
    items.iter().filter(|item| collect_matches(item, path, context, out)).count()
}
