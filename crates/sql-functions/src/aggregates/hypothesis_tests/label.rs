//! Category labels as sort records. A short one is a single word, which is copied and compared without an allocation.

use std::io::{self, Read, Write};

use sheaf_sql_spill::record_sort::SortRecord;

const HEAD_BYTES: usize = 7;

/// A byte string that sorts as its bytes do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CategoryLabel {
    /// The first bytes with zero padding, followed by their number, as a big-endian word.
    head: u64,
    /// The remaining bytes, if there are any.
    tail: Option<Box<[u8]>>,
}

impl CategoryLabel {
    pub(super) fn new(bytes: &[u8]) -> Self {
        let (head, tail) = bytes.split_at(bytes.len().min(HEAD_BYTES));
        let word =
            head.iter().enumerate().fold(head.len() as u64, |word, (index, byte)| word | (u64::from(*byte) << (56 - 8 * index)));
        Self { head: word, tail: (!tail.is_empty()).then(|| tail.into()) }
    }

    fn tail_bytes(&self) -> &[u8] {
        self.tail.as_deref().unwrap_or_default()
    }
}

impl SortRecord for CategoryLabel {
    fn encode(&self, out: &mut impl Write) -> io::Result<()> {
        (self.head.cast_signed(), self.tail_bytes().to_vec()).encode(out)
    }

    fn decode(input: &mut impl Read) -> io::Result<Self> {
        let (head, tail) = <(i64, Vec<u8>)>::decode(input)?;
        Ok(Self { head: head.cast_unsigned(), tail: (!tail.is_empty()).then(|| tail.into()) })
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.tail_bytes().len().next_multiple_of(32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_sort_as_their_bytes_and_survive_a_spill() -> io::Result<()> {
        let texts = ["", "\0", "a", "a\0", "ab", "abcdef", "abcdef\0", "abcdefg", "abcdefg\0", "abcdefgh", "abcdefh", "é"];
        for left in texts.map(str::as_bytes) {
            let label = CategoryLabel::new(left);
            for right in texts.map(str::as_bytes) {
                assert_eq!(label.cmp(&CategoryLabel::new(right)), left.cmp(right), "{left:?} {right:?}");
            }

            let mut spilled = Vec::new();
            label.encode(&mut spilled)?;
            assert_eq!(CategoryLabel::decode(&mut spilled.as_slice())?, label);
        }
        Ok(())
    }
}
