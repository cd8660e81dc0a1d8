//! JSON key aliases of the job result: the standard names of released keys that have a nonstandard name.
//!
//! Stored results have only the released keys. The client adds the standard keys when it prints a result, and the JSON
//! Schema describes both. Each of them reads the list in this file.

/// The path of an object, its released key, and the standard key that has the same value.
///
/// A path is a list of keys that are separated by dots. It starts at the root and passes through arrays, so a column or
/// parameter with the same name as a key is never matched.
pub type JsonKeyAlias = (&'static str, &'static str, &'static str);

/// The aliases of a job result. They are applied in order, so the keys inside a value come before the value's own key.
pub const RESULT_KEY_ALIASES: &[JsonKeyAlias] = &[
    ("work", "waited_for", "straggler_delay_s"),
    ("", "work", "timings"),
    ("tune", "out_of_time", "budget_exhausted"),
    ("decision", "by", "criterion"),
    ("decision", "on", "split"),
    ("intervals", "segment", "split"),
    ("features", "by", "importance_type"),
    ("features", "largest", "importances"),
    ("explanation", "segment", "split"),
    ("promotion", "rival", "champion"),
    ("monitor", "figures", "metrics"),
    ("monitor", "standing", "active_violations"),
];
