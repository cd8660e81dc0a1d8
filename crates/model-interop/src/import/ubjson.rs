//! A decoder for the subset of Universal Binary JSON (UBJSON draft 12, https://ubjson.org) that XGBoost writes.

use serde_json::{Map, Value};

use super::ImportError;

/// Maximum nesting depth.
const MAX_DEPTH: usize = 64;

/// Decodes a UBJSON document into a JSON value.
///
/// # Errors
/// Returns an error if the input is truncated, is nested too deeply, or has an invalid type marker.
pub fn read(bytes: &[u8]) -> Result<Value, ImportError> {
    let mut reader = UbjsonReader { bytes, position: 0 };
    let marker = reader.read_byte()?;
    reader.read_value(marker, 0)
}

struct UbjsonReader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl UbjsonReader<'_> {
    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], ImportError> {
        let chunk = self.bytes.get(self.position..self.position + N).and_then(|slice| slice.try_into().ok());
        self.position += N;
        chunk.ok_or_else(|| ImportError::corrupt("unexpected end of file"))
    }

    fn read_byte(&mut self) -> Result<u8, ImportError> {
        Ok(self.read_array::<1>()?[0])
    }

    /// Reads the value whose type marker has just been read.
    fn read_value(&mut self, marker: u8, depth: usize) -> Result<Value, ImportError> {
        if depth > MAX_DEPTH {
            return Err(ImportError::corrupt("values are nested too deeply"));
        }
        Ok(match marker {
            b'Z' => Value::Null,
            b'T' => Value::Bool(true),
            b'F' => Value::Bool(false),
            b'i' => i8::from_be_bytes(self.read_array()?).into(),
            b'U' => self.read_byte()?.into(),
            b'I' => i16::from_be_bytes(self.read_array()?).into(),
            b'l' => i32::from_be_bytes(self.read_array()?).into(),
            b'L' => i64::from_be_bytes(self.read_array()?).into(),
            b'd' => f32::from_be_bytes(self.read_array()?).into(),
            b'D' => f64::from_be_bytes(self.read_array()?).into(),
            b'S' => Value::String(self.read_string()?),
            b'C' => Value::String(char::from(self.read_byte()?).to_string()),
            b'[' => self.read_list(depth)?,
            b'{' => self.read_object(depth)?,
            other => {
                return Err(ImportError::corrupt(format!("byte {} has the invalid type marker {other:#x}", self.position - 1)));
            }
        })
    }

    fn read_length(&mut self) -> Result<usize, ImportError> {
        let marker = self.read_byte()?;
        // Other types may have a length of their own, which would allow unbounded recursion.
        if !b"iUIlL".contains(&marker) {
            return Err(ImportError::corrupt("a length is not an integer"));
        }
        let length = self.read_value(marker, 0)?.as_u64().and_then(|length| usize::try_from(length).ok());
        length.ok_or_else(|| ImportError::corrupt("a length is not a non-negative integer"))
    }

    fn read_string(&mut self) -> Result<String, ImportError> {
        let length = self.read_length()?;
        let end = self.position.saturating_add(length);
        let content = self.bytes.get(self.position..end).map(<[u8]>::to_vec);
        self.position = end;
        content
            .and_then(|content| String::from_utf8(content).ok())
            .ok_or_else(|| ImportError::corrupt("a string is truncated or is not valid UTF-8"))
    }

    /// Reads the optional element type and element count at the start of an array or object.
    fn read_container_header(&mut self) -> Result<(Option<u8>, Option<usize>), ImportError> {
        // The element type follows `$`, and the element count follows `#`.
        let mut header = (None, None);
        if self.bytes.get(self.position) == Some(&b'$') {
            self.position += 1;
            header.0 = Some(self.read_byte()?);
        }
        if self.bytes.get(self.position) == Some(&b'#') {
            self.position += 1;
            header.1 = Some(self.read_length()?);
        }
        // Values of these types take no bytes, so a short file could hold any number of them.
        if matches!(header.0, Some(b'Z' | b'T' | b'F')) && header.1.is_none_or(|count| count > 0) {
            return Err(ImportError::corrupt(
                "a UBJSON container declares the element type null, true or false; such elements are stored without content, so their count cannot be verified",
            ));
        }
        Ok(header)
    }

    fn read_list(&mut self, depth: usize) -> Result<Value, ImportError> {
        let (marker, count) = self.read_container_header()?;
        let mut elements = Vec::new();
        while count.is_none_or(|count| elements.len() < count) {
            let marker = marker.map_or_else(|| self.read_byte(), Ok)?;
            if count.is_none() && marker == b']' {
                break;
            }
            elements.push(self.read_value(marker, depth + 1)?);
        }
        Ok(Value::Array(elements))
    }

    fn read_object(&mut self, depth: usize) -> Result<Value, ImportError> {
        let (marker, count) = self.read_container_header()?;
        let mut object = Map::new();
        let mut entry_count = 0;
        while count.is_none_or(|count| entry_count < count) {
            if count.is_none() && self.bytes.get(self.position) == Some(&b'}') {
                self.position += 1;
                break;
            }
            let key = self.read_string()?;
            let marker = marker.map_or_else(|| self.read_byte(), Ok)?;
            object.insert(key, self.read_value(marker, depth + 1)?);
            entry_count += 1;
        }
        Ok(Value::Object(object))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn decodes_arrays_with_optional_type_and_count() {
        let bytes = b"{i\x01a[$U#i\x03\x01\x02\x03i\x01b[i\x05T]i\x01c[#i\x01SU\x02hi}";
        assert_eq!(read(bytes).unwrap(), json!({"a": [1, 2, 3], "b": [5, true], "c": ["hi"]}));
    }

    #[test]
    fn truncated_or_deeply_nested_input_is_rejected() {
        for bytes in [&b"{i\x01a"[..], b"[$d#L\x00\x00\x00\x00\x00\x00\xff\xff\x00", b"Q", &[b'['; 200], b""] {
            assert!(read(bytes).is_err());
        }
    }
}
