//! Word embedding table, in the form in which a model stores it.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::program::encode;
use xxhash_rust::xxh3::xxh3_128;

/// A vocabulary with one vector per word. All vectors have the same size and finite components.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "SerializedEmbeddings", try_from = "SerializedEmbeddings")]
pub struct WordEmbeddings {
    words: Vec<String>,
    #[serde(rename = "numbers")]
    components: Vec<f32>,
    digest: u128,
}

impl WordEmbeddings {
    /// Creates the table from words in byte order and their concatenated vectors.
    pub(super) fn new(words: Vec<String>, components: Vec<f32>) -> Result<Self, String> {
        if !(words.is_sorted() && components.len().is_multiple_of(words.len()) && components.iter().all(|x| x.is_finite())) {
            return Err(CORRUPT_VECTORS_MESSAGE.to_owned());
        }
        let digest = if words.is_empty() { 0 } else { xxh3_128(&encode(&(&words, &components))) };
        Ok(Self { words, components, digest })
    }

    /// Returns the words in byte order.
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// Returns the number of dimensions, or 0 if there are no words.
    pub fn size(&self) -> usize {
        self.components.len() / self.words.len().max(1)
    }

    /// Returns the vector of a word, or `None` if it is not in the vocabulary.
    pub fn vector_of(&self, word: &str) -> Option<&[f32]> {
        let size = self.size();
        find_word(&self.words, word).map(|index| &self.components[index * size..][..size])
    }

    /// Returns a hash of all words and vectors.
    pub fn digest(&self) -> u128 {
        self.digest
    }
}

/// Returns the index of a word in a list that is sorted in byte order.
pub(super) fn find_word(words: &[String], word: &str) -> Option<usize> {
    words.binary_search_by(|candidate| candidate.as_str().cmp(word)).ok()
}

const CORRUPT_VECTORS_MESSAGE: &str =
    "the word vectors are corrupt: expected sorted words, each with a finite vector of the same size";

/// The serialized form. Each component is stored as eight hexadecimal digits of its bits, because millions of JSON
/// values would take many times the space.
#[derive(Serialize, Deserialize)]
struct SerializedEmbeddings {
    words: Vec<String>,
    bits: String,
}

impl From<WordEmbeddings> for SerializedEmbeddings {
    fn from(vectors: WordEmbeddings) -> Self {
        let bytes = vectors.components.iter().flat_map(|x| x.to_be_bytes());
        let bits =
            bytes.flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|digit| char::from_digit(u32::from(digit), 16)).collect();
        Self { words: vectors.words, bits }
    }
}

impl TryFrom<SerializedEmbeddings> for WordEmbeddings {
    type Error = String;

    fn try_from(SerializedEmbeddings { words, bits }: SerializedEmbeddings) -> Result<Self, String> {
        let parse_component = |offset: usize| u32::from_str_radix(bits.get(offset..offset + 8)?, 16).ok().map(f32::from_bits);
        let components: Option<Vec<f32>> = (0..bits.len()).step_by(8).map(parse_component).collect();
        Self::new(words, components.ok_or(CORRUPT_VECTORS_MESSAGE)?)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn vectors_are_serialized_as_hex_bits() {
        let written = json!({"words": ["a", "b"], "bits": "3f800000c0200000"});
        let vectors: WordEmbeddings = from_value(written.clone()).unwrap();
        assert_eq!((vectors.vector_of("b"), vectors.vector_of("c")), (Some(&[-2.5_f32][..]), None));
        assert_eq!(json!(vectors), written);
        for bits in ["3f800000", "3f800000c02", "3f8000007fc00000", "3f800000c020000x"] {
            assert!(from_value::<WordEmbeddings>(json!({"words": ["a", "b"], "bits": bits})).is_err(), "{bits}");
        }
    }
}
