//! Quote style detection: finds out whether a CSV file escapes quotes with backslashes, or has spaces before its quotes.
//!
//! Each file is scanned in every style, and gets the one in which the fewest quotes are misplaced. Another file's style is
//! applied only to a file that fits both, and with a warning.

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::read_transform::{FileDecoding, QuoteRewrite, QuoteStyle};
use sheaf_table_spec::CsvOptions;

use super::decode::decoded_text;
use super::quote_rewriter::QuoteRewriter;
use super::quote_scanner::{QuoteEvidence, QuoteScanner};
use super::{BOM, SchemaHints};

const BACKSLASHES: QuoteStyle = QuoteStyle { backslash_escapes: true, padded: false };
/// The styles other than that of RFC 4180, in the order of preference.
const STYLES: [QuoteStyle; 3] =
    [BACKSLASHES, QuoteStyle { backslash_escapes: false, padded: true }, QuoteStyle { backslash_escapes: true, padded: true }];

/// The fix for a file whose quotes do not enclose fields.
pub(super) const LITERAL_QUOTES_HINT: &str =
    "if quotes are ordinary characters in this file, set `quote: \"\\u0001\"` under `csv`";

/// Returns whether the style of a file is still to be detected.
pub(super) fn detects_style(options: &CsvOptions, decoding: Option<&FileDecoding>) -> bool {
    options.lenient && options.escape.is_none() && decoding.is_none_or(|decoding| decoding.quote_rewrite.is_none())
}

/// The quote style of one file.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FileQuoting {
    pub(super) evidence: QuoteEvidence,
    /// Another style that fits the file at least as well as the table's options, and gives other values.
    pub(super) alternative: Option<QuoteStyle>,
    /// Whether the file can be read only in that style.
    pub(super) needs_alternative: bool,
}

impl FileQuoting {
    /// Scans a whole file, as it is before its columns are aligned. Fails if rows would merge in every style.
    pub(super) async fn scan(object: &PinnedObject, options: &CsvOptions) -> Result<Self, DataError> {
        let decoding = FileDecoding { column_alignment: None, ..object.file().decoding.clone().unwrap_or_default() };
        let mut scanners = StyleScanners::new(options, detects_style(options, Some(&decoding)));
        let mut text = decoded_text(object, &decoding);
        let first_chunk = text.try_next().await?.unwrap_or_default();
        scanners.scan(first_chunk.strip_prefix(BOM).unwrap_or(&first_chunk));
        while let Some(chunk) = text.try_next().await? {
            scanners.scan(&chunk);
        }
        let quoting = scanners.choose(/* is_complete */ true);
        let to_error = |message| DataError::input(&object.file().location, format!("{message} or, {LITERAL_QUOTES_HINT}"));
        quoting.evidence.check_terminated().map_err(to_error)?;
        Ok(quoting)
    }

    /// Returns a warning if the decoder drops quotes or escape characters that may be part of a value.
    pub(super) fn warning(&self, path: &str, options: &CsvOptions) -> Option<String> {
        if let Some(start) = &self.evidence.malformed_field {
            return Some(format!(
                "the quoted field starting with `{start}` in {path} does not end with its closing quote, and is read without \
                 those quotes; {LITERAL_QUOTES_HINT}"
            ));
        }
        (options.escape == Some('\\') && self.evidence.has_lone_backslashes).then(|| {
            format!(
                "a quoted field in {path} has a backslash before an ordinary character, and is read without it; to keep it, \
                 remove `escape` under `csv`"
            )
        })
    }

    /// Returns the alternative style. Doubled backslashes alone allow one too, although they misplace no quote.
    fn possible_style(&self) -> Option<QuoteStyle> {
        let may_be_escaped =
            self.evidence.has_doubled_backslashes && !self.evidence.has_escaped_quotes && fits_backslashes(&self.evidence);
        self.alternative.or(may_be_escaped.then_some(BACKSLASHES))
    }
}

/// Returns whether the text has nothing that a writer of backslash escapes would have escaped.
fn fits_backslashes(evidence: &QuoteEvidence) -> bool {
    !evidence.has_lone_backslashes && !evidence.has_doubled_quotes
}

/// Scans one text with the table's options, and in each other style.
struct StyleScanners {
    given: QuoteScanner,
    others: Vec<(QuoteStyle, QuoteScanner)>,
}

impl StyleScanners {
    fn new(options: &CsvOptions, detects_style: bool) -> Self {
        let styles = STYLES.into_iter().filter(|_| detects_style);
        let others = styles.map(|style| (style, QuoteScanner::new(options).with_style(style))).collect();
        Self { given: QuoteScanner::new(options).with_empty_line_count(true), others }
    }

    fn scan(&mut self, chunk: &[u8]) {
        self.given.scan(chunk);
        for (_, scanner) in &mut self.others {
            scanner.scan(chunk);
        }
    }

    fn choose(self, is_complete: bool) -> FileQuoting {
        let finish = |mut scanner: QuoteScanner| {
            if is_complete {
                scanner.finish();
            }
            scanner.evidence
        };
        let given = finish(self.given);
        let fits = |(style, other): &(QuoteStyle, QuoteEvidence)| {
            // Prose has quotes after spaces too, so they enclose fields only if they always do.
            let is_valid = other.unterminated_field.is_none() && !(style.padded && other.malformed_field.is_some());
            let is_as_good = other.irregularity() == given.irregularity() && *style == BACKSLASHES;
            is_valid
                && (other.irregularity() < given.irregularity()
                    || (is_as_good && other.has_escaped_quotes && fits_backslashes(other)))
        };
        let others = self.others.into_iter().map(|(style, scanner)| (style, finish(scanner)));
        let Some((style, other)) = others.filter(fits).min_by_key(|(_, other)| other.irregularity()) else {
            return FileQuoting { evidence: given, ..FileQuoting::default() };
        };

        // A quote inside an unquoted field, such as an inch mark, is harmless. A field that is not closed is not.
        let has_unclosed_field = given.unterminated_field.is_some() || given.malformed_field.is_some();
        let needs_alternative = has_unclosed_field && other.irregularity() < given.irregularity();
        let has_lone_backslashes = other.has_lone_backslashes;
        let evidence = if needs_alternative { other } else { QuoteEvidence { has_lone_backslashes, ..given } };
        FileQuoting { evidence, alternative: Some(style), needs_alternative }
    }
}

fn describe_rewrite(style: QuoteStyle, options: &CsvOptions) -> QuoteRewrite {
    QuoteRewrite {
        style,
        delimiter: options.delimiter.map_or(b',', |delimiter| delimiter as u8),
        quote: options.quote.map_or(b'"', |quote| quote as u8),
        comment: options.comment.map(|comment| comment as u8),
    }
}

/// Returns the start of a file with the quotes of RFC 4180, if another style fits it with this delimiter.
pub(super) fn rewrite_head(text: &[u8], is_truncated: bool, options: &CsvOptions, delimiter: u8) -> Option<Vec<u8>> {
    let quote = options.quote.map_or(b'"', |quote| quote as u8);
    let precedes_quote = |byte: u8| memchr::memmem::find(text, &[byte, quote]).is_some();
    if options.escape.is_some() || !(precedes_quote(b'\\') || precedes_quote(b' ')) {
        return None;
    }
    let options = CsvOptions { delimiter: Some(delimiter.into()), ..options.clone() };
    let mut scanners = StyleScanners::new(&options, /* detects_style */ true);
    scanners.scan(text);
    let style = scanners.choose(!is_truncated).alternative?;
    Some(QuoteRewriter::new(describe_rewrite(style, &options)).rewrite(text))
}

/// Records the style of each file in its decoding or in the table's options. Returns whether the table must be read again.
pub(super) fn apply_styles(
    files: &mut [PinnedFile],
    quotings: &[FileQuoting],
    options: &mut CsvOptions,
    hints: &SchemaHints,
    warnings: &mut Vec<String>,
) -> bool {
    let has_backslash_escapes = |file: &FileQuoting| file.alternative.is_some_and(|style| style.backslash_escapes);
    let presumes_backslashes = hints.training_csv.escape == Some('\\')
        || quotings.iter().any(|file| file.needs_alternative && has_backslash_escapes(file));

    let mut styles = Vec::new();
    let mut warning = None;
    for (file, quoting) in files.iter().zip(quotings) {
        let style = quoting.possible_style().filter(|_| detects_style(options, file.decoding.as_ref()));
        styles.push(style.filter(|style| {
            if quoting.needs_alternative || (style.padded && hints.rules.allows_padded_quotes()) {
                return true;
            }
            warning.get_or_insert_with(|| describe_ambiguity(&file.path, *style, presumes_backslashes));
            !style.padded && presumes_backslashes
        }));
    }
    warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
    if styles.iter().all(Option::is_none) {
        return false;
    }

    // An escape character for the whole table is cheaper than a rewrite, because tasks can still share a file.
    let allows_escape = |((file, quoting), style): ((&PinnedFile, &FileQuoting), &Option<QuoteStyle>)| {
        let evidence = &quoting.evidence;
        let is_unaffected = !evidence.has_escaped_quotes && !evidence.has_doubled_backslashes;
        let is_aligned = file.decoding.as_ref().is_some_and(|decoding| decoding.column_alignment.is_some());
        style.map_or(is_unaffected, |style| style == BACKSLASHES) && !evidence.has_lone_backslashes && !is_aligned
    };
    if files.iter().zip(quotings).zip(&styles).all(allows_escape) {
        options.escape = Some('\\');
        return true;
    }
    for (file, style) in files.iter_mut().zip(styles) {
        let Some(style) = style else { continue };
        file.decoding.get_or_insert_default().quote_rewrite = Some(describe_rewrite(style, options));
    }
    true
}

fn describe_ambiguity(path: &str, style: QuoteStyle, presumes_backslashes: bool) -> String {
    if style.padded {
        return format!(
            "{path} has spaces before its quotes, so both are part of the values; remove the spaces unless the model's \
             training data had them too"
        );
    }
    let reading = if presumes_backslashes { "escapes, as in the table's other files" } else { "ordinary characters" };
    format!(
        "the backslashes in the quoted fields of {path} are ambiguous, and are read as {reading}; under `csv`, set \
         `escape: '\\'` if they are escapes, as Spark writes them, or `escape: '\"'` if they are not"
    )
}
