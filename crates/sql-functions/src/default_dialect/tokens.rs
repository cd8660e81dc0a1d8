//! Text functions on lists of words: `tokenize`, `ngrams` and `remove_stop_words`. They use the same tokenizer as
//! Sheaf's text feature transformers.

use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListBuilder, StringArray, StringBuilder};
use arrow::datatypes::{DataType, Field, Int64Type};
use datafusion::common::{Result, exec_datafusion_err, exec_err, plan_err};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_text::analyzer::{AnalyzerConfig, MAX_NGRAM_WORDS, TextAnalyzer, to_nfc};
use sheaf_text::languages::language_stop_words;

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};

/// All text functions.
#[rustfmt::skip]
pub(super) const TOKEN_FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("ngrams(words, n)", 2..=2, resolve_ngrams, |args, _| ngrams(args),
        "The word n-grams of a list of words, each as one string."),
    scalar("remove_stop_words(words, 'english')", 2..=2, resolve_remove_stop_words, |args, _| remove_stop_words(args),
        "Removes the stop words of a language from a list of words, using NLTK's lists."),
    scalar("tokenize(text [, pattern])", 1..=2, resolve_tokenize, |args, _| tokenize(args),
        "Splits a string into lowercase words, at Unicode word boundaries or by matching a regular expression."),
];

fn word_list_type() -> DataType {
    DataType::List(Arc::new(Field::new_list_field(DataType::Utf8, true)))
}

fn is_text(data_type: &DataType) -> bool {
    data_type.is_string() || data_type.is_null()
}

fn is_word_list(data_type: &DataType) -> bool {
    matches!(data_type, DataType::List(item) if is_text(item.data_type())) || data_type.is_null()
}

fn resolve_tokenize(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types.iter().all(is_text) {
        return Ok(word_list_type());
    }
    plan_err!("tokenize expects a string and an optional token pattern, as in tokenize(text, '\\w+')")
}

fn resolve_ngrams(call: &mut CallTypes<'_>) -> Result<DataType> {
    if is_word_list(&call.types[0]) && call.types[1].is_integer() {
        return Ok(word_list_type());
    }
    plan_err!("ngrams expects a list of words and an integer, as in ngrams(tokenize(text), 2)")
}

fn resolve_remove_stop_words(call: &mut CallTypes<'_>) -> Result<DataType> {
    if is_word_list(&call.types[0]) && is_text(&call.types[1]) {
        return Ok(word_list_type());
    }
    plan_err!("remove_stop_words expects a list of words and a language, as in remove_stop_words(tokenize(text), 'english')")
}

/// Builds a column of word lists.
type WordListBuilder = ListBuilder<StringBuilder>;

fn tokenize(args: &[ArrayRef]) -> Result<ArrayRef> {
    let documents = cast_strict(&args[0], &DataType::Utf8)?;
    let patterns = args.get(1).map(|patterns| cast_strict(patterns, &DataType::Utf8)).transpose()?;
    let patterns = patterns.as_ref().map(|patterns| patterns.as_string::<i32>());
    let (mut analyzers, mut builder) = (HashMap::<Option<&str>, TextAnalyzer>::new(), WordListBuilder::new(StringBuilder::new()));
    for (row, text) in documents.as_string::<i32>().iter().enumerate() {
        let pattern = patterns.filter(|patterns| patterns.is_valid(row)).map(|patterns| patterns.value(row));
        // The result is null if the text is null, or if a pattern argument is given and is null.
        let Some(text) = text.filter(|_| pattern.is_some() == patterns.is_some()) else {
            builder.append_null();
            continue;
        };
        let analyzer = match analyzers.entry(pattern) {
            Entry::Occupied(occupied) => occupied.into_mut(),
            Entry::Vacant(vacant) => {
                let config = AnalyzerConfig { pattern: pattern.map(str::to_owned), ..AnalyzerConfig::default() };
                vacant.insert(TextAnalyzer::new(&config).map_err(|e| exec_datafusion_err!("tokenize: {e}"))?)
            }
        };
        analyzer.for_each_term(text, |word| builder.values().append_value(word));
        builder.append(true);
    }
    Ok(Arc::new(builder.finish()))
}

/// Calls `build_row` to build the output list of every row. A row is null if its list is null or `is_valid` returns
/// false for it.
fn map_word_lists(
    list: &ArrayRef,
    is_valid: impl Fn(usize) -> bool,
    mut build_row: impl FnMut(usize, &StringArray, &mut WordListBuilder) -> Result<()>,
) -> Result<ArrayRef> {
    let list = cast_strict(list, &word_list_type())?;
    let (list, mut builder) = (list.as_list::<i32>(), WordListBuilder::new(StringBuilder::new()));
    for row in 0..list.len() {
        let is_valid = list.is_valid(row) && is_valid(row);
        if is_valid {
            build_row(row, list.value(row).as_string::<i32>(), &mut builder)?;
        }
        builder.append(is_valid);
    }
    Ok(Arc::new(builder.finish()))
}

fn ngrams(args: &[ArrayRef]) -> Result<ArrayRef> {
    let lengths = cast_strict(&args[1], &DataType::Int64)?;
    let lengths = lengths.as_primitive::<Int64Type>();
    map_word_lists(
        &args[0],
        |row| lengths.is_valid(row),
        |row, words, builder| {
            let n = lengths.value(row);
            if !(1..=i64::from(MAX_NGRAM_WORDS)).contains(&n) {
                return exec_err!("the n-gram length must be between 1 and {MAX_NGRAM_WORDS}, got {n}");
            }
            let words: Vec<&str> = words.iter().flatten().collect();
            words.windows(n as usize).for_each(|ngram| builder.values().append_value(ngram.join(" ")));
            Ok(())
        },
    )
}

fn remove_stop_words(args: &[ArrayRef]) -> Result<ArrayRef> {
    let languages = cast_strict(&args[1], &DataType::Utf8)?;
    let languages = languages.as_string::<i32>();
    let mut stop_words_by_language = HashMap::<&str, HashSet<Cow<'static, str>>>::new();
    map_word_lists(
        &args[0],
        |row| languages.is_valid(row),
        |row, words, builder| {
            let language = languages.value(row);
            let Some(stop_words) = language_stop_words(language) else {
                return exec_err!("no stop word list for language `{language}`");
            };
            let stop_words =
                stop_words_by_language.entry(language).or_insert_with(|| stop_words.iter().copied().map(to_nfc).collect());
            let remaining = words.iter().flatten().filter(|word| !stop_words.contains(&*to_nfc(&word.to_lowercase())));
            remaining.for_each(|word| builder.values().append_value(word));
            Ok(())
        },
    )
}
