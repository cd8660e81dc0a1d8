//! Canonical JSON for hashing: sorted keys, no whitespace, and floats written as their bits in hex.
//!
//! Equal values have the same encoding on every machine. Floats that differ in a single bit have different encodings.

use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Returns the hex-encoded SHA-256 of a value's canonical JSON.
pub fn hash<T: Serialize>(value: &T) -> Result<String, serde_json::Error> {
    Ok(hash_bytes(to_canonical_json(&serde_json::to_value(value)?).as_bytes()))
}

/// Returns the hex-encoded SHA-256 of `bytes`.
pub fn hash_bytes(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::with_capacity(64), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}

/// Returns the canonical JSON of `value`.
pub fn to_canonical_json(value: &Value) -> String {
    let mut out = String::new();
    write_canonical(value, &mut out);
    out
}

/// Appends the canonical JSON of `value` to `out`.
fn write_canonical(value: &Value, out: &mut String) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(b) => out.push_str(if *b { "true" } else { "false" }),
        // A float is written as `f` and its bit pattern, and an integer in decimal.
        Value::Number(n) => match n.as_f64().filter(|_| n.is_f64()) {
            Some(float) => {
                let _ = write!(out, "f{:016x}", float.to_bits());
            }
            None => out.push_str(&n.to_string()),
        },
        Value::String(s) => out.push_str(&Value::String(s.clone()).to_string()),
        Value::Array(items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                if i > 0 {
                    out.push(',');
                }
                write_canonical(item, out);
            }
            out.push(']');
        }
        Value::Object(map) => {
            out.push('{');
            let mut keys: Vec<_> = map.keys().collect();
            keys.sort_unstable();
            for (i, key) in keys.into_iter().enumerate() {
                if i > 0 {
                    out.push(',');
                }
                out.push_str(&Value::String(key.clone()).to_string());
                out.push(':');
                write_canonical(&map[key], out);
            }
            out.push('}');
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn floats_are_bits_and_keys_are_sorted() {
        let value: Value = serde_json::from_str(r#"{"b": 1.0, "a": [1, null, "x\"y", true], "c": -0.0}"#).unwrap();
        assert_eq!(to_canonical_json(&value), r#"{"a":[1,null,"x\"y",true],"b":f3ff0000000000000,"c":f8000000000000000}"#);
    }

    #[test]
    fn sha256_known_answer() {
        assert_eq!(hash_bytes(b"abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
