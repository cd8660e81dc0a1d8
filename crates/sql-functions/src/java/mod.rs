//! Java's regular expressions and datetime patterns, which Spark's functions accept.

pub(crate) mod java_regex;
pub(crate) mod java_time;
