//! Bulk serialization of long numeric vectors, for `#[serde(with = "plain_vector")]`.
//!
//! A vector is encoded as one byte string instead of element by element, which takes a single copy. This works only with
//! the wire format, not with JSON.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serializer};

use crate::spill::{PlainData, StateSection};

const _: () = assert!(cfg!(target_endian = "little"), "the machines of a cluster must agree on the byte order");

/// Writes the bytes of a vector.
pub fn serialize<T: PlainData, S: Serializer>(values: &[T], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(&StateSection::array(values).bytes)
}

/// Reads a vector that [`serialize`] has written.
pub fn deserialize<'de, T: PlainData, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let elements = <&[u8]>::deserialize(deserializer)?.chunks_exact(size_of::<T>());
    if !elements.remainder().is_empty() {
        return Err(D::Error::custom("a vector ends within an element"));
    }
    // SAFETY: each chunk has the size of a `T`, and `PlainData` allows any bit pattern.
    Ok(elements.map(|bytes| unsafe { bytes.as_ptr().cast::<T>().read_unaligned() }).collect())
}

#[cfg(test)]
mod tests {
    use crate::wire::{decode, encode};

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Floats(#[serde(with = "super")] Vec<f64>);

    #[test]
    fn vectors_round_trip_and_incomplete_elements_are_rejected() {
        for floats in [Floats(Vec::new()), Floats(vec![0.1, -5e-324, f64::INFINITY])] {
            assert_eq!(decode("floats", &encode(&floats)).ok(), Some(floats));
        }
        assert!(decode::<Floats>("floats", &encode(&vec![0_u8; 9])).is_err());
    }
}
