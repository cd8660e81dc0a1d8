//! Table file formats, with their names in job files and their file extensions.

use serde::{Deserialize, Serialize};

/// The file format of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Apache Parquet.
    Parquet,
    /// Delimited text.
    Csv,
    /// JSON: either one record per line or an array of records.
    Json,
    /// Arrow IPC, as a file or a stream; Feather.
    Arrow,
    /// Avro container files.
    Avro,
    /// The LIBSVM text format: `label index:value …`.
    Libsvm,
    /// Delta Lake: a directory of Parquet files with a transaction log.
    Delta,
}

/// The static properties of a format.
struct Facts {
    format: Format,
    /// Name in job files and stored documents.
    name: &'static str,
    /// Display name.
    title: &'static str,
    /// File extensions in lower case, without the dot. They are also accepted as format names.
    endings: &'static [&'static str],
    /// Whether an entire file may be compressed.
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

/// File extensions of compressed files.
const PACKED: &[&str] = &[".gz", ".zst", ".bz2", ".xz"];

impl Format {
    /// Returns all formats, the most common first.
    pub fn all() -> impl Iterator<Item = Format> {
        FORMATS.iter().map(|facts| facts.format)
    }

    fn facts(self) -> &'static Facts {
        FORMATS.iter().find(|facts| facts.format == self).expect("every format has an entry in FORMATS")
    }

    /// Returns the name used in job files and stored documents.
    pub fn name(self) -> &'static str {
        self.facts().name
    }

    /// Returns the display name.
    pub fn title(self) -> &'static str {
        self.facts().title
    }

    /// Looks up a format by name or file extension.
    pub fn named(word: &str) -> Option<Format> {
        let is = |facts: &&Facts| facts.name == word || facts.endings.contains(&word);
        FORMATS.iter().find(is).map(|facts| facts.format)
    }

    /// Infers the format from a file name's extension, which a compression extension may follow.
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
