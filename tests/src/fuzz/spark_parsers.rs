//! Fuzz targets: the small languages in the arguments of Spark's functions. An input is a pattern or a path, a line break,
//! and the text that it is applied to.

use sheaf_sql_planner::session::create_session;

use super::{FuzzTarget, InputParser, ScratchStore, copy_seeds};

pub(super) const JAVA_REGEX: FuzzTarget = FuzzTarget {
    name: "java_regex",
    seeds: || {
        copy_seeds(&[
            b"(\\d+)-(?<name>[a-z&&[^c]]{2,3}?)\\b\n12-ab 3-xyz",
            b"(?i)^\\Qa.b\\E|\\p{Alpha}+\\s*$\nA.B caf\xc3\xa9 ",
            b"[\\x41-\\u005A\\w]\\.(?:\\t|\\h)*\nZ.\t b.",
        ])
    },
    tokens: &[
        "(", ")", "[", "]", "[^", "&&", "\\", "\\Q", "\\E", "\\p{", "\\x{", "\\0", "(?", "(?x)", "{", "{9999}", "*+", "|", "$1",
        "é",
    ],
    open: || open("spark_regexp_replace(text, pattern, '<$0>'), spark_split(text, pattern)"),
};

pub(super) const JAVA_TIME: FuzzTarget = FuzzTarget {
    name: "java_time",
    seeds: || {
        copy_seeds(&[
            b"yyyy-MM-dd'T'HH:mm:ss.SSSXXX\n2024-02-29T23:59:58.123+05:30",
            b"d MMM yy[ hh:mm a]\n5 Jan 99 11:07 PM",
            b"yyyyDDD HHmm Z\n2023365 0000 -0800",
        ])
    },
    tokens: &[
        "yyyy",
        "yyyyyyyyyy",
        "MMMM",
        "D",
        "SSSSSSSSS",
        "VV",
        "z",
        "O",
        "G",
        "Q",
        "E",
        "'",
        "[",
        "]",
        "+",
        "-",
        "99999999999",
        "é",
    ],
    open: || open("spark_date_format(TIMESTAMP '1969-12-31 23:59:59.5', pattern), spark_try_to_timestamp(text, pattern)"),
};

pub(super) const SPARK_JSON: FuzzTarget = FuzzTarget {
    name: "spark_json",
    seeds: || {
        copy_seeds(&[
            b"$.a[*].b\n{\"a\": [{\"b\": 1.5e3}, {\"b\": \"\\u00e9\\n\"}, null]}",
            b"$['k'][1]\n{'k': [true, {\"x\": -0}], \"k\": 2}",
            b"$[0][*]\n[[1, [2]], \"\\ud83d\\ude00\"]",
        ])
    },
    tokens: &[
        "{",
        "}",
        "[",
        "]",
        "[*]",
        "\"",
        "'",
        "\\",
        "\\u",
        "\\ud800",
        ":",
        ",",
        ".",
        "$",
        "1e999",
        "NaN",
        "99999999999999999999",
        "é",
    ],
    open: || open("spark_get_json_object(text, pattern), spark_json_array_length(text), spark_json_object_keys(text)"),
};

/// Returns a parser that evaluates a select list over the two parts of an input.
fn open(select_list: &'static str) -> InputParser {
    let scratch = ScratchStore::new();
    let session = create_session(&scratch.stores, 0);
    Box::new(move |input| {
        let input = str::from_utf8(input).map_err(|error| error.to_string())?.replace('\'', "''");
        let (pattern, text) = input.split_once('\n').ok_or("there is no line break")?;
        let sql = format!("SELECT {select_list} FROM (SELECT '{pattern}' AS pattern, '{text}' AS text)");
        scratch.block_on(async { session.sql(&sql).await?.collect().await }).map(drop).map_err(|error| error.to_string())
    })
}
