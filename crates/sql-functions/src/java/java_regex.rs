//! Java's regular expressions, run by the `regex` crate, which does not backtrack.
//!
//! Java's `$` also matches before a final line terminator. That needs a lookahead, which the crate lacks. The
//! translation therefore consumes the terminator after an empty marker group, and matches are cut off at that marker.

mod translation;

use std::cell::{RefCell, RefMut};
use std::ops::Range;

use datafusion::common::{Result, plan_datafusion_err};
use regex::{CaptureLocations, Regex};

#[derive(Debug)]
pub(crate) struct JavaRegex {
    regex: Regex,
    is_empty: bool,
    /// The name of each of Java's groups, which may be empty, and its index in `regex`. The first is the whole match.
    groups: Vec<(String, usize)>,
    end_markers: Vec<usize>,
    /// The groups of the latest match. Only one search at a time can use them.
    locations: RefCell<CaptureLocations>,
}

impl JavaRegex {
    pub(crate) fn compile(pattern: &str) -> Result<Self> {
        translation::translate(pattern)
            .map_err(|problem| plan_datafusion_err!("cannot use the regular expression '{pattern:.200}': {problem}"))
    }

    pub(crate) fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    /// Returns the number of capturing groups.
    pub(crate) fn group_count(&self) -> usize {
        self.groups.len() - 1
    }

    pub(crate) fn find_group(&self, name: &str) -> Option<usize> {
        self.groups.iter().position(|(known, _)| !name.is_empty() && known == name)
    }

    pub(crate) fn matches<'t>(&self, text: &'t str) -> JavaMatches<'_, 't> {
        JavaMatches { pattern: self, text, locations: self.locations.borrow_mut(), next_start: 0 }
    }

    /// Splits a string as Spark's `split` does, into at most `limit` parts if that is positive.
    pub(crate) fn split<'t>(&self, text: &'t str, limit: i64) -> Vec<&'t str> {
        let (mut parts, mut start) = (Vec::new(), 0);
        for found in self.matches(text).filter(|found| found.end > 0) {
            if parts.len() as i64 + 1 == limit || (self.is_empty && found.end == text.len()) {
                break;
            }
            parts.push(&text[start..found.start]);
            start = found.end;
        }
        parts.push(&text[start..]);
        parts
    }
}

/// The byte ranges of successive matches. As in Java, an empty match may directly follow a nonempty one.
pub(crate) struct JavaMatches<'r, 't> {
    pattern: &'r JavaRegex,
    text: &'t str,
    locations: RefMut<'r, CaptureLocations>,
    next_start: usize,
}

impl<'t> JavaMatches<'_, 't> {
    /// Returns a group of the latest match, or the empty string if the group did not take part.
    pub(crate) fn group(&self, index: usize) -> &'t str {
        &self.text[self.locate(index).unwrap_or(0..0)]
    }

    fn locate(&self, group: usize) -> Option<Range<usize>> {
        let (start, end) = self.locations.get(self.pattern.groups[group].1)?;
        let marker = self.pattern.end_markers.iter().find_map(|index| self.locations.get(*index));
        Some(start..marker.map_or(end, |(position, _)| position.min(end)))
    }
}

impl Iterator for JavaMatches<'_, '_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        if self.next_start > self.text.len() {
            return None;
        }
        self.pattern.regex.captures_read_at(&mut self.locations, self.text, self.next_start)?;
        let found = self.locate(0)?;
        let skipped = if found.is_empty() { self.text[found.end..].chars().next().map_or(1, char::len_utf8) } else { 0 };
        self.next_start = found.end + skipped;
        Some(found)
    }
}
