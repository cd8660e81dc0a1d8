//! The functions that SQL knows here, for people who look one up.

use datafusion::execution::SessionState;
use datafusion::logical_expr::Documentation;
use serde::Serialize;

use super::RANDOM;

/// A function.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Known {
    /// Its name.
    pub name: String,
    /// `scalar`, `aggregate` or `window`.
    pub kind: &'static str,
    /// How it is called.
    pub usage: String,
    /// What it gives, in a sentence.
    pub about: String,
    /// Other names of it.
    pub also: Vec<String>,
}

/// Refused, or put into plans by the rules of SQL alone.
const HIDDEN: &[&str] = &[
    "approx_percentile_cont_with_weight",
    "as_trained",
    "ascending_array",
    "ascending_string",
    "calculate",
    "file_row_index",
    "from_text",
    "history_day",
    "history_key",
    "history_midnight",
    "history_seconds",
    "history_shift",
    "history_time",
    "input_file_name",
    "interval_length",
    "keep_cast",
    "normalize_bundle",
    "null_fields",
    "only_row",
    "only_value",
    "tie_breaker",
    "time_in_range",
    "version",
];

/// Functions of ours, and words that are written as others have them.
#[rustfmt::skip]
const OURS: &[(&str, &str, &str)] = &[
    ("add_months", "add_months(date, n)", "The date n months later, or the last day of that month."),
    ("anova", "anova(group, x)", "F of an analysis of variance; anova_p gives the probability of as much by chance."),
    ("chi_squared", "chi_squared(a, b)", "Pearson's test whether two categories hang together; chi_squared_p gives its p-value."),
    ("chi_squared_fit", "chi_squared_fit(observed, expected)", "Pearson's goodness of fit, over a row for each category; chi_squared_fit_p gives its p-value."),
    ("corr_p", "corr_p(x, y)", "The probability of a correlation as strong by chance."),
    ("date_add", "date_add(date, n)", "The date n days later; with an INTERVAL in place of n as long as that."),
    ("date_diff", "date_diff('day', from, to)", "How many units begin after the first time and up to the second: year, quarter, month, week, day, hour, minute, second."),
    ("date_sub", "date_sub(date, n)", "The date n days earlier; with an INTERVAL in place of n as long as that."),
    ("expm1", "expm1(x)", "exp(x) - 1, accurate for x near 0; the inverse of log1p."),
    ("hash_random", "hash_random(seed, key, …)", "A number in [0, 1) that depends on the seed and the keys alone."),
    ("if", "if(condition, a, b)", "CASE WHEN condition THEN a ELSE b END."),
    ("kendall", "kendall(x, y)", "Kendall's rank correlation τ-b; kendall_p gives its p-value."),
    ("ks", "ks(group, x)", "Largest distance between the distributions of two groups (Kolmogorov, Smirnov); ks_p gives its p-value."),
    ("ks_normal", "ks_normal(z)", "Largest distance from the standard normal distribution; ks_normal_p gives its p-value."),
    ("ks_uniform", "ks_uniform(u)", "Largest distance from the uniform distribution from 0 to 1; ks_uniform_p gives its p-value."),
    ("last_day", "last_day(date)", "The last day of the month."),
    ("log1p", "log1p(x)", "ln(1 + x), accurate for x near 0."),
    ("months_between", "months_between(to, from)", "Months from one time to another, parts of a month as parts of 31 days."),
    ("mutual_information", "mutual_information(a, b)", "What one category says of another, in nats; mutual_information_p gives the p-value of the G test."),
    ("ngrams", "ngrams(words, n)", "All runs of n words of a list, each as one text."),
    ("now", "now()", "The time at which the question was asked or the job submitted, in UTC."),
    ("remove_stop_words", "remove_stop_words(words, 'english')", "A list of words without those that say nothing in a language, by NLTK's lists."),
    ("spearman", "spearman(x, y)", "Spearman's rank correlation; spearman_p gives its p-value."),
    ("tokenize", "tokenize(text [, pattern])", "The words of a text in lower case: those of Unicode, or what a regular expression finds."),
    ("year", "year(t)", "A part of a date; so are quarter, month, week, day, dayofyear, hour and minute."),
];

/// Returns the functions that a user can call in a session, sorted by name.
pub(crate) fn list_functions(state: &SessionState) -> Vec<Known> {
    let of = |name: &str, kind, aliases: &[String], doc: Option<&Documentation>| {
        let ours = OURS.iter().find(|(own, ..)| *own == name);
        let usage = ours.map(|(_, usage, _)| (*usage).to_owned()).or_else(|| doc.map(|doc| doc.syntax_example.clone()));
        let about = ours.map(|(.., about)| (*about).to_owned()).or_else(|| doc.map(|doc| first_sentence(&doc.description)));
        let (name, also) = (name.to_owned(), aliases.to_vec());
        Known { usage: usage.unwrap_or_else(|| format!("{name}(…)")), about: about.unwrap_or_default(), name, kind, also }
    };
    let scalar = state.scalar_functions().values().map(|f| of(f.name(), "scalar", f.aliases(), f.documentation()));
    let aggregate = state.aggregate_functions().values().map(|f| of(f.name(), "aggregate", f.aliases(), f.documentation()));
    let window = state.window_functions().values().map(|f| of(f.name(), "window", f.aliases(), f.documentation()));
    let words = ["if", "year"].into_iter().map(|name| of(name, "scalar", &[], None));
    let mut all: Vec<Known> = scalar.chain(aggregate).chain(window).chain(words).collect();
    all.retain(|function| !HIDDEN.contains(&function.name.as_str()) && !RANDOM.contains(&function.name.as_str()));
    // Aggregates stand among the windows as well.
    all.sort();
    all.dedup_by(|a, b| a.name == b.name);
    all
}

fn first_sentence(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    text.split_once(". ").map_or(text.clone(), |(first, _)| format!("{first}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::known;

    #[test]
    fn every_function_says_how_it_is_called() {
        let all = known();
        assert!(all.len() > 200, "{}", all.len());
        assert!(all.iter().any(|f| f.name == "date_diff" && f.kind == "scalar") && all.iter().any(|f| f.name == "stddev"));
        for (name, ..) in OURS {
            assert!(all.iter().any(|function| function.name == *name), "{name}");
        }
        assert!(all.iter().all(|function| function.name != "random" && function.usage.contains('(')), "{all:?}");
    }
}
