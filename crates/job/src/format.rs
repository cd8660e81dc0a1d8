//! File formats that a table may have: their words in job files, and the endings by which files say them.

use serde::{Deserialize, Serialize};

/// File formats that a table may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Apache Parquet.
    Parquet,
    /// Delimited text.
    Csv,
    /// JSON: a record a line, or a list of records.
    Json,
    /// Arrow IPC, as a file or a stream; Feather.
    Arrow,
    /// Avro container files.
    Avro,
    /// `label index:value …`, as LIBSVM has it.
    Libsvm,
    /// A folder with a log that says which of its Parquet files count.
    Delta,
}

/// What is known of a format by its name.
struct Facts {
    format: Format,
    /// The word in job files and documents.
    name: &'static str,
    /// For people.
    title: &'static str,
    /// Without a point, in lower case; other words for the format.
    endings: &'static [&'static str],
    /// Whether files may be packed as a whole.
    packs: bool,
}

const FORMATS: &[Facts] = &[
    Facts { format: Format::Parquet, name: "parquet", title: "Parquet", endings: &["parquet", "pq"], packs: false },
    Facts { format: Format::Csv, name: "csv", title: "delimited text", endings: &["csv", "tsv", "txt", "tab"], packs: true },
    Facts { format: Format::Json, name: "json", title: "JSON", endings: &["json", "jsonl", "ndjson"], packs: true },
    Facts {
        format: Format::Arrow,
        name: "arrow",
        title: "Arrow IPC",
        endings: &["arrow", "arrows", "ipc", "feather"],
        packs: false,
    },
    Facts { format: Format::Avro, name: "avro", title: "Avro", endings: &["avro"], packs: false },
    Facts { format: Format::Libsvm, name: "libsvm", title: "LIBSVM", endings: &["libsvm", "svmlight", "svm"], packs: true },
    Facts { format: Format::Delta, name: "delta", title: "Delta", endings: &[], packs: false },
];

/// Endings of packed files.
const PACKED: &[&str] = &[".gz", ".zst", ".bz2", ".xz"];

impl Format {
    /// All of them, the usual ones first.
    pub fn all() -> impl Iterator<Item = Format> {
        FORMATS.iter().map(|facts| facts.format)
    }

    fn facts(self) -> &'static Facts {
        FORMATS.iter().find(|facts| facts.format == self).expect("each format has its line")
    }

    /// The word in job files and documents.
    pub fn name(self) -> &'static str {
        self.facts().name
    }

    /// The name for people.
    pub fn title(self) -> &'static str {
        self.facts().title
    }

    /// What a word means: a name, or the ending of such files.
    pub fn named(word: &str) -> Option<Format> {
        let is = |facts: &&Facts| facts.name == word || facts.endings.contains(&word);
        FORMATS.iter().find(is).map(|facts| facts.format)
    }

    /// The format of a file by its ending, also if it is packed.
    pub fn of_file(name: &str) -> Option<Format> {
        let name = name.to_ascii_lowercase();
        let unpacked = PACKED.iter().find_map(|packed| name.strip_suffix(packed));
        let (_, ending) = unpacked.unwrap_or(&name).rsplit_once('.')?;
        let found = FORMATS.iter().find(|facts| facts.endings.contains(&ending))?;
        (unpacked.is_none() || found.packs).then_some(found.format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_endings_are_those_of_one_format() {
        for format in Format::all() {
            assert_eq!(Format::named(format.name()), Some(format));
            assert_eq!(serde_json::to_value(format).ok(), Some(format.name().into()));
            for ending in format.facts().endings {
                assert_eq!(
                    (Format::named(ending), Format::of_file(&format!("a.{ending}"))),
                    (Some(format), Some(format)),
                    "{ending}"
                );
            }
        }
    }

    #[test]
    fn packed_files_end_twice() {
        let of = Format::of_file;
        assert_eq!(
            [of("a/b.JSON.gz"), of("x.csv.zst"), of("x.parquet.gz"), of("x.gz"), of("x")],
            [Some(Format::Json), Some(Format::Csv), None, None, None]
        );
    }
}
