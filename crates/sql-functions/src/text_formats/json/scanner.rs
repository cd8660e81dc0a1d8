//! A JSON scanner that finds the text of several values in one pass, without a tree and without decoding the others.
//!
//! It accepts the same documents as [`JsonValue::parse`] with [`JsonSyntax::CONTROL_CHARACTERS`]. A syntax error after the
//! last match also makes the result null, so the scanner always reads the whole value.
//!
//! Each function returns the position after what it has read, or `None` at a syntax error. That keeps positions in registers.

use super::document::{JsonSyntax, JsonValue, MAX_DEPTH, descend};
use super::path::PathStep;

/// The number of levels of nesting between two checks of the remaining stack.
const UNCHECKED_LEVELS: usize = 8;

/// The position and the first byte of a token.
type Token = (usize, u8);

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

    #[inline]
    fn find(&self, matches: impl Fn(&PathStep<'_>) -> bool) -> Option<&Self> {
        self.children.iter().find(|(step, _)| matches(step)).map(|(_, child)| child)
    }

    /// Keys are too short for a call of `memcmp` to pay.
    #[inline(always)]
    fn find_key(&self, key: &[u8]) -> Option<&Self> {
        let is_equal = |other: &str| other.len() == key.len() && other.bytes().zip(key).all(|(a, b)| a == *b);
        self.find(|step| matches!(step, PathStep::Key(other) if is_equal(other)))
    }

    /// Finds the key at the start of `text`, which has quotes and escapes.
    #[cold]
    fn find_escaped_key(&self, text: &str) -> Option<&Self> {
        let JsonValue::String(key) = JsonValue::parse(text, JsonSyntax::CONTROL_CHARACTERS)? else { return None };
        self.find_key(key.as_bytes())
    }

    /// Replaces `values[n]` by the values at path `n`, and returns whether the document is well-formed. A repeated key gives
    /// several values, and a member that is null gives none.
    pub(super) fn scan<'a>(&self, text: &'a str, values: &mut [Vec<&'a str>]) -> bool {
        values.iter_mut().for_each(Vec::clear);
        let Some((start, first)) = find_token(text.as_bytes(), 0) else { return false };
        let Some(end) = scan_value(text, (start, first), Some(self), 0, values) else { return false };
        let next = text.as_bytes().get(end).copied();
        match first {
            b'-' | b'0'..=b'9' => next.is_none_or(is_whitespace),
            b'a'..=b'z' => next.is_none_or(|next| !next.is_ascii_alphanumeric()),
            _ => true,
        }
    }
}

fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

#[inline(always)]
fn find_token(bytes: &[u8], mut position: usize) -> Option<Token> {
    loop {
        let byte = *bytes.get(position)?;
        if byte > b' ' || !is_whitespace(byte) {
            return Some((position, byte));
        }
        position += 1;
    }
}

/// Returns the token after `token`, which must be `symbol`.
#[inline(always)]
fn skip_symbol(bytes: &[u8], (position, byte): Token, symbol: u8) -> Option<Token> {
    if byte == symbol { find_token(bytes, position + 1) } else { None }
}

#[inline(always)]
fn scan_value<'a>(
    text: &'a str,
    (start, first): Token,
    node: Option<&PathTrie<'_>>,
    depth: usize,
    values: &mut [Vec<&'a str>],
) -> Option<usize> {
    let bytes = text.as_bytes();
    let end = match first {
        b'"' | b'\'' => skip_string(bytes, (start, first))?.0,
        b'{' | b'[' if (depth + 1).is_multiple_of(UNCHECKED_LEVELS) => {
            let values = &mut *values;
            descend(move || scan_container(text, start, node, depth, values))?
        }
        b'{' | b'[' => scan_container(text, start, node, depth, values)?,
        b'a'..=b'z' => {
            start + ["null", "true", "false"].into_iter().find(|word| bytes[start..].starts_with(word.as_bytes()))?.len()
        }
        _ => skip_number(bytes, start + usize::from(first == b'-'))?,
    };
    if let Some(node) = node {
        for path in &node.paths {
            values[*path].push(&text[start..end]);
        }
    }
    Some(end)
}

fn scan_container<'a>(
    text: &'a str,
    start: usize,
    node: Option<&PathTrie<'_>>,
    depth: usize,
    values: &mut [Vec<&'a str>],
) -> Option<usize> {
    let bytes = text.as_bytes();
    let closing = if bytes[start] == b'{' { b'}' } else { b']' };
    let mut token = find_token(bytes, start + 1)?;
    let mut index = 0;
    while token.1 != closing {
        if index > 0 {
            token = skip_symbol(bytes, token, b',')?;
        } else if depth >= MAX_DEPTH {
            return None;
        }

        let child = if closing == b']' {
            node.and_then(|node| node.find(|step| *step == PathStep::Index(index)))
        } else {
            let key_start = token.0;
            let (key_end, has_escapes) = skip_string(bytes, token)?;
            token = skip_symbol(bytes, find_token(bytes, key_end)?, b':')?;
            match node.filter(|_| token.1 != b'n') {
                Some(node) if has_escapes => node.find_escaped_key(&text[key_start..]),
                Some(node) => node.find_key(&bytes[key_start + 1..key_end - 1]),
                None => None,
            }
        };
        token = find_token(bytes, scan_value(text, token, child, depth + 1, values)?)?;
        index += 1;
    }
    Some(token.0 + 1)
}

/// Also returns whether the string has escapes.
#[inline(always)]
fn skip_string(bytes: &[u8], token: Token) -> Option<(usize, bool)> {
    let (start, quote @ (b'"' | b'\'')) = token else { return None };
    // The processor predicts the end of a short string in this loop, whereas it must wait for the result of a search.
    let mut position = start + 1;
    for _ in 0..12 {
        match *bytes.get(position)? {
            b'\\' => break,
            byte if byte == quote => return Some((position + 1, false)),
            _ => position += 1,
        }
    }
    skip_rest_of_string(bytes, position, quote)
}

#[inline(never)]
fn skip_rest_of_string(bytes: &[u8], mut position: usize, quote: u8) -> Option<(usize, bool)> {
    let mut has_escapes = false;
    loop {
        position += find_quote_or_backslash(&bytes[position..], quote)?;
        position += match &bytes[position..] {
            [b'\\', b'"' | b'\'' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', digits @ ..] if digits.get(..4)?.iter().all(u8::is_ascii_hexdigit) => 6,
            [b'\\', ..] => return None,
            _ => return Some((position + 1, has_escapes)),
        };
        has_escapes = true;
    }
}

/// Skips a number after its sign.
#[inline(always)]
fn skip_number(bytes: &[u8], start: usize) -> Option<usize> {
    let mut end = if *bytes.get(start)? == b'0' { start + 1 } else { skip_digits(bytes, start)? };
    if bytes.get(end) == Some(&b'.') {
        end = skip_digits(bytes, end + 1)?;
    }
    match bytes[end..] {
        [b'e' | b'E', b'+' | b'-', ..] => skip_digits(bytes, end + 2),
        [b'e' | b'E', ..] => skip_digits(bytes, end + 1),
        _ => Some(end),
    }
}

#[inline(always)]
fn skip_digits(bytes: &[u8], start: usize) -> Option<usize> {
    let count = bytes[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    (count > 0).then_some(start + count)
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
