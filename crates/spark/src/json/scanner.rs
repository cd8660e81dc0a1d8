//! A JSON scanner that finds the text of several values in one pass, without a tree and without decoding the others.
//!
//! It accepts the same documents as [`JsonValue::parse`] with [`JsonSyntax::ControlCharacters`]. A syntax error after the
//! last match also makes the result null, so the scanner always reads the whole value.

use super::document::{JsonSyntax, JsonValue, MAX_DEPTH, descend};
use super::path::PathStep;

/// A trie of paths without wildcards.
#[derive(Default)]
pub(super) struct PathTrie<'p> {
    children: Vec<(PathStep<'p>, PathTrie<'p>)>,
    /// The numbers of the paths that end here.
    paths: Vec<usize>,
}

impl<'p> PathTrie<'p> {
    pub(super) fn insert(&mut self, steps: &[PathStep<'p>], number: usize) {
        // No document is deep enough to match.
        if steps.len() > MAX_DEPTH {
            return;
        }
        let mut node = self;
        for step in steps {
            let index = node.children.iter().position(|(other, _)| other == step).unwrap_or(node.children.len());
            if index == node.children.len() {
                node.children.push((*step, Self::default()));
            }
            node = &mut node.children[index].1;
        }
        node.paths.push(number);
    }

    fn find(&self, step: PathStep<'_>) -> Option<&Self> {
        self.children.iter().find(|(other, _)| *other == step).map(|(_, child)| child)
    }

    /// Replaces `values[n]` by the values at path `n`, and returns whether the document is well-formed. A repeated key gives
    /// several values, and a member that is null gives none.
    pub(super) fn scan<'a>(&self, text: &'a str, values: &mut [Vec<&'a str>]) -> bool {
        values.iter_mut().for_each(Vec::clear);
        let mut scanner = JsonScanner { text, position: 0, values };
        let first = scanner.skip_whitespace();
        if scanner.scan_value(Some(self), 0).is_none() {
            return false;
        }
        match first {
            Some(b'-' | b'0'..=b'9') => scanner.peek().is_none_or(is_whitespace),
            Some(b'a'..=b'z') => scanner.peek().is_none_or(|next| !next.is_ascii_alphanumeric()),
            _ => true,
        }
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// A position in a document. Its methods return `None` at a syntax error.
struct JsonScanner<'a, 'v> {
    text: &'a str,
    position: usize,
    values: &'v mut [Vec<&'a str>],
}

impl JsonScanner<'_, '_> {
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.position).copied()
    }

    fn take_if(&mut self, accepts: impl Fn(u8) -> bool) -> Option<u8> {
        let byte = self.peek().filter(|byte| accepts(*byte))?;
        self.position += 1;
        Some(byte)
    }

    /// Returns the byte after the whitespace, without consuming it.
    fn skip_whitespace(&mut self) -> Option<u8> {
        while self.take_if(is_whitespace).is_some() {}
        self.peek()
    }

    fn take_symbol(&mut self, symbol: u8) -> Option<u8> {
        self.skip_whitespace();
        self.take_if(|byte| byte == symbol)
    }

    fn scan_value(&mut self, node: Option<&PathTrie<'_>>, depth: usize) -> Option<()> {
        let first = self.skip_whitespace()?;
        let start = self.position;
        match first {
            b'"' | b'\'' => _ = self.skip_string()?,
            b'{' => descend(|| self.scan_container(b'}', node, depth))?,
            b'[' => descend(|| self.scan_container(b']', node, depth))?,
            b'a'..=b'z' => {
                let word = ["null", "true", "false"].into_iter().find(|word| self.text[start..].starts_with(*word))?;
                self.position += word.len();
            }
            _ => self.skip_number()?,
        }
        if let Some(node) = node {
            for path in &node.paths {
                self.values[*path].push(&self.text[start..self.position]);
            }
        }
        Some(())
    }

    fn scan_container(&mut self, closing: u8, node: Option<&PathTrie<'_>>, depth: usize) -> Option<()> {
        self.position += 1;
        let mut index = 0;
        while self.take_symbol(closing).is_none() {
            (depth < MAX_DEPTH && (index == 0 || self.take_symbol(b',').is_some())).then_some(())?;
            match closing {
                b'}' => self.scan_member(node, depth + 1)?,
                _ => self.scan_value(node.and_then(|node| node.find(PathStep::Index(index))), depth + 1)?,
            }
            index += 1;
        }
        Some(())
    }

    fn scan_member(&mut self, object: Option<&PathTrie<'_>>, depth: usize) -> Option<()> {
        self.skip_whitespace();
        let start = self.position;
        let has_escapes = self.skip_string()?;
        let node = object.and_then(|object| {
            if !has_escapes {
                return object.find(PathStep::Key(&self.text[start + 1..self.position - 1]));
            }
            let JsonValue::String(key) = JsonValue::parse(&self.text[start..], JsonSyntax::ControlCharacters)? else {
                return None;
            };
            object.find(PathStep::Key(&key))
        });

        self.take_symbol(b':')?;
        let is_null = self.skip_whitespace()? == b'n';
        self.scan_value(node.filter(|_| !is_null), depth)
    }

    /// Skips a string, and returns whether it has escapes.
    fn skip_string(&mut self) -> Option<bool> {
        let quote = self.take_if(|byte| matches!(byte, b'"' | b'\''))?;
        let mut has_escapes = false;
        loop {
            self.position += find_quote_or_backslash(&self.text.as_bytes()[self.position..], quote)?;
            if self.take_if(|_| true)? == quote {
                return Some(has_escapes);
            }
            has_escapes = true;
            if self.take_if(|byte| b"\"'\\/bfnrtu".contains(&byte))? == b'u' {
                for _ in 0..4 {
                    self.take_if(|byte| byte.is_ascii_hexdigit())?;
                }
            }
        }
    }

    fn skip_number(&mut self) -> Option<()> {
        self.take_if(|byte| byte == b'-');
        if self.take_if(|byte| byte == b'0').is_none() {
            self.skip_digits()?;
        }
        if self.take_if(|byte| byte == b'.').is_some() {
            self.skip_digits()?;
        }
        if self.take_if(|byte| matches!(byte, b'e' | b'E')).is_some() {
            self.take_if(|byte| matches!(byte, b'+' | b'-'));
            self.skip_digits()?;
        }
        Some(())
    }

    fn skip_digits(&mut self) -> Option<()> {
        let start = self.position;
        while self.take_if(|byte| byte.is_ascii_digit()).is_some() {}
        (self.position > start).then_some(())
    }
}

/// Searches eight bytes at a time. Most strings are too short for a call of `memchr` to pay.
fn find_quote_or_backslash(bytes: &[u8], quote: u8) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    let (words, tail) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        // The lowest bit of the result is in the first byte that equals `byte`.
        let mark = |byte: u8| {
            let difference = u64::from_le_bytes(*word) ^ (ONES * u64::from(byte));
            difference.wrapping_sub(ONES) & !difference & (ONES << 7)
        };
        let marks = mark(quote) | mark(b'\\');
        if marks != 0 {
            return Some(index * 8 + marks.trailing_zeros() as usize / 8);
        }
    }
    Some(words.len() * 8 + tail.iter().position(|byte| *byte == quote || *byte == b'\\')?)
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout, System};
    use std::cell::Cell;

    use super::*;

    thread_local!(static ALLOCATIONS: Cell<usize> = const { Cell::new(0) });

    struct CountingAllocator;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator;

    // SAFETY: every call goes to the system's allocator, and counting does not allocate.
    unsafe impl GlobalAlloc for CountingAllocator {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            ALLOCATIONS.set(ALLOCATIONS.get() + 1);
            // SAFETY: the caller upholds the same contract.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
            // SAFETY: the pointer came from `System.alloc`.
            unsafe { System.dealloc(pointer, layout) }
        }
    }

    #[test]
    fn skipped_values_need_no_allocation() {
        let mut paths = PathTrie::default();
        paths.insert(&[PathStep::Key("kept")], 0);
        let mut values = [Vec::with_capacity(1)];
        let before = ALLOCATIONS.get();
        assert!(paths.scan(r#"{"a":[1.5e3,{"b\n":"c\u00e9"},null],"kept":7,"d":"text"}"#, &mut values));
        assert_eq!(ALLOCATIONS.get(), before);
        assert_eq!(values, [["7"]]);
    }
}
