//! Seeded tests of buffer boundaries: Spark's readers give the rows that were written, wherever their input is cut.
#![expect(clippy::unwrap_used, reason = "tests")]

use arrow::util::display::array_value_to_string;
use futures::{StreamExt, stream};
use sheaf_data_storage::stores::StoreOptions;
use sheaf_numeric::philox::RandomStream;
use sheaf_table_spec::spark_source::ReaderOutput;

use super::*;

const NUMBERS: [&str; 4] = ["-1.25e+2", "0.5", "12.75E-1", "3e2"];
const STRINGS: [&str; 5] = ["a, b", "say \"hi\"", "é日本😀", "NaN 1.", "two\nlines"];

/// A file, the reader's settings, and the values of the file's rows.
struct Example {
    format: TableFormat,
    settings: SparkReader,
    text: String,
    rows: Vec<Vec<String>>,
}

fn draw_example(seed: u64) -> Example {
    let format = [TableFormat::Csv, TableFormat::Json, TableFormat::Text][seed as usize % 3];
    let is_multiline = format != TableFormat::Text && seed % 2 == 1;
    let line_end =
        if is_multiline { ["\n", "\r\n"][seed as usize / 6 % 2] } else { ["\n", "\r\n", "\r", "|é|"][seed as usize / 6] };
    let stream = RandomStream::new(seed, "boundaries", 0, 0);
    let choose = |values: &[&'static str], index: u128| values[stream.bits(index) as usize % values.len()];
    let strings = &STRINGS[..if is_multiline { 5 } else { 4 }];
    let values: Vec<(&str, &str)> = (0..4).map(|row| (choose(&NUMBERS, 2 * row), choose(strings, 2 * row + 1))).collect();

    let write = |(number, string): &(&str, &str)| match format {
        TableFormat::Csv => format!("{number},\"{}\"", string.replace('"', "\\\"")),
        TableFormat::Json => format!(r#"{{"x":{number},"s":{}}}"#, serde_json::json!(string)),
        _ => (*string).to_owned(),
    };
    let records: Vec<String> = values.iter().map(write).collect();
    let text = match format {
        TableFormat::Csv => format!("\u{feff}x,s{line_end} {line_end}{}", records.join(line_end)),
        TableFormat::Json if is_multiline => format!("[{}]", records.join(&format!(",{line_end}"))),
        _ => format!("\u{feff}{}{line_end}", records.join(line_end)),
    };
    let to_row = |(number, string): &(&str, &str)| match format {
        TableFormat::Text => vec![(*string).to_owned()],
        _ => vec![format!("{:?}", number.parse::<f64>().unwrap()), (*string).to_owned()],
    };

    let mut options = vec![("header", "true"), ("multiline", if is_multiline { "true" } else { "false" })];
    options.extend(line_end.starts_with('|').then_some(("linesep", line_end)));
    let options = options.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let schema = Some("x DOUBLE, s STRING".to_owned());
    let settings = SparkReader { options, schema, first_record: "x,s".to_owned(), ..SparkReader::default() };
    Example { format, settings, text, rows: values.iter().map(to_row).collect() }
}

impl Example {
    /// Returns the values that a reader finds in some chunks of the text.
    fn parse(&self, settings: &SparkReader, starts_file: bool, chunks: &[&[u8]]) -> Vec<Vec<String>> {
        let reader = Arc::new(TextReader::try_new(self.format, settings).unwrap());
        let width = if settings.output == ReaderOutput::Rows { self.rows[0].len() } else { 1 };
        let schema = Arc::new(Schema::new(reader.list_columns()[..width].to_vec()));
        let mut decoder = SplitDecoder::new(reader, schema, starts_file);
        let mut rows = Vec::new();
        for chunk in chunks.iter().copied().map(Some).chain([None]) {
            decoder.push(chunk).unwrap();
            while let Some(batch) = decoder.next_batch().unwrap() {
                let list = |row| batch.columns().iter().map(|values| array_value_to_string(values, row).unwrap()).collect();
                rows.extend((0..batch.num_rows()).map(list));
            }
        }
        rows
    }

    /// Asserts that the load units have their numbers of rows, and all rows between them.
    fn assert_units(&self, units: &UnitEnds) {
        let mut start = 0;
        let mut rows = Vec::new();
        for &(count, end) in units {
            let found = self.parse(&self.settings, start == 0, &[&self.text.as_bytes()[start..end as usize]]);
            assert_eq!(found.len() as u64, count, "{units:?} of {:?}", self.text);
            rows.extend(found);
            start = end as usize;
        }
        assert_eq!(rows, self.rows, "{units:?} of {:?}", self.text);
    }
}

#[test]
fn rows_and_inferred_types_are_the_same_at_each_boundary() {
    for example in (0..24).map(draw_example) {
        for cut in 0..=example.text.len() {
            let chunks: [&[u8]; 2] = example.text.as_bytes().split_at(cut).into();
            assert_eq!(example.parse(&example.settings, true, &chunks), example.rows, "cut at {cut} of {:?}", example.text);
            if example.format == TableFormat::Text {
                continue;
            }
            let inference = SparkReader { output: ReaderOutput::Evidence, ..example.settings.clone() };
            let evidence = example.parse(&inference, true, &chunks).concat();
            let inferred =
                TextReader::try_new(example.format, &SparkReader { schema: None, evidence, ..example.settings.clone() });
            let columns = inferred.unwrap().list_columns();
            let types = ["x", "s"].map(|name| columns.find(name).unwrap().1.data_type().to_string());
            assert_eq!(types, ["Float64", "Utf8"], "cut at {cut} of {:?}", example.text);
        }
    }
}

#[tokio::test]
async fn load_units_have_all_rows_at_each_boundary() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
    let mut merged_ranges = 0;
    for (seed, example) in (0..24).map(draw_example).enumerate() {
        let path = root.join(seed.to_string());
        std::fs::write(&path, &example.text).unwrap();
        let file = PinnedFile::pin(&stores, path.to_str().unwrap(), String::new()).await.unwrap();
        let pass = RecordCountPass { format: example.format, settings: Arc::new(example.settings.clone()) };
        let text = Bytes::from(example.text.clone());
        for cut in 1..text.len() {
            let chunks = stream::iter([Ok(text.slice(..cut)), Ok(text.slice(cut..))]).boxed();
            example.assert_units(&pass.count(&file, 0, &[], chunks, /* ends_file */ true).await.unwrap().summary);
            if !pass.can_split(&file) {
                continue;
            }
            // Ranges that do not meet are discarded, and the file is read as a whole.
            let first = pass.read_range(&stores, &file, 0..cut as u64).await.unwrap();
            let rest = pass.read_range(&stores, &file, cut as u64..file.size).await.unwrap();
            if let Some((first, rest)) = first.zip(rest).filter(|(first, rest)| first.bytes.end == rest.bytes.start) {
                example.assert_units(&pass.merge(first.summary, rest.summary).unwrap());
                merged_ranges += 1;
            }
        }
    }
    assert!(merged_ranges > 200, "{merged_ranges}");
}
