//! How the fields of delimited text stand, as far as its beginning leaves no doubt; and what to write where it does.

use sheaf_job::CsvOptions;

use super::BOM;
use super::packing::Head;
use crate::hive_paths;

/// Records that are looked at.
const RECORDS: usize = 200;
/// What separates fields, the usual one first; Hive's is the byte 1.
const DELIMITERS: [u8; 7] = [b',', b';', b'\t', b'|', 1, b'^', b'~'];
/// What also stands within values.
const DOUBTFUL: [u8; 2] = [b' ', b':'];
/// Fields of numbers, and of anything, from which on blanks between them are certain.
const NUMBERS: usize = 4;
const MANY: usize = 6;

/// What a file's beginning says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    /// Between two fields.
    pub(super) delimiter: u8,
    /// Around fields, where it is not the usual sign.
    pub(super) quote: Option<u8>,
    /// Lines before the header.
    pub(super) skip: u32,
}

/// The layout of a file. `usual` separates fields where its beginning does not say otherwise.
pub(super) fn layout(head: &Head, options: &CsvOptions, usual: u8) -> Layout {
    let given = options.delimiter.map(|delimiter| delimiter as u8);
    let skip = options.skip.unwrap_or(0);
    if options.skip.is_none()
        && let Some(delimiter) = said(&head.text)
    {
        return Layout { delimiter: given.unwrap_or(delimiter), quote: None, skip: 1 };
    }
    let known: Vec<u8> = given.map_or_else(|| std::iter::once(usual).chain(DELIMITERS).collect(), |given| vec![given]);
    let text = after(&head.text, skip);
    let fits = |delimiter: &&u8| is_even(&widths(text, head.is_cut, options, **delimiter));
    if let Some(delimiter) = known.iter().find(fits) {
        return Layout { delimiter: *delimiter, quote: None, skip };
    }
    if options.quote.is_none()
        && let Some(delimiter) = known.iter().find(|delimiter| has_single_quotes(text, head.is_cut, options, **delimiter))
    {
        return Layout { delimiter: *delimiter, quote: Some(b'\''), skip };
    }
    let blanks = given.is_none() && are_fields(text, head.is_cut, options);
    Layout { delimiter: given.unwrap_or(if blanks { b' ' } else { usual }), quote: None, skip }
}

/// Whether records have several fields, and all of them the same number.
fn is_even(widths: &[usize]) -> bool {
    widths.first().is_some_and(|first| *first > 1 && widths.iter().all(|width| width == first))
}

/// Whether all records have the same number of fields once `'` stands around them, and each of them is a line.
fn has_single_quotes(text: &[u8], is_cut: bool, options: &CsvOptions, delimiter: u8) -> bool {
    let options = CsvOptions { quote: Some('\''), ..options.clone() };
    let records = || reader(text, &options, delimiter).into_byte_records().map_while(Result::ok).take(RECORDS);
    let is_line = || records().all(|record| !record.as_slice().contains(&b'\n'));
    !text.contains(&b'"') && is_even(&widths(text, is_cut, &options, delimiter)) && is_line()
}

/// Whether words between blanks are fields: as many in each record, and more than a value of several words has.
fn are_fields(text: &[u8], is_cut: bool, options: &CsvOptions) -> bool {
    let widths = widths(text, is_cut, options, b' ');
    let Some(width) = widths.first().filter(|_| is_even(&widths)) else { return false };
    let is_group = |field: &[u8]| field.len() == 3 && field.iter().all(u8::is_ascii_digit);
    let rows = || reader(text, options, b' ').into_byte_records().map_while(Result::ok).take(widths.len()).skip(1);
    let are_numbers = || rows().all(|row| row.iter().all(is_number)) && !rows().all(|row| row.iter().skip(1).all(is_group));
    (*width >= MANY && widths.len() > 2) || (*width >= NUMBERS && widths.len() > 1 && are_numbers())
}

/// What is to be said of a file of one column, `name`, if its lines look like several fields.
pub(super) fn alone(text: &[u8], is_cut: bool, options: &CsvOptions, name: &str) -> Option<String> {
    let own = options.delimiter.map_or(b',', |delimiter| delimiter as u8);
    let separates = |delimiter: &&u8| {
        let widths = widths(text, is_cut, options, **delimiter);
        let alike = widths.iter().filter(|width| widths.first() == Some(*width)).count();
        let is_sure = DELIMITERS.contains(*delimiter);
        widths.len() > 1 && widths[0] > 1 && (alike == widths.len() || (is_sure && 2 * alike > widths.len()))
    };
    let delimiter = DELIMITERS.iter().chain(&DOUBTFUL).filter(|delimiter| **delimiter != own).find(separates)?;
    let shown = char::from(*delimiter).to_string();
    Some(format!(
        "the file has one column only, `{name}`; if {shown:?} separates fields, write `delimiter: {shown:?}` in `csv`, or --delimiter {shown:?}"
    ))
}

/// The delimiter of a first line `sep=;`, as spreadsheets understand it.
fn said(text: &[u8]) -> Option<u8> {
    let text = text.strip_prefix(BOM).unwrap_or(text);
    let line = text.split(|byte| *byte == b'\n').next()?;
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    match line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line) {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter] if delimiter.is_ascii() => Some(*delimiter),
        _ => None,
    }
}

/// The text after some lines, and after the mark that Windows programs begin with.
pub(super) fn after(text: &[u8], lines: u32) -> &[u8] {
    let mut rest = text.strip_prefix(BOM).unwrap_or(text);
    for _ in 0..lines {
        rest = rest.iter().position(|&byte| byte == b'\n').map_or(&[], |end| &rest[end + 1..]);
    }
    rest
}

/// A reader of text that is written so.
pub(super) fn reader<'a>(text: &'a [u8], options: &CsvOptions, delimiter: u8) -> csv::Reader<&'a [u8]> {
    csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .quote(options.quote.map_or(b'"', |quote| quote as u8))
        .escape(options.escape.map(|escape| escape as u8))
        .comment(options.comment.map(|comment| comment as u8))
        .from_reader(text)
}

/// How many fields the first records have, the one left out that the end of the head may cut.
fn widths(text: &[u8], is_cut: bool, options: &CsvOptions, delimiter: u8) -> Vec<usize> {
    let mut widths: Vec<usize> =
        reader(text, options, delimiter).byte_records().map_while(Result::ok).take(RECORDS).map(|record| record.len()).collect();
    if is_cut && widths.len() < RECORDS {
        widths.pop();
    }
    widths
}

/// The first line whose record has another number of fields than the header, and whether it holds nothing but blanks.
pub(super) fn first_uneven(text: &[u8], skip: u32, options: &CsvOptions) -> Option<(usize, bool)> {
    let (text, delimiter) = (after(text, skip), options.delimiter.map_or(b',', |delimiter| delimiter as u8));
    let mut records = reader(text, options, delimiter).into_byte_records().map_while(Result::ok);
    let width = records.next()?.len();
    let record = records.find(|record| record.len() != width)?;
    let at = record.position()?.byte() as usize;
    // Empty lines stand before a record, not in it.
    let at = at + text[at..].iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    // DOS ended files with the byte 26.
    let is_blank = record.len() == 1 && record.as_slice().iter().all(|byte| byte.is_ascii_whitespace() || *byte == 26);
    Some((skip as usize + memchr::memchr_iter(b'\n', &text[..at]).count() + 1, is_blank))
}

/// Where the header seems to stand, below narrower records.
struct Below {
    /// Lines before it.
    lines: usize,
    /// Whether it is the second record, and has one field more than the first.
    is_one_more: bool,
    /// Whether all records behind it are as wide.
    is_even: bool,
}

fn below(head: &Head, options: &CsvOptions, delimiter: u8) -> Option<Below> {
    let records = reader(&head.text, options, delimiter).into_byte_records().map_while(Result::ok).take(RECORDS);
    let records: Vec<(usize, usize)> =
        records.map(|record| (record.position().map_or(0, |at| at.byte() as usize), record.len())).collect();
    let first = records.first()?.1;
    let header = records.iter().position(|(_, width)| *width > first)?;
    let (at, width) = records[header];
    let rest = &records[header..];
    let alike = rest.iter().filter(|(_, other)| *other == width).count();
    // Empty lines stand before a record, not in it.
    let at = at + head.text[at..].iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
    let lines = head.text[..at].iter().filter(|byte| **byte == b'\n').count();
    // The end of the head may cut the last record.
    let is_even = rest.len() > 1 && alike + usize::from(head.is_cut) >= rest.len();
    (lines > 0 && alike * 10 >= rest.len() * 9).then_some(Below {
        lines,
        is_one_more: header == 1 && width == first + 1,
        is_even,
    })
}

/// What may help where records have other numbers of fields than the header. A title hides the delimiter, too: by commas, rows with decimal ones are even,
/// and their names are one more title. So that delimiter counts by which the header comes first.
pub(super) fn advice(head: &Head, options: &CsvOptions, delimiter: u8) -> Option<String> {
    let by = |delimiter: u8| below(head, options, delimiter).map(|found| (delimiter, found));
    let others = DELIMITERS.into_iter().filter_map(by).filter(|(_, found)| found.is_even);
    let (delimiter, Below { lines, is_one_more, .. }) =
        by(delimiter).into_iter().chain(others).min_by_key(|(_, found)| found.lines)?;
    if is_one_more && is_row(&head.text, options, delimiter) {
        return Some(
            "the rows have one field more than there are names: where R's `write.table` left out the name of the first, write the file \
             with `col.names = NA`; where rows end with a separator, add one behind the names"
                .to_owned(),
        );
    }
    Some(format!(
        "if the names of the columns stand in line {} only, write `skip: {lines}` in `csv`, or --skip {lines}",
        lines + 1
    ))
}

/// What is to be said where the first row has another value in a column than the folder of its name.
pub(super) fn beside_folder(text: &[u8], options: &CsvOptions, names: &[String], path: &str) -> Option<String> {
    let folders = hive_paths::folders(path);
    if folders.iter().all(|(name, _)| names.iter().all(|own| own != name)) {
        return None;
    }
    let delimiter = options.delimiter.map_or(b',', |delimiter| delimiter as u8);
    let row = reader(text, options, delimiter).into_byte_records().map_while(Result::ok).nth(usize::from(options.header))?;
    let number = |text: &str| text.parse::<f64>().ok();
    folders.into_iter().find_map(|(name, folder)| {
        let own = std::str::from_utf8(row.get(names.iter().position(|own| own == name)?)?).ok()?.trim();
        let folder = folder?;
        let is_same = own.is_empty() || own == folder || number(own).is_some_and(|own| Some(own) == number(&folder));
        (!is_same).then(|| {
            format!("column `{name}` is `{own}` in {path}, which lies in the folder of `{folder}`: what stands in the files counts; to have the folders', leave it out of the files")
        })
    })
}

/// Whether the second record has a number, and so is none of names.
pub(super) fn is_row(text: &[u8], options: &CsvOptions, delimiter: u8) -> bool {
    let second = reader(text, options, delimiter).into_byte_records().map_while(Result::ok).nth(1);
    second.is_some_and(|record| record.iter().any(is_number))
}

fn is_number(field: &[u8]) -> bool {
    std::str::from_utf8(field).is_ok_and(|field| field.trim().parse::<f64>().is_ok())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn head(text: &str) -> Head {
        Head { text: text.as_bytes().to_vec(), is_cut: false }
    }

    fn found(text: &str) -> (char, u32) {
        let layout = layout(&head(text), &CsvOptions::default(), b',');
        (char::from(layout.delimiter), layout.skip)
    }

    #[test]
    fn what_separates_all_records_alike_is_the_delimiter() {
        assert_eq!(found("id,x\n1,2\n"), (',', 0));
        assert_eq!(found("id;price\n1;2,5\n2;3,5\n"), (';', 0));
        assert_eq!(found("id\tnote\n1\ta, b\n2\tc\n"), ('\t', 0));
        assert_eq!(found("id|x\n\"a|b\"|2\n"), ('|', 0));
        assert_eq!(found("id\x01x\n1\x012\n"), ('\x01', 0));
        assert_eq!(found("id^x\n1^2\n"), ('^', 0));
        assert_eq!(found("a b c d\n1 2 3 4\n"), (' ', 0));
        assert_eq!(found("sep=;\r\na;b\r\n"), (';', 1));
        assert_eq!(found("\u{feff}\"sep=|\"\na|b\n"), ('|', 1));
    }

    #[test]
    fn text_with_signs_in_it_is_not_cut() {
        for text in [
            "note\nhello, world\nyes; no\n",
            "",
            "x\n1\n2\n",
            "a,b;c\n1,2;3\n",
            "name,note\nx,a;b\ny,c\n",
            "born on this day\n5 Jan 2026 x\n",
            "EUR or so then\n1 234 567 890\n",
        ] {
            assert_eq!(found(text), (',', 0), "{text}");
        }
    }

    #[test]
    fn single_quotes_stand_around_fields_where_nothing_else_is_possible() {
        let quote = |text| layout(&head(text), &CsvOptions::default(), b',').quote;
        assert_eq!(quote("a;b\n1;'x;y'\n2;z\n"), Some(b'\''));
        assert_eq!(quote("a,b\n1,'x'\n2,z\n"), None);
        assert_eq!(quote("a,b\n1,'tis, x\n2,'twas, y\n"), None, "a row would be lost");
    }

    #[test]
    fn a_single_column_that_looks_like_several_is_told_of() {
        let told = |text: &str| alone(text.as_bytes(), false, &CsvOptions::default(), "n");
        for (text, expected) in
            [("a b c\n1 2 3\n", "--delimiter \" \""), ("a:b\n1:2\n", "\":\""), ("a;b\n1;2\n2;3\n3\n", "\";\"")]
        {
            assert!(told(text).is_some_and(|told| told.contains(expected)), "{text}: {:?}", told(text));
        }
        for text in ["name\nAnn Lee\n", "a b\n", "at\n10:30\n", "note of a day\nhello\n"] {
            assert_eq!(told(text), None, "{text}");
        }
    }

    #[test]
    fn lines_before_the_header_are_told_of() {
        let told = |text| advice(&head(text), &CsvOptions::default(), b',');
        assert!(told("Sales of 2026\n\nid,x\n1,2\n2,3\n").unwrap().contains("line 3 only, write `skip: 2`"));
        assert!(told("Sales\n\ntown;price\nGraz;1,5\nLinz;2,5\n").unwrap().contains("line 3 only, write `skip: 2`"));
        assert!(told("Sales, 2026\ntown;price\nGraz;1,5\nLinz;2,5\n").unwrap().contains("line 2 only, write `skip: 1`"));
        assert!(told("Sales\nmade; by hand\nid,x\n1,2\n2,3\n").unwrap().contains("`skip: 2`"));
        assert!(told("\"a\"\n\"1\",5\n").unwrap().contains("col.names = NA"));
        assert!(told("a,b\n1,2,\n").unwrap().contains("add one behind the names"));
        assert_eq!(told("id,x\n1,2\n2\n"), None);
    }
}
