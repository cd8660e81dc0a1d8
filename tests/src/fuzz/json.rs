//! Fuzz target: JSON tables, with the flattening of nested objects and the layouts of pandas.

use super::{FuzzTarget, copy_seeds, table_file};

pub(super) const TARGET: FuzzTarget =
    FuzzTarget { name: "json", seeds: || copy_seeds(SEEDS), tokens: TOKENS, open: || table_file::open("json") };

const SEEDS: &[&[u8]] = &[
    br#"{"id":1,"user":{"age":30,"name":{"first":"A\u00e9"}},"v":[1,2.5]}
{"id":2,"user":null,"v":[null,3],"at":"2026-01-31T09:30:00Z"}"#,
    br#"[{"a":NaN,"b":-Infinity,"c":true},{"a":1e3,"b":"x\n","day":"2026-01-31"}]"#,
    br#"{"a":{"0":1,"1":2},"b":{"0":"x","1":null}}"#,
    br#"{"0":{"a":1,"b":"x"},"7":{"a":2,"b":{"c":[]}}}"#,
    br#"{"columns":["a",1],"index":[0,7],"data":[[1,"x"],[2,null]]}"#,
    br#"{"schema":{"fields":[]},"data":[{"a":1},{"a":18123456789012340001}]}"#,
    br#"{"type":"FeatureCollection","features":[{"properties":{"n":1},"geometry":{"coordinates":[[1,2]]}}]}"#,
];

const TOKENS: &[&str] = &[
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    "\"",
    "\\",
    "{\"a\":",
    "\"a\":1,",
    "\"\":",
    "{}",
    "[]",
    "null",
    "true",
    "NaN",
    "-Infinity",
    "\\ud800",
    "\\u0000",
    "_",
    "\n",
    "\"data\"",
    "\"0\"",
    "-",
    ".",
    "e",
    "\"NA\"",
    "\"1/2/2026\"",
];
