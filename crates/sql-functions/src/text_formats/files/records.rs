//! Record framing: divides the text that has arrived into lines, CSV records or one JSON document.

use sheaf_table_spec::TableFormat;

use super::reader::TextReader;
use crate::text_formats::csv::tokenizer::CsvField;

/// The complete records at the start of a text.
pub(super) struct RecordCursor<'a> {
    pub(super) reader: &'a TextReader,
    /// The text that has not been consumed. It does not end between a CR and its LF.
    pub(super) rest: &'a str,
    /// Whether no more text follows.
    pub(super) is_last: bool,
    pub(super) needs_fields: bool,
    /// The fields of the latest CSV record, if they are needed.
    pub(super) fields: Vec<CsvField<'a>>,
    /// The number of the next record. The cursor counts the blank lines of JSON, and its caller counts the records.
    pub(super) next_number: i64,
}

impl<'a> RecordCursor<'a> {
    /// Returns the next record that is neither blank nor a comment.
    pub(super) fn take_record(&mut self) -> Option<&'a str> {
        let reader = self.reader;
        let options = &reader.options;
        loop {
            let start = self.rest;
            let line = match reader.format {
                TableFormat::Text => return self.take_line(),
                TableFormat::Json if options.dialect.is_multiline => self.take_rest()?,
                _ => self.take_line()?,
            };
            let is_csv = reader.format == TableFormat::Csv;
            if line.bytes().all(|byte| byte <= b' ') || (is_csv && line.bytes().next() == options.comment) {
                self.next_number += i64::from(!is_csv);
                continue;
            }
            if is_csv && options.dialect.is_multiline {
                self.rest = start;
                return self.take_multiline_record();
            }
            if is_csv && self.needs_fields {
                options.dialect.split(line, &mut self.fields);
            }
            return Some(line);
        }
    }

    fn take_rest(&mut self) -> Option<&'a str> {
        (self.is_last && !self.rest.is_empty()).then(|| std::mem::take(&mut self.rest))
    }

    fn take_line(&mut self) -> Option<&'a str> {
        let text = self.rest;
        let options = &self.reader.options;
        let found = match options.line_separator.as_deref().filter(|_| !options.dialect.is_multiline) {
            Some(separator) => text.split_once(separator),
            None => memchr::memchr2(b'\n', b'\r', text.as_bytes())
                .map(|end| (&text[..end], text[end..].strip_prefix("\r\n").unwrap_or(&text[end + 1..]))),
        };
        let Some((line, rest)) = found else { return self.take_rest() };
        self.rest = rest;
        Some(line)
    }

    /// Leaves the line break, which is then skipped as a blank line.
    fn take_multiline_record(&mut self) -> Option<&'a str> {
        let length = self.reader.options.dialect.split(self.rest, &mut self.fields);
        let (record, rest) = self.rest.split_at(length);
        if rest.is_empty() && !self.is_last {
            return None;
        }
        // In a file with CRLF, the line breaks inside quotes become LF.
        if !rest.starts_with('\n') && record.contains('\r') {
            self.fields.iter_mut().for_each(|field| field.text = field.text.replace("\r\n", "\n").into());
        }
        self.rest = rest;
        Some(record)
    }
}
