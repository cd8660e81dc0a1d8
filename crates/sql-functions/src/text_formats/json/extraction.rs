//! JSON field extraction: the kernels of `get_json_object` and `json_tuple`, for one field or for several in one pass.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringArray, StringBuilder, StructArray};
use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;

use super::document::{JsonSyntax, JsonValue};
use super::path::{self, PathStep};
use super::scanner::PathTrie;
use crate::polymorphic::CallTypes;

/// Resolves a call with a document and constant selectors. Its result has a field for each one, named by its index.
pub(super) fn resolve_fields(call: &mut CallTypes<'_>) -> Result<DataType> {
    call.coerce(0, DataType::Utf8)?;
    let mut fields = Vec::new();
    for index in 1..call.types.len() {
        call.string_literal(index)?;
        fields.push(Field::new((index - 1).to_string(), DataType::Utf8, true));
    }
    Ok(DataType::Struct(fields.into()))
}

/// The meaning of the arguments after the document.
#[derive(Clone, Copy)]
enum SelectorKind {
    /// A path. Of repeated keys, the first with a match counts.
    Path,
    /// A key of the outermost object. Of repeated keys, the last counts.
    Key,
}

pub(super) fn extract_paths(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    extract(args, result, SelectorKind::Path)
}

pub(super) fn extract_keys(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    extract(args, result, SelectorKind::Key)
}

fn extract(args: &[ArrayRef], result: &DataType, kind: SelectorKind) -> Result<ArrayRef> {
    let documents = args[0].as_string::<i32>();
    let selectors: Vec<&StringArray> = args[1..].iter().map(|selector| selector.as_string::<i32>()).collect();
    let mut columns: Vec<_> = selectors.iter().map(|_| StringBuilder::with_capacity(documents.len(), 0)).collect();
    let mut values: Vec<Vec<&str>> = vec![Vec::new(); selectors.len()];

    let has_escapes =
        documents.value_data()[documents.offsets()[0] as usize..documents.offsets()[documents.len()] as usize].contains(&b'\\');
    let mut current_selector = None;
    let mut compiled = CompiledSelectors::default();
    for (row, (document, selector)) in documents.iter().zip(selectors[0].iter()).enumerate() {
        // Only a single selector can differ between rows.
        if (selectors.len() == 1 || current_selector.is_none()) && selector.is_some() && selector != current_selector {
            current_selector = selector;
            compiled = CompiledSelectors::new(&selectors, row, kind);
        }
        if !document.is_some_and(|text| selector.is_some() && compiled.prefixes.scan(text, &mut values)) {
            columns.iter_mut().for_each(StringBuilder::append_null);
            continue;
        }
        for ((column, values), suffix) in columns.iter_mut().zip(&values).zip(&compiled.suffixes) {
            let first = if matches!(kind, SelectorKind::Key) { values.len().saturating_sub(1) } else { 0 };
            match values.get(first).map(|value| as_verbatim(value, has_escapes)) {
                None => column.append_null(),
                Some(Some(text)) if suffix.is_empty() => column.append_value(text),
                Some(_) => column.append_option(format_match(&values[first..], suffix)),
            }
        }
    }

    let mut columns: Vec<ArrayRef> = columns.iter_mut().map(|column| Arc::new(column.finish()) as ArrayRef).collect();
    let DataType::Struct(fields) = result else { return Ok(columns.remove(0)) };
    Ok(Arc::new(StructArray::try_new(fields.clone(), columns, None)?))
}

/// Paths, each divided into the steps that the scanner follows and those that are applied to the value that it finds.
#[derive(Default)]
struct CompiledSelectors<'p> {
    prefixes: PathTrie<'p>,
    suffixes: Vec<Vec<PathStep<'p>>>,
}

impl<'p> CompiledSelectors<'p> {
    fn new(selectors: &[&'p StringArray], row: usize, kind: SelectorKind) -> Self {
        let mut compiled = Self { prefixes: PathTrie::default(), suffixes: vec![Vec::new(); selectors.len()] };
        for (number, &selector) in selectors.iter().enumerate() {
            let steps = match kind {
                SelectorKind::Path => path::parse(selector.value(row)),
                SelectorKind::Key => Some(vec![PathStep::Key(selector.value(row))]),
            };
            let Some(mut steps) = steps else { continue };
            // An index directly before a wildcard affects the format of the matches.
            let starts_suffix = |start: &usize| {
                matches!(steps[*start..], [PathStep::Wildcard, ..] | [PathStep::Index(_), PathStep::Wildcard, ..])
            };
            let prefix_length = (0..steps.len()).find(starts_suffix).unwrap_or(steps.len());
            compiled.suffixes[number] = steps.split_off(prefix_length);
            compiled.prefixes.insert(&steps, number);
        }
        compiled
    }
}

/// Returns the text of what `path` matches in the first of these values that has a match.
#[inline(never)]
fn format_match(values: &[&str], path: &[PathStep<'_>]) -> Option<String> {
    let parsed = values.iter().filter_map(|value| JsonValue::parse(value, JsonSyntax::CONTROL_CHARACTERS));
    path::extract(parsed, path)
}

/// Returns the result for a well-formed value if Spark prints it as it is written.
#[inline]
fn as_verbatim(value: &str, may_have_escapes: bool) -> Option<&str> {
    match value.as_bytes().first()? {
        b'"' | b'\'' => (!may_have_escapes || !value.contains('\\')).then(|| &value[1..value.len() - 1]),
        b'{' | b'[' => None,
        b'a'..=b'z' => Some(value),
        _ if value.bytes().all(|byte| byte.is_ascii_digit()) => Some(value),
        _ if value.bytes().any(|byte| byte.is_ascii_alphabetic()) => None,
        _ => {
            let Some(point) = value.bytes().position(|byte| byte == b'.') else { return (value != "-0").then_some(value) };
            // A double keeps 15 digits, and is printed without an exponent from 0.001 to below 10,000,000.
            let is_shortest = value.len() <= 16 && (!value.ends_with('0') || value.len() == point + 2);
            (is_shortest && point <= 7 && !value[point..].starts_with(".000")).then_some(value)
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn scanning_agrees_with_the_tree_after_any_edit() {
        let originals = [
            r#"{"a":null, "a":{"b":[[],[1.50,-0]]},'\u0061':{"b":[['é long text\n'],null,{"c":true}]},"n":-0.0012}"#,
            r#"[{"a":9999999.25},1e+3,0.123456789012345,10.0]"#,
            " false",
            "-10.5 ",
        ];
        let mut documents = vec!["[".repeat(1001) + &"]".repeat(1001), "[".repeat(1002) + &"]".repeat(1002)];
        for original in originals {
            for (start, character) in original.char_indices() {
                for edit in ["", "0", "7", ".", "e", "-", ",", "\"", "'", "\\", "]", "}", " ", "é"] {
                    let ends = [start, start + character.len_utf8()];
                    documents.extend(ends.map(|end| format!("{}{edit}{}", &original[..start], &original[end..])));
                }
            }
        }
        for path in "$ $.a $.n $.a.b[1] $.a.b[1][1] $.a.b[0][0] $.a.b[0][*] $.a.b[*].c $[0].a $[1] $[2] $[3]".split(' ') {
            let paths = StringArray::from(vec![path; documents.len()]);
            let args: [ArrayRef; 2] = [Arc::new(StringArray::from(documents.clone())), Arc::new(paths)];
            let found = extract_paths(&args, &DataType::Utf8).unwrap();
            for (document, found) in documents.iter().zip(found.as_string::<i32>().iter()) {
                let tree = JsonValue::parse(document, JsonSyntax::CONTROL_CHARACTERS);
                let expected = path::extract(tree.into_iter(), &path::parse(path).unwrap());
                assert_eq!(found, expected.as_deref(), "{path} of {document}");
            }
        }
    }
}
