//! Canonical JSON for hashing: sorted keys, no whitespace, and floats written as their bits in hex.
//!
//! Equal values have the same encoding on every machine. Floats that differ in a single bit have different encodings.

use std::fmt::Write as _;

use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Returns the hex-encoded SHA-256 of a value's canonical JSON.
pub fn hash<T: Serialize>(value: &T) -> Result<String, serde_json::Error> {
    let mut bytes = Vec::new();
    write_canonical(&serde_json::to_value(value)?, &mut bytes)?;
    Ok(hash_bytes(&bytes))
}

/// Returns the hex-encoded SHA-256 of `bytes`.
pub fn hash_bytes(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::with_capacity(64), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}

/// Appends the canonical JSON of `value` to `out`.
fn write_canonical(value: &Value, out: &mut Vec<u8>) -> Result<(), serde_json::Error> {
    match value {
        // A float is written as `f` and its bit pattern, and an integer in decimal.
        Value::Number(n) => match n.as_f64().filter(|_| n.is_f64()) {
            Some(float) => {
                // A large model has millions of floats, for which `write!` is too slow.
                let (mut text, mut bits) = ([b'f'; 17], float.to_bits());
                for digit in &mut text[1..] {
                    bits = bits.rotate_left(4);
                    *digit = b"0123456789abcdef"[bits as usize & 15];
                }
                out.extend_from_slice(&text);
            }
            None => serde_json::to_writer(out, n)?,
        },
        Value::Null | Value::Bool(_) | Value::String(_) => serde_json::to_writer(out, value)?,
        Value::Array(items) => {
            out.push(b'[');
            for (i, item) in items.iter().enumerate() {
                if i > 0 {
                    out.push(b',');
                }
                write_canonical(item, out)?;
            }
            out.push(b']');
        }
        Value::Object(map) => {
            out.push(b'{');
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            for (i, (key, item)) in entries.into_iter().enumerate() {
                if i > 0 {
                    out.push(b',');
                }
                serde_json::to_writer(&mut *out, key)?;
                out.push(b':');
                write_canonical(item, out)?;
            }
            out.push(b'}');
        }
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn to_canonical_json(value: &Value) -> String {
        let mut bytes = Vec::new();
        write_canonical(value, &mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn numbers_match_the_standard_formatter() {
        for float in [0.0, 5e-324, -0.1, f64::MAX, f64::from_bits(0x0123_4567_89ab_cdef)] {
            assert_eq!(to_canonical_json(&float.into()), format!("f{:016x}", float.to_bits()));
        }
        assert_eq!(to_canonical_json(&serde_json::json!([i64::MIN, u64::MAX])), format!("[{},{}]", i64::MIN, u64::MAX));
    }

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
