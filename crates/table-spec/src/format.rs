//! Table file formats, with their names in job files and their file extensions.

use serde::{Deserialize, Serialize};

/// The file format of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableFormat {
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
    /// Files of any kind, such as images, with one row per file.
    Files,
    /// Apache ORC.
    Orc,
    /// One sheet of an Excel workbook.
    Excel,
    /// Plain text, with one row per line.
    Text,
    /// Apache Iceberg: Parquet files that are listed in the manifests of a snapshot.
    Iceberg,
    /// WebDataset shards: tar archives in which the adjacent files with one key form a row.
    Webdataset,
}

/// The static properties of a format.
struct FormatInfo {
    format: TableFormat,
    /// Name in job files and stored documents.
    name: &'static str,
    /// Display name.
    title: &'static str,
    /// File extensions in lower case, without the dot. They are also accepted as format names.
    extensions: &'static [&'static str],
    /// Whether an entire file may be compressed.
    compressible: bool,
}

const FORMATS: &[FormatInfo] = &[
    FormatInfo {
        format: TableFormat::Parquet,
        name: "parquet",
        title: "Parquet",
        extensions: &["parquet", "pq"],
        compressible: false,
    },
    FormatInfo {
        format: TableFormat::Csv,
        name: "csv",
        title: "delimited text",
        extensions: &["csv", "tsv", "txt", "tab"],
        compressible: true,
    },
    FormatInfo {
        format: TableFormat::Json,
        name: "json",
        title: "JSON",
        extensions: &["json", "jsonl", "ndjson"],
        compressible: true,
    },
    FormatInfo {
        format: TableFormat::Arrow,
        name: "arrow",
        title: "Arrow IPC",
        extensions: &["arrow", "arrows", "ipc", "feather"],
        compressible: false,
    },
    FormatInfo { format: TableFormat::Avro, name: "avro", title: "Avro", extensions: &["avro"], compressible: false },
    FormatInfo { format: TableFormat::Orc, name: "orc", title: "ORC", extensions: &["orc"], compressible: false },
    FormatInfo {
        format: TableFormat::Excel,
        name: "excel",
        title: "Excel",
        extensions: &["xlsx", "xlsm", "xlsb", "xls"],
        compressible: false,
    },
    FormatInfo {
        format: TableFormat::Libsvm,
        name: "libsvm",
        title: "LIBSVM",
        extensions: &["libsvm", "svmlight", "svm"],
        compressible: true,
    },
    FormatInfo { format: TableFormat::Text, name: "text", title: "lines of text", extensions: &[], compressible: true },
    FormatInfo { format: TableFormat::Delta, name: "delta", title: "Delta", extensions: &[], compressible: false },
    FormatInfo { format: TableFormat::Iceberg, name: "iceberg", title: "Iceberg", extensions: &[], compressible: false },
    FormatInfo { format: TableFormat::Files, name: "files", title: "binary files", extensions: &[], compressible: false },
    FormatInfo { format: TableFormat::Webdataset, name: "webdataset", title: "WebDataset", extensions: &[], compressible: false },
];

/// File extensions of compressed files.
const COMPRESSION_EXTENSIONS: &[&str] = &[".gz", ".zst", ".bz2", ".xz"];

impl TableFormat {
    /// Returns all formats, the most common first.
    pub fn all() -> impl Iterator<Item = TableFormat> {
        FORMATS.iter().map(|info| info.format)
    }

    fn info(self) -> &'static FormatInfo {
        FORMATS.iter().find(|info| info.format == self).expect("every format has an entry in FORMATS")
    }

    /// Returns the name used in job files and stored documents.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// Returns the display name.
    pub fn title(self) -> &'static str {
        self.info().title
    }

    /// Returns whether a table of this format is a series of snapshots.
    pub fn has_versions(self) -> bool {
        matches!(self, Self::Delta | Self::Iceberg)
    }

    /// Looks up a format by name or file extension.
    pub fn from_name(name: &str) -> Option<TableFormat> {
        let matches_name = |info: &&FormatInfo| info.name == name || info.extensions.contains(&name);
        FORMATS.iter().find(matches_name).map(|info| info.format)
    }

    /// Infers the format from a file name's extension, which a compression extension may follow.
    pub fn from_file_name(name: &str) -> Option<TableFormat> {
        let name = name.to_ascii_lowercase();
        let uncompressed = COMPRESSION_EXTENSIONS.iter().find_map(|suffix| name.strip_suffix(suffix));
        let (_, extension) = uncompressed.unwrap_or(&name).rsplit_once('.')?;
        let format_info = FORMATS.iter().find(|info| info.extensions.contains(&extension))?;
        (uncompressed.is_none() || format_info.compressible).then_some(format_info.format)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_extensions_identify_one_format() {
        for format in TableFormat::all() {
            assert_eq!(TableFormat::from_name(format.name()), Some(format));
            assert_eq!(serde_json::to_value(format).ok(), Some(format.name().into()));
            for extension in format.info().extensions {
                assert_eq!(
                    (TableFormat::from_name(extension), TableFormat::from_file_name(&format!("a.{extension}"))),
                    (Some(format), Some(format)),
                    "{extension}"
                );
            }
        }
    }

    #[test]
    fn format_is_inferred_through_compression_extension() {
        let infer = TableFormat::from_file_name;
        assert_eq!(
            [infer("a/b.JSON.gz"), infer("x.csv.zst"), infer("x.parquet.gz"), infer("x.gz"), infer("x")],
            [Some(TableFormat::Json), Some(TableFormat::Csv), None, None, None]
        );
    }
}
