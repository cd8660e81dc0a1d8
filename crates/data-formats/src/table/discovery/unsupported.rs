//! File formats that Sheaf recognizes by their extension but cannot read, each with a hint on how to convert it.

use sheaf_errors::JobError;

/// The extensions of a format, a description of such a file, and the fix.
const UNSUPPORTED: [(&[&str], &str, &str); 6] = [
    (&["ods"], "an OpenDocument spreadsheet, which is not supported", "save the sheet as CSV"),
    (&["zip"], "an archive whose name has no text format", "extract the files first, or name it like `train.csv.zip`"),
    (&["7z"], "an archive, which is not supported", "extract the files first"),
    (&["sqlite", "sqlite3", "duckdb"], "a database file, which is not supported", "export the table as Parquet or CSV"),
    (&["pkl", "pickle"], "a Python pickle, which is not supported", "save the data frame with `to_parquet`"),
    (&["sas7bdat", "sav", "dta", "rds"], "a SAS, SPSS, Stata or R file, which is not supported", "export it as Parquet or CSV"),
];

/// Returns whether a path has the extension of a tar archive, which may be compressed.
pub(super) fn is_tar_archive(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    [".tar", ".tgz", ".tar.gz", ".tar.zst"].iter().any(|suffix| path.ends_with(suffix))
}

/// Returns an error for the first of the paths whose extension is that of an unsupported format.
pub(super) fn find_unsupported<'a>(mut paths: impl Iterator<Item = &'a str>, job_path: &str) -> Option<JobError> {
    paths.find_map(|path| {
        // Most archives are not shards, so that format is never inferred.
        if is_tar_archive(path) {
            let fix = "if it is a WebDataset shard, set `format: webdataset` for the table; otherwise extract the files first";
            return Some(JobError::at(job_path, format!("{path} is a tar archive")).hint(fix));
        }
        let extension = path.rsplit_once('.')?.1.to_ascii_lowercase();
        let (_, description, fix) = UNSUPPORTED.iter().find(|(extensions, _, _)| extensions.contains(&extension.as_str()))?;
        Some(JobError::at(job_path, format!("{path} is {description}")).hint(*fix))
    })
}
