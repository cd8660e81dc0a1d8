//! Canonical JSON for hashing: sorted keys, no whitespace, and floats written as their bits in hex.
//!
//! Equal values have the same encoding on every machine. Floats that differ in a single bit have different encodings.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Result as IoResult, Write};

use serde::{Deserialize as _, Serialize};
use serde_json::Value;
use serde_json::ser::Formatter;
use sha2::{Digest, Sha256};

/// Returns the hex-encoded SHA-256 of a value's canonical JSON.
pub fn hash<T: Serialize>(value: &T) -> Result<String, serde_json::Error> {
    Ok(hash_bytes(&to_canonical(value)?))
}

/// Returns the hex-encoded SHA-256 of `bytes`.
pub fn hash_bytes(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::with_capacity(64), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}

/// Returns the canonical JSON of a value. It builds no [`Value`], which would take several times the memory of a large model.
fn to_canonical<T: Serialize>(value: &T) -> Result<Vec<u8>, serde_json::Error> {
    let out = RefCell::new(Vec::new());
    let formatter = CanonicalFormatter { out: &out, open_objects: Vec::new() };
    value.serialize(&mut serde_json::Serializer::with_formatter(SharedWriter(&out), formatter))?;
    Ok(out.into_inner())
}

/// Appends to a buffer that the formatter also edits.
struct SharedWriter<'a>(&'a RefCell<Vec<u8>>);

impl Write for SharedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> IoResult<usize> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> IoResult<()> {
        Ok(())
    }
}

/// Writes a float as `f` and its bit pattern, and sorts the entries of each object once it is complete.
struct CanonicalFormatter<'a> {
    out: &'a RefCell<Vec<u8>>,
    /// The position of each entry of the objects that are being written.
    open_objects: Vec<Vec<usize>>,
}

impl CanonicalFormatter<'_> {
    /// Sorts the entries of the innermost object by key, and puts commas between them. Of equal keys, the last one counts.
    fn sort_entries(&mut self) -> IoResult<()> {
        let starts = self.open_objects.pop().unwrap_or_default();
        let mut out = self.out.borrow_mut();
        let mut entries = BTreeMap::new();
        for start in starts.into_iter().rev() {
            let entry = out.split_off(start);
            let key = String::deserialize(&mut serde_json::Deserializer::from_slice(&entry))?;
            entries.entry(key).or_insert(entry);
        }
        for (index, entry) in entries.into_values().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            out.extend_from_slice(&entry);
        }
        Ok(())
    }
}

impl Formatter for CanonicalFormatter<'_> {
    fn write_f32<W: ?Sized + Write>(&mut self, writer: &mut W, value: f32) -> IoResult<()> {
        self.write_f64(writer, value.into())
    }

    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, value: f64) -> IoResult<()> {
        writer.write_all(&format_float(value))
    }

    fn write_raw_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> IoResult<()> {
        writer.write_all(&to_canonical(&serde_json::from_str::<Value>(fragment)?)?)
    }

    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> IoResult<()> {
        self.open_objects.push(Vec::new());
        writer.write_all(b"{")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, _: &mut W, _: bool) -> IoResult<()> {
        if let Some(starts) = self.open_objects.last_mut() {
            starts.push(self.out.borrow().len());
        }
        Ok(())
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> IoResult<()> {
        self.sort_entries()?;
        writer.write_all(b"}")
    }
}

/// Returns `f` and the bits of a float in hex. A large model has millions of floats, for which `write!` is too slow.
fn format_float(value: f64) -> [u8; 17] {
    let mut text = [b'f'; 17];
    let mut bits = value.to_bits();
    for digit in &mut text[1..] {
        bits = bits.rotate_left(4);
        *digit = b"0123456789abcdef"[bits as usize & 15];
    }
    text
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn to_canonical_json(value: &Value) -> String {
        String::from_utf8(to_canonical(value).unwrap()).unwrap()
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
    fn typed_values_are_written_like_their_json_values() {
        #[derive(Serialize)]
        enum Kind {
            Fields { z: f32, a: BTreeMap<u32, f64>, empty: BTreeMap<String, u8> },
            Pair(f64, BTreeMap<&'static str, ()>),
        }
        let fields = Kind::Fields { z: 0.1, a: BTreeMap::from([(2, f64::NAN), (10, 1.0)]), empty: BTreeMap::new() };
        let value = [fields, Kind::Pair(f64::INFINITY, BTreeMap::from([("a!", ()), ("a\n", ()), ("a", ())]))];
        let expected = concat!(
            r#"[{"Fields":{"a":{"10":f3ff0000000000000,"2":null},"empty":{},"z":f3fb99999a0000000}},"#,
            r#"{"Pair":[null,{"a":null,"a\n":null,"a!":null}]}]"#
        );
        assert_eq!(String::from_utf8(to_canonical(&value).unwrap()).unwrap(), expected);
        assert_eq!(to_canonical_json(&serde_json::json!(value)), expected);
    }

    #[test]
    fn sha256_known_answer() {
        assert_eq!(hash_bytes(b"abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
