//! File discovery: expands a table's path (a file, a directory or a glob) to a list of files, and detects their format.

mod unsupported;

use std::collections::BTreeSet;

use sheaf_job::reading::Rules;
use sheaf_job::{Format, JobError, Table};

use super::listing::ListedObjects;
use crate::error::DataError;
use crate::stores::{self, FolderListing, Stores};
use unsupported::find_unsupported;

/// The files of a table.
pub struct Listed {
    /// The format of the files.
    pub format: Format,
    /// The canonical location of the file, or of the directory that contains the files.
    pub root: String,
    /// The canonical location of each file and its path relative to the root, in byte order of that path.
    pub files: Vec<(String, String)>,
    /// The metadata that an object store listed with the files.
    pub objects: ListedObjects,
    /// A warning about other files in the directory that are ignored, or about a glob that bypasses a table's log.
    pub left_out: Option<String>,
}

/// Checks that a table's path is allowed, without opening the table.
///
/// # Errors
/// The path is outside the allowed locations.
pub async fn is_allowed(stores: &Stores, table: &Table) -> Result<(), DataError> {
    resolve(stores, table, &format!("tables.{}", table.name)).await.map(drop)
}

/// Splits a table's path into its base and its glob pattern, and also returns the canonical location of the base.
async fn resolve<'t>(stores: &Stores, table: &'t Table, at: &str) -> Result<(&'t str, Option<&'t str>, String), DataError> {
    if table.path.split('/').any(|segment| segment == "..") {
        return Err(refused(DataError::denied(&table.path, "`..` is not allowed"), at));
    }
    let (base, pattern) = split_at_glob(stores, &table.path).await;
    let (_, root) = stores.resolve(base).map_err(|e| refused(e, at))?;
    Ok((base, pattern, stores::locate(base, &root)))
}

/// Converts a denied location to a job error at `job_path`. Other errors are unchanged.
fn refused(error: DataError, at: &str) -> DataError {
    match error {
        DataError::Denied { location, reason, remedy } => {
            let error = JobError::at(at, format!("{location}: {reason}"));
            DataError::Job(match remedy {
                Some(remedy) => error.hint(remedy),
                None => error,
            })
        }
        other => other,
    }
}

/// Lists the files of a table whose path is a file, a directory or a glob.
pub async fn find(stores: &Stores, table: &Table, at: &str) -> Result<Listed, DataError> {
    let refused = |e: DataError| refused(e, at);
    let (base, pattern, root) = resolve(stores, table, at).await?;
    let matcher = match pattern {
        None => None,
        Some(p) => Some(glob::Pattern::new(p).map_err(|e| JobError::at(at, format!("invalid glob pattern `{p}`: {e}")))?),
    };
    let FolderListing { files: listed, leaving, objects } = match stores.list_with_leaving(&root).await {
        // A single object may be readable even if listing is forbidden, or unsupported as on a web server.
        Err(_) if stores::is_remote(&root) && matcher.is_none() && stores.size(&root).await.is_ok_and(|size| size.is_some()) => {
            FolderListing::default()
        }
        listed => listed.map_err(refused)?,
    };
    // The path is a single file.
    if listed.is_empty() && matcher.is_none() && stores.size(&root).await.map_err(refused)?.is_some() {
        let name = given_name(base, &root);
        let format = format_of(&[&name], table, at)?;
        return Ok(Listed { format, files: vec![(root.clone(), name)], root, objects, left_out: None });
    }
    let lake = lake(stores, &listed, &root).await;
    if matcher.is_none()
        && let Some(lake) = lake
    {
        let Lake::Delta = lake else {
            let error = JobError::at(at, format!("{} is an Apache {lake:?} table, which is not supported yet", table.path));
            return Err(error
                .hint("only its metadata records which files are current; export the table as plain Parquet files and use their directory")
                .into());
        };
        return Ok(Listed { format: Format::Delta, root, files: Vec::new(), objects, left_out: None });
    }
    if table.format == Some(Format::Delta) {
        return Err(JobError::at(at, format!("{} is not a Delta table: it has no `_delta_log` directory", table.path)).into());
    }
    let below = |location: &str| Some(location.strip_prefix(root.as_str())?.trim_start_matches('/').to_owned());
    let asked = |path: &str| wanted(path, matcher.as_ref(), table.format, table.rules);
    // A symlink to a location that is not allowed is an error only if the table could include it.
    let matters = |(link, is_folder): &&(String, bool)| {
        below(link).is_some_and(|path| if *is_folder { may_hold(&path, pattern) } else { asked(&path) })
    };
    if let Some((link, _)) = leaving.iter().find(matters) {
        return Err(refused(DataError::not_allowed(link, "a symlink leads out of the allowed folders", stores.remedy())));
    }
    let (files, mut others): (Vec<_>, Vec<_>) =
        listed.into_iter().filter_map(|l| below(&l).map(|p| (l, p))).partition(|(_, path)| asked(path));
    // If a directory has Parquet or CSV files, ignore files of other formats, which are often metadata such as
    // `schema.json`.
    let is_usual = |path: &str| matches!(ending(path, table.rules), Some(Format::Parquet | Format::Csv));
    let any_usual = matcher.is_none() && table.format.is_none() && files.iter().any(|(_, path)| is_usual(path));
    let (mut files, beside): (Vec<_>, Vec<_>) = files.into_iter().partition(|(_, path)| !any_usual || is_usual(path));
    others.extend(beside);
    files.sort_by(|a, b| a.1.as_bytes().cmp(b.1.as_bytes()));
    if files.is_empty() {
        let visible = others.iter().map(|(_, path)| path.as_str()).filter(|path| !is_hidden(path, table.rules));
        if let Some(error) = find_unsupported(visible, at).filter(|_| matcher.is_none()) {
            return Err(error.into());
        }
        let hint = "the path of a table must be a .parquet, .csv, .json, .arrow or .avro file, a directory of such files, or a glob";
        return Err(JobError::at(at, format!("no data files found at {}", table.path)).hint(hint).into());
    }
    let names: Vec<_> = files.iter().map(|(_, path)| path.as_str()).collect();
    let format = format_of(&names, table, at)?;
    let others: Vec<&str> = others.iter().map(|(_, path)| path.as_str()).filter(|path| !is_hidden(path, table.rules)).collect();
    let left_out = (matcher.is_none() && !others.is_empty()).then(|| left_out(&others)).or_else(|| lake.map(past_log));
    Ok(Listed { format, root, files, objects, left_out })
}

/// Table formats whose directories also hold files that are no longer part of the table.
#[derive(Debug, Clone, Copy)]
enum Lake {
    Delta,
    Iceberg,
    Hudi,
}

/// Detects the table format of a directory from its metadata files.
async fn lake(stores: &Stores, files: &[String], root: &str) -> Option<Lake> {
    let below = |file: &String| file.strip_prefix(root).map(|path| path.trim_start_matches('/').to_owned());
    let has = |fits: fn(&str) -> bool| files.iter().filter_map(below).any(|path| fits(&path));
    // Some stores do not list names that begin with a dot, so Hudi's file is requested directly.
    let hudi = format!("{}/.hoodie/hoodie.properties", root.trim_end_matches('/'));
    if has(|path| path.starts_with("_delta_log/")) {
        Some(Lake::Delta)
    } else if has(|path| path.starts_with("metadata/") && path.ends_with(".metadata.json")) {
        Some(Lake::Iceberg)
    } else if stores.size(&hudi).await.is_ok_and(|size| size.is_some()) {
        Some(Lake::Hudi)
    } else {
        None
    }
}

/// Returns the warning for a glob that reads the files of a lakehouse table directly.
fn past_log(lake: Lake) -> String {
    let remedy = match lake {
        Lake::Delta => "use the table's directory as the path instead",
        Lake::Iceberg | Lake::Hudi => "export the table as plain Parquet files",
    };
    format!("the glob reads the files of this {lake:?} table without its log, so deleted and overwritten rows are included; {remedy}")
}

/// Returns whether a path has a hidden segment, which begins with `.` or `_`. As in Spark, a directory `_name=value` is
/// a partition and is not hidden.
fn is_hidden(path: &str, rules: Rules) -> bool {
    path.rsplit('/').enumerate().any(|(above, name)| {
        let is_partition = above > 0 && name.contains('=') && rules.finds_out();
        name.starts_with('.') || (name.starts_with('_') && !is_partition)
    })
}

/// The maximum number of files that a warning lists.
const NAMED: usize = 5;

fn left_out(others: &[&str]) -> String {
    let named = others[..others.len().min(NAMED)].join(", ");
    let more = others.len().saturating_sub(NAMED);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!(
        "ignored files whose extension does not match the table's format: {named}{more}; set the table's `format` or use a glob to include them"
    )
}

/// Returns whether the file at this path, relative to the root, belongs to the table.
fn wanted(path: &str, matcher: Option<&glob::Pattern>, format: Option<Format>, rules: Rules) -> bool {
    let options = glob::MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };
    let asked = match (matcher, ending(path, rules)) {
        (Some(matcher), _) => matcher.matches_with(path, options),
        (None, Some(_)) if rules.finds_out() && is_about(path) => false,
        (None, Some(own)) => format.is_none_or(|format| format == own),
        // Hive and other tools write part files without an extension.
        (None, None) => format.is_some() && rules.finds_out() && !file_name(path).contains('.'),
    };
    asked && !is_hidden(path, rules)
}

/// Returns whether a file is documentation, such as `README.txt` or `LICENSE.txt`.
fn is_about(path: &str) -> bool {
    let name = file_name(path).to_ascii_lowercase();
    ["readme", "license", "licence", "copying", "notice", "changelog"]
        .iter()
        .any(|word| name.starts_with(word) && name.ends_with(".txt"))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether files under this directory can match the pattern. Without a pattern, they always can.
fn may_hold(folder: &str, pattern: Option<&str>) -> bool {
    let mut folders = folder.split('/');
    for wild in pattern.unwrap_or("**").split('/') {
        match (wild, folders.next()) {
            ("**", _) | (_, None) => return true,
            (wild, Some(name)) if glob::Pattern::new(wild).is_ok_and(|p| !p.matches(name)) => return false,
            _ => {}
        }
    }
    false
}

/// Returns the file name of a single-file table as the job gives it, so that a symlink keeps its own name.
fn given_name(base: &str, root: &str) -> String {
    let last = |path: &str| path.trim_end_matches('/').rsplit('/').next().unwrap_or(path).to_owned();
    match base.strip_prefix("file://") {
        None => last(base),
        Some(rest) => object_store::path::Path::from_url_path(rest)
            .ok()
            .and_then(|path| path.filename().map(str::to_owned))
            .unwrap_or_else(|| last(root)),
    }
}

/// Splits a path before the first segment that has a wildcard and is not the literal name of an existing file or
/// directory.
async fn split_at_glob<'a>(stores: &Stores, path: &'a str) -> (&'a str, Option<&'a str>) {
    let mut from = 0;
    loop {
        let (base, pattern) = split_glob(path, from);
        let Some(pattern) = pattern else { return (base, None) };
        let start = path.len() - pattern.len();
        let end = start + pattern.find('/').unwrap_or(pattern.len());
        if !exists(stores, &path[..end]).await {
            return (base, Some(pattern));
        }
        from = end;
    }
}

/// Returns whether a file or a non-empty directory exists. An error counts as absent, so the path is then treated as a
/// glob.
async fn exists(stores: &Stores, location: &str) -> bool {
    let is_file = stores.size(location).await.is_ok_and(|size| size.is_some());
    is_file || stores.list_with_leaving(location).await.is_ok_and(|found| !found.files.is_empty() || !found.leaving.is_empty())
}

/// Splits a path before the first segment that has a wildcard at or after byte `from`.
fn split_glob(path: &str, from: usize) -> (&str, Option<&str>) {
    match path[from..].find(['*', '?', '[']) {
        None => (path, None),
        Some(wild) => match path[..from + wild].rfind('/') {
            Some(slash) => (&path[..slash.max(1)], Some(&path[slash + 1..])),
            None => ("", Some(path)),
        },
    }
}

/// Returns the format that a file's extension indicates. The parsing rules of version 0.1 recognize fewer extensions.
fn ending(path: &str, rules: Rules) -> Option<Format> {
    let name = file_name(path);
    let known =
        ["parquet", "pq", "csv", "tsv", "txt"].iter().any(|ending| name.to_ascii_lowercase().ends_with(&format!(".{ending}")));
    Format::of_file(name).filter(|_| rules.finds_out() || known)
}

fn format_of(names: &[&str], table: &Table, at: &str) -> Result<Format, JobError> {
    if let Some(format) = table.format {
        return Ok(format);
    }
    if let Some(error) = find_unsupported(names.iter().copied(), at) {
        return Err(error);
    }
    let found: BTreeSet<_> = names.iter().map(|name| ending(name, table.rules)).collect();
    let message = match found.into_iter().collect::<Vec<_>>()[..] {
        [Some(format)] => return Ok(format),
        [None] => "cannot infer the format from the file extension",
        _ => "the path matches files of several formats",
    };
    let words: Vec<String> = Format::all().map(|format| format!("`{}`", format.name())).collect();
    Err(JobError::at(at, message).hint(format!("set `format:` to one of {}", words.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_split_at_the_last_plain_folder() {
        assert_eq!(split_glob("/data/a/", 0), ("/data/a/", None));
        assert_eq!(split_glob("/data/2026-*/x.parquet", 0), ("/data", Some("2026-*/x.parquet")));
        assert_eq!(split_glob("/*.csv", 0), ("/", Some("*.csv")));
        assert_eq!(split_glob("/[a]/*.csv", 4), ("/[a]", Some("*.csv")));
        assert_eq!(split_glob("s3://b/p/**/x?.csv", 0), ("s3://b/p", Some("**/x?.csv")));
    }

    #[test]
    fn folders_that_a_glob_cannot_reach_do_not_matter() {
        let cases =
            [("a", None, true), ("a", Some("*.csv"), false), ("a", Some("*/*.csv"), true), ("a/b", Some("*/*.csv"), false)];
        for (folder, pattern, expected) in cases {
            assert_eq!(may_hold(folder, pattern), expected, "{folder} {pattern:?}");
        }
        assert!(may_hold("a/b/c", Some("a/**/*.csv")) && !may_hold("b/c", Some("a/**/*.csv")));
    }
}
