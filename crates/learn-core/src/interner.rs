//! String interning: assigns consecutive codes to strings in order of first appearance.
//!
//! Most words and categories have at most eight bytes. Those are stored inline in the hash table, so that a lookup
//! takes one memory access.

use xxhash_rust::xxh3::xxh3_64;

/// The maximum length of a string that is fully identified by its key and length.
const MAX_INLINE_BYTES: usize = 8;
/// The code that marks an empty bucket.
const EMPTY_CODE: u32 = u32::MAX;

/// A bucket of the hash table.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// The bytes of an inline string, or the hash of a longer one.
    key: u64,
    /// The length of the string, or [`MAX_INLINE_BYTES`] + 1 for all longer strings.
    length: u32,
    code: u32,
}

impl Bucket {
    const EMPTY: Self = Self { key: 0, length: 0, code: EMPTY_CODE };

    #[inline]
    fn new(text: &[u8], code: u32) -> Self {
        let n = text.len();
        // For inline strings, overlapping reads cover every byte without a loop.
        let key = match (text.first_chunk::<4>(), text.last_chunk::<4>()) {
            _ if n > MAX_INLINE_BYTES => xxh3_64(text),
            (Some(first), Some(last)) => u64::from(u32::from_le_bytes(*first)) | (u64::from(u32::from_le_bytes(*last)) << 32),
            _ if n == 0 => 0,
            _ => u64::from(u32::from_le_bytes([text[0], text[n / 2], text[n - 1], 0])),
        };
        Self { key, length: n.min(MAX_INLINE_BYTES + 1) as u32, code }
    }

    /// Returns a well-mixed hash of the key, which determines where probing starts.
    #[inline]
    fn probe_start(self) -> usize {
        // The constants are those of MurmurHash3's 64-bit finalizer.
        let mixed = (self.key ^ (self.key >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        ((mixed ^ (mixed >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53) >> 32) as usize
    }
}

/// A two-way mapping between strings and consecutive codes starting at 0.
#[derive(Debug, Clone)]
pub struct StringInterner {
    /// An open-addressing hash table. Its size is a power of two, and at least half of it is empty.
    buckets: Vec<Bucket>,
    /// The concatenated strings. String `i` is `bytes[offsets[i]..offsets[i + 1]]`.
    bytes: Vec<u8>,
    offsets: Vec<usize>,
}

impl Default for StringInterner {
    fn default() -> Self {
        Self { buckets: vec![Bucket::EMPTY; 32], bytes: Vec::new(), offsets: vec![0] }
    }
}

impl StringInterner {
    /// Returns the number of assigned codes.
    #[inline]
    pub fn count(&self) -> u32 {
        (self.offsets.len() - 1) as u32
    }

    /// Returns the code of a string, or `None` if it has not been interned.
    #[inline]
    pub fn find(&self, text: &[u8]) -> Option<u32> {
        let code = self.buckets[self.find_bucket(text)].code;
        (code != EMPTY_CODE).then_some(code)
    }

    /// Returns the code of a string, assigning the next code if the string is new.
    #[inline]
    pub fn intern(&mut self, text: &[u8]) -> u32 {
        self.find(text).unwrap_or_else(|| self.push(text))
    }

    /// Assigns the next code to a string, even if it already has one.
    pub fn push(&mut self, text: &[u8]) -> u32 {
        // Keep the load factor at or below one half.
        if self.offsets.len() * 2 > self.buckets.len() {
            self.grow();
        }
        let (bucket_index, code) = (self.find_bucket(text), (self.offsets.len() - 1) as u32);
        self.buckets[bucket_index] = Bucket::new(text, code);
        self.bytes.extend_from_slice(text);
        self.offsets.push(self.bytes.len());
        code
    }

    /// Returns the string with the given code.
    ///
    /// # Panics
    /// Panics if the code has not been assigned.
    #[inline]
    pub fn text(&self, code: u32) -> &[u8] {
        &self.bytes[self.offsets[code as usize]..self.offsets[code as usize + 1]]
    }

    /// Returns all codes, sorted by the bytes of their strings.
    pub fn sorted_codes(&self) -> Vec<u32> {
        // Sort by the first eight bytes, and compare full strings only to break ties.
        let prefix = |text: &[u8]| u64::from_be_bytes(std::array::from_fn(|i| text.get(i).copied().unwrap_or(0)));
        let codes = 0..self.count();
        let mut keyed_codes: Vec<(u64, u32)> = codes.map(|code| (prefix(self.text(code)), code)).collect();
        keyed_codes.sort_unstable_by_key(|(prefix, _)| *prefix);
        for ties in keyed_codes.chunk_by_mut(|a, b| a.0 == b.0) {
            ties.sort_unstable_by_key(|(_, code)| self.text(*code));
        }
        keyed_codes.into_iter().map(|(_, code)| code).collect()
    }

    /// Returns the index of the bucket that holds a string, or of the empty bucket where it would be inserted.
    #[inline]
    fn find_bucket(&self, text: &[u8]) -> usize {
        let (probe, mask) = (Bucket::new(text, EMPTY_CODE), self.buckets.len() - 1);
        let mut index = probe.probe_start() & mask;
        loop {
            let Bucket { key, length, code } = self.buckets[index];
            let key_matches = key == probe.key && length == probe.length;
            if code == EMPTY_CODE || (key_matches && (text.len() <= MAX_INLINE_BYTES || self.text(code) == text)) {
                return index;
            }
            index = (index + 1) & mask;
        }
    }

    fn grow(&mut self) {
        let mut buckets = vec![Bucket::EMPTY; self.buckets.len() * 2];
        let mask = buckets.len() - 1;
        for bucket in self.buckets.iter().filter(|bucket| bucket.code != EMPTY_CODE) {
            let mut index = bucket.probe_start() & mask;
            while buckets[index].code != EMPTY_CODE {
                index = (index + 1) & mask;
            }
            buckets[index] = *bucket;
        }
        self.buckets = buckets;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_of_every_length_get_distinct_codes_and_sort_bytewise() {
        // All strings of up to eleven bytes, in which each byte is 0 or 1.
        let strings_of_length =
            |n: u32| (0..1_u32 << n).map(move |bits| (0..n).map(|position| ((bits >> position) & 1) as u8).collect::<Vec<u8>>());
        let mut strings: Vec<Vec<u8>> = (0..12).flat_map(strings_of_length).collect();
        let mut interner = StringInterner::default();
        for is_interned in [false, true] {
            for (text, code) in strings.iter().zip(0_u32..) {
                assert_eq!(interner.find(text), is_interned.then_some(code));
                assert_eq!(interner.intern(text), code);
            }
        }
        strings.sort_unstable();
        let sorted: Vec<Vec<u8>> = interner.sorted_codes().into_iter().map(|code| interner.text(code).to_vec()).collect();
        assert_eq!(sorted, strings);
        assert_eq!(interner.push(&[1]), 4095);
        assert_eq!(interner.find(&[1]), Some(4095));
    }
}
