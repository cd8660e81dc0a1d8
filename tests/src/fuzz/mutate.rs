//! Mutations of an input: edits of bytes and tokens, and repetitions that make it long or deeply nested.

use std::ops::Range;

use crate::simulation::rng::SeededRng;

/// The maximum size of an input.
const MAX_INPUT_BYTES: usize = 256 << 10;

/// Numbers at the boundaries of the integer, float and date types.
const NUMBERS: [&str; 20] = [
    "0",
    "-1",
    "1",
    "2",
    "7",
    "255",
    "256",
    "9999",
    "65536",
    "1000000",
    "2147483647",
    "-2147483648",
    "4294967295",
    "4294967296",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "1e308",
    "1e999",
    "1e-999",
];

/// Control characters, multi-byte characters, and a character whose length changes when it is converted to lower case.
const CHARACTERS: [&str; 10] = ["\0", "\n", "\r", "\t", "é", "İ", "\u{a0}", "\u{feff}", "日", "😀"];

/// Applies one random mutation. `other` is another input of the corpus, from which a part may be copied.
pub(super) fn mutate(input: &mut Vec<u8>, other: &[u8], tokens: &[&str], rng: &mut SeededRng) {
    let span = pick_span(input, rng);
    let before = span.start..span.start;
    let token = rng.pick(tokens).unwrap_or_default().as_bytes();
    match rng.below(32) {
        0..=2 => {
            let at = rng.below(input.len() as u64) as usize;
            if let Some(byte) = input.get_mut(at) {
                let random = rng.next() as u8;
                *byte = rng.pick(&[0, 0x7f, 0x80, 0xff, random, *byte ^ 1, byte.wrapping_add(1)]).unwrap_or(random);
            }
        }
        3..=6 => replace(input, span, b""),
        7..=11 => replace(input, before, token),
        12..=15 => replace(input, span, token),
        16..=17 => {
            let at = rng.below(input.len() as u64 + 1) as usize;
            replace(input, at..at, rng.pick(&CHARACTERS).unwrap_or_default().as_bytes());
        }
        18..=22 => {
            let start = span.start + input[span.start..].iter().position(u8::is_ascii_digit).unwrap_or(0);
            let digits = input[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            replace(input, start..start + digits, rng.pick(&NUMBERS).unwrap_or_default().as_bytes());
        }
        23..=24 => replace(input, span, &other[pick_span(other, rng)]),
        25..=26 => replace(input, before, &other[pick_span(other, rng)]),
        27 => input.truncate(span.end),
        28 => replace(input, before, &token.repeat(pick_count(token.len(), rng))),
        29 => {
            let repeated = input[span.clone()].repeat(pick_count(span.len(), rng));
            replace(input, span, &repeated);
        }
        _ => nest(input, span, rng),
    }
    input.truncate(MAX_INPUT_BYTES);
}

fn replace(input: &mut Vec<u8>, range: Range<usize>, with: &[u8]) {
    let tail = input.split_off(range.end);
    input.truncate(range.start);
    input.extend_from_slice(with);
    input.extend_from_slice(&tail);
}

/// Picks a short range, which usually starts and ends at word boundaries.
fn pick_span(input: &[u8], rng: &mut SeededRng) -> Range<usize> {
    let mut start = rng.below(input.len() as u64) as usize;
    let longest = 2 << rng.below(6);
    let mut end = (start + 1 + rng.below(longest) as usize).min(input.len());
    if rng.chance(750) {
        start -= input[..start].iter().rev().take(32).take_while(|byte| byte.is_ascii_alphanumeric()).count();
        end += input[end..].iter().take(32).take_while(|byte| byte.is_ascii_alphanumeric()).count();
    }
    start..end
}

/// Picks how often to repeat a fragment of this length. Every order of magnitude is about equally likely.
fn pick_count(length: usize, rng: &mut SeededRng) -> usize {
    let max_count = 2 << rng.below(17);
    (2 + rng.below(max_count) as usize).min(MAX_INPUT_BYTES / 2 / length.max(1))
}

/// Repeats the span and the brackets that close it equally often: `f(x)` becomes `f(f(f(x)))`.
fn nest(input: &mut Vec<u8>, span: Range<usize>, rng: &mut SeededRng) {
    const PAIRS: [(u8, u8); 4] = [(b'(', b')'), (b'[', b']'), (b'{', b'}'), (b'<', b'>')];
    let mut closing = Vec::new();
    for byte in &input[span.clone()] {
        if closing.last() == Some(byte) {
            closing.pop();
        } else {
            closing.extend(PAIRS.iter().find(|(open, _)| open == byte).map(|(_, close)| *close));
        }
    }
    closing.reverse();
    let count = pick_count(span.len() + closing.len(), rng);
    let distance = closing.first().and_then(|close| input[span.end..].iter().position(|byte| byte == close));
    let end = span.end + distance.unwrap_or(0);
    replace(input, end..end, &closing.repeat(count));
    let opening = input[span.clone()].repeat(count);
    replace(input, span.start..span.start, &opening);
}
