//! File discovery: expands a table's path (a file, a directory or a glob) to a list of files, and detects their format.

mod magic_bytes;
mod unsupported;

use std::collections::BTreeSet;

use futures::future::OptionFuture;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::stores::{self, StoreRegistry, TableFileListing};
use sheaf_errors::JobError;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::listing::ListedObjects;
use super::spark_listing;
use crate::lake::iceberg;
use crate::lake::table_logs::{self, LoggedTable, TableLogKind};
use crate::text::zip_archive::{find_data_file, is_documentation};
use magic_bytes::detect_by_content;
use unsupported::{find_unsupported, is_tar_archive};

/// The files of a table.
pub struct TableFiles {
    /// The format of the files.
    pub format: TableFormat,
    /// The canonical location of the file, or of the directory that contains the files.
    pub root: String,
    /// The glob pattern that selects the files, relative to the root.
    pub pattern: Option<String>,
    /// The canonical location of each file and its path relative to the root, in byte order of that path.
    pub files: Vec<(String, String)>,
    /// The metadata that an object store listed with the files.
    pub objects: ListedObjects,
    /// A warning about other files in the directory that are ignored, or about a glob that bypasses a table's log.
    pub warning: Option<String>,
}

/// Checks that a table's path is allowed, without opening the table.
///
/// # Errors
/// The path is outside the allowed locations.
pub async fn check_path_allowed(stores: &StoreRegistry, table: &TableSpec) -> Result<(), DataError> {
    if let Some(name) = &table.connection {
        return stores.connection(name).map(drop);
    }
    resolve_table_path(stores, table, &format!("tables.{}", table.name)).await.map(drop)
}

/// Splits a table's path into its base and its glob pattern, and also returns the canonical location of the base.
async fn resolve_table_path<'t>(
    stores: &StoreRegistry,
    table: &'t TableSpec,
    job_path: &str,
) -> Result<(&'t str, Option<&'t str>, String), DataError> {
    if table.path.split('/').any(|segment| segment == "..") {
        return Err(denied_to_job_error(DataError::denied(&table.path, "`..` is not allowed"), job_path));
    }
    let (base, pattern) =
        if table.spark.is_some() { (table.path.as_str(), None) } else { split_at_glob(stores, &table.path).await };
    let (_, root) = stores.resolve(base).map_err(|e| denied_to_job_error(e, job_path))?;
    Ok((base, pattern, stores::canonical_location(base, &root)))
}

/// Converts a denied location to a job error at `job_path`. Other errors are unchanged.
fn denied_to_job_error(error: DataError, job_path: &str) -> DataError {
    match error {
        DataError::Denied { location, reason, remedy } => {
            let error = JobError::at(job_path, format!("{location}: {reason}"));
            DataError::Job(match remedy {
                Some(remedy) => error.hint(remedy),
                None => error,
            })
        }
        other => other,
    }
}

/// Returns whether a table is read through an Iceberg catalog.
pub(super) fn is_in_catalog(stores: &StoreRegistry, table: &TableSpec) -> Result<bool, DataError> {
    match &table.connection {
        Some(name) if table.path.is_empty() => Ok(stores.connection(name)?.is_catalog()),
        _ => Ok(false),
    }
}

fn has_spark_patterns(table: &TableSpec) -> bool {
    table.spark.as_ref().is_some_and(|source| !source.patterns.is_empty())
}

/// The result of looking at a table's path.
pub(super) enum LocatedTable<'t> {
    /// A Delta or Iceberg table, whose metadata lists its files.
    Versioned(TableFiles),
    /// Any other table, with the result of [`resolve_table_path`] and everything below its root.
    Listed { base: &'t str, pattern: Option<&'t str>, root: String, listing: TableFileListing },
}

/// Determines whether a table has versions, with at most one listing.
pub(super) async fn locate_table<'t>(
    stores: &StoreRegistry,
    table: &'t TableSpec,
    job_path: &str,
) -> Result<LocatedTable<'t>, DataError> {
    let with_log = |format, root, objects| {
        LocatedTable::Versioned(TableFiles { format, root, files: Vec::new(), pattern: None, objects, warning: None })
    };
    if is_in_catalog(stores, table)? {
        return Ok(with_log(TableFormat::Iceberg, String::new(), ListedObjects::new()));
    }
    let (base, pattern, root) = resolve_table_path(stores, table, job_path).await?;
    if table.format == Some(TableFormat::Iceberg) || (table.format.is_none() && iceberg::is_metadata_file(stores, &root).await?) {
        return Ok(with_log(TableFormat::Iceberg, root, ListedObjects::new()));
    }
    // Without a glob, the directory of a table must be read through its log.
    let uses_log = pattern.is_none() && !has_spark_patterns(table) && table.format != Some(TableFormat::Files);
    // The directory of a table with a long history has many files that its latest version does not need.
    if uses_log && table_logs::is_delta_table(stores, &root).await {
        return Ok(with_log(TableFormat::Delta, root, ListedObjects::new()));
    }

    // The search for an enclosing table is only started here, so that its requests overlap. It meets any error again.
    let is_cached = stores::is_remote(&root) && stores.has_read_cache() && stores.check_writable(&root).is_ok();
    let search = is_cached.then(|| Box::pin(find_enclosing_table(stores, &root, table.format.unwrap_or(TableFormat::Parquet))));
    let listing = match futures::join!(stores.list_table_files(&root), OptionFuture::from(search)).0 {
        // A single object may be readable even if listing is forbidden, or unsupported as on a web server.
        Err(_) if stores::is_remote(&root) && pattern.is_none() && stores.size(&root).await.is_ok_and(|size| size.is_some()) => {
            TableFileListing::default()
        }
        listing => listing.map_err(|error| denied_to_job_error(error, job_path))?,
    };
    match table_logs::find_table_at(&root, &listing).filter(|_| uses_log) {
        Some(LoggedTable { kind: TableLogKind::Delta, .. }) => Ok(with_log(TableFormat::Delta, root, listing.objects)),
        Some(LoggedTable { kind: TableLogKind::Iceberg, .. }) => Ok(with_log(TableFormat::Iceberg, root, listing.objects)),
        Some(logged) => Err(unreadable_log_error(&logged, table, job_path)),
        None => Ok(LocatedTable::Listed { base, pattern, root, listing }),
    }
}

/// Lists the files of a table whose path is a file, a directory or a glob.
pub async fn find_table_files(stores: &StoreRegistry, table: &TableSpec, job_path: &str) -> Result<TableFiles, DataError> {
    let to_job_error = |e: DataError| denied_to_job_error(e, job_path);
    let (base, pattern, root, listing) = match Box::pin(locate_table(stores, table, job_path)).await? {
        LocatedTable::Versioned(found) => return Ok(found),
        LocatedTable::Listed { base, pattern, root, listing } => (base, pattern, root, listing),
    };
    let matcher = match pattern {
        None => None,
        Some(p) => Some(glob::Pattern::new(p).map_err(|e| JobError::at(job_path, format!("invalid glob pattern `{p}`: {e}")))?),
    };
    let TableFileListing { files: listed_files, hidden_directories, escaping_links, objects } = listing;
    let can_detect = table.format.is_none() && table.rules.detects_options();
    // The path is a single file.
    if listed_files.is_empty() && matcher.is_none() && stores.size_once(&root).await.map_err(to_job_error)?.is_some() {
        let name = single_file_name(base, &root);
        let format = if can_detect && !name.contains('.') {
            detect_by_content(stores, &[&root]).await?
        } else if can_detect && is_archive(&name) && format_from_extension(&name, table.rules).is_none() {
            Some(Box::pin(detect_in_archive(stores, &root, table.rules, job_path)).await?)
        } else {
            None
        };
        let format = format.map_or_else(|| detect_format(&[&name], table, job_path), Ok)?;
        let logged_table = find_enclosing_table(stores, &root, format).await?;
        let warning = logged_table.as_ref().map(bypassed_log_warning);
        return Ok(TableFiles { format, files: vec![(root.clone(), name)], root, pattern: None, objects, warning });
    }
    let mut listed_tables = table_logs::find_listed_tables(listed_files.iter().chain(&hidden_directories));
    listed_tables.retain(|logged| logged.location.len() >= root.trim_end_matches('/').len());
    if table.format == Some(TableFormat::Delta) {
        return Err(
            JobError::at(job_path, format!("{} is not a Delta table: it has no `_delta_log` directory", table.path)).into()
        );
    }
    let relative_path = |location: &str| Some(location.strip_prefix(root.as_str())?.trim_start_matches('/').to_owned());
    // Hive and other tools write files without an extension. Their content decides if no other file has a known format.
    let has_known_format = |path: String| {
        is_table_file(&path, matcher.as_ref(), None, table.rules)
            && format_from_extension(&path, table.rules).is_some()
            && !is_archive(&path)
    };
    let mut format = table.format;
    if can_detect && !listed_files.iter().filter_map(|file| relative_path(file)).any(has_known_format) {
        let is_candidate = |path: String| {
            !file_name(&path).contains('.') && is_table_file(&path, matcher.as_ref(), Some(TableFormat::Orc), table.rules)
        };
        let candidates: Vec<&String> = listed_files.iter().filter(|file| relative_path(file).is_some_and(is_candidate)).collect();
        format = detect_by_content(stores, &candidates).await?;
    }
    let table = &TableSpec { format, ..table.clone() };
    let mut spark_paths: Option<BTreeSet<String>> = None;
    if let Some(source) = &table.spark {
        let links = escaping_links.iter().map(|(link, _)| link);
        let paths: Vec<String> = listed_files.iter().chain(links).filter_map(|file| relative_path(file)).collect();
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        let (selected, _) = spark_listing::select_paths(&paths, source)?;
        spark_paths = Some(selected.into_iter().map(|index| paths[index].to_owned()).collect());
    }
    let is_selected = |path: &str| match &spark_paths {
        Some(paths) => paths.contains(path),
        None => is_table_file(path, matcher.as_ref(), table.format, table.rules),
    };
    let pattern_of_links = match table.spark.as_ref().map(|source| source.patterns.as_slice()) {
        Some([only]) if !only.contains(['{', '^']) => Some(format!("{only}/**")),
        _ => pattern.map(str::to_owned),
    };
    let has_glob = matcher.is_some() || has_spark_patterns(table);
    // A symlink to a location that is not allowed is an error only if the table could include it.
    let is_relevant = |(link, is_directory): &&(String, bool)| {
        relative_path(link).is_some_and(|path| {
            if *is_directory { may_contain_matches(&path, pattern_of_links.as_deref()) } else { is_selected(&path) }
        })
    };
    if let Some((link, _)) = escaping_links.iter().find(is_relevant) {
        return Err(to_job_error(DataError::not_allowed(link, "a symlink leads out of the allowed folders", stores.remedy())));
    }
    let commit_warning = find_unfinished_commit(&listed_files);
    // Select the table's files, each as (location, path relative to the root).
    let (files, mut excluded_files): (Vec<_>, Vec<_>) =
        listed_files.into_iter().filter_map(|l| relative_path(&l).map(|p| (l, p))).partition(|(_, path)| is_selected(path));
    // In a directory with several formats, the less likely ones are often metadata, such as `schema.json` or `notes.xlsx`.
    let rank = |path: &str| match format_from_extension(path, table.rules) {
        // An archive often lies beside the file that was extracted from it.
        _ if matcher.is_none() && table.spark.is_none() && table.format != Some(TableFormat::Files) && is_archive(path) => 4,
        _ if matcher.is_some() || table.format.is_some() => 0,
        Some(TableFormat::Parquet | TableFormat::Csv) => 0,
        Some(TableFormat::Orc) => 2,
        Some(TableFormat::Excel) => 3,
        _ => 1,
    };
    let best_rank = files.iter().map(|(_, path)| rank(path)).min();
    let (mut files, ignored): (Vec<_>, Vec<_>) = files.into_iter().partition(|(_, path)| Some(rank(path)) == best_rank);
    excluded_files.extend(ignored);
    files.sort_by(|a, b| a.1.as_bytes().cmp(b.1.as_bytes()));
    if files.is_empty() && table.spark.is_none() {
        let visible = excluded_files.iter().map(|(_, path)| path.as_str()).filter(|path| !is_hidden(path, table.rules));
        let without_extension = visible.clone().find(|path| !path.rsplit('/').next().unwrap_or(path).contains('.'));
        if let Some(error) = find_unsupported(visible, job_path).filter(|_| matcher.is_none()) {
            return Err(error.into());
        }
        let hint = match without_extension.filter(|_| matcher.is_none()) {
            Some(path) => {
                format!("files such as `{path}` have no extension; set their format in a job file, such as `format: csv`")
            }
            None => "the path of a table must be a .parquet, .csv, .json, .arrow, .avro, .orc or .xlsx file, a directory of \
                     such files, or a glob"
                .to_owned(),
        };
        return Err(JobError::at(job_path, format!("no data files found at {}", table.path)).hint(hint).into());
    }
    let names: Vec<_> = files.iter().map(|(_, path)| path.as_str()).collect();
    let listed_table =
        listed_tables.into_iter().find(|logged| table.format != Some(TableFormat::Files) && has_file_in(&files, logged));
    if let (Some(logged), false) = (&listed_table, has_glob) {
        return Err(unreadable_log_error(logged, table, job_path));
    }
    let format = detect_format(&names, table, job_path)?;
    let excluded_files: Vec<&str> =
        excluded_files.iter().map(|(_, path)| path.as_str()).filter(|path| !is_hidden(path, table.rules)).collect();
    let logged_table = match listed_table {
        Some(logged) => Some(logged),
        None => find_enclosing_table(stores, &root, format).await?,
    };
    if let (Some(logged), false) = (&logged_table, has_glob) {
        return Err(unreadable_log_error(logged, table, job_path));
    }
    let bypass_warning = logged_table.as_ref().map(bypassed_log_warning);
    let ignored_warning =
        (!has_glob && table.spark.is_none() && !excluded_files.is_empty()).then(|| ignored_files_warning(&excluded_files));
    let warning = commit_warning.or(bypass_warning).or(ignored_warning);
    Ok(TableFiles { format, root, pattern: pattern.map(str::to_owned), files, objects, warning })
}

/// Returns the table with a log that contains `root`, if files of this format can belong to one.
async fn find_enclosing_table(stores: &StoreRegistry, root: &str, format: TableFormat) -> Result<Option<LoggedTable>, DataError> {
    let logged_table = match format {
        TableFormat::Files | TableFormat::Excel => None,
        _ => table_logs::find_enclosing_table(stores, root).await?,
    };
    Ok(logged_table.filter(|logged| logged.kind.can_store(format)))
}

/// Returns whether one of the files, which are sorted by location, is in the directory of a table.
fn has_file_in(files: &[(String, String)], logged: &LoggedTable) -> bool {
    let prefix = format!("{}/", logged.location);
    files
        .get(files.partition_point(|(location, _)| *location < prefix))
        .is_some_and(|(location, _)| location.starts_with(&prefix))
}

fn unreadable_log_error(logged: &LoggedTable, table: &TableSpec, job_path: &str) -> DataError {
    let message = format!("{} has files of {logged}, which cannot be read correctly without its log", table.path);
    JobError::at(job_path, message).hint(logged.reading_hint()).into()
}

/// Returns the warning for a glob or a single file, which are deliberate choices of files.
fn bypassed_log_warning(logged: &LoggedTable) -> String {
    let hint = logged.reading_hint();
    format!("the path reads files of {logged} without its log, so deleted, replaced and uncommitted rows are included; {hint}")
}

/// Returns a warning if the listing has the plan of an output commit, which exists until all files are in place.
fn find_unfinished_commit(files: &[String]) -> Option<String> {
    let (output, _) =
        files.iter().filter(|file| file.ends_with("/commit.json")).find_map(|file| file.rsplit_once("/_temporary/"))?;
    Some(format!(
        "a commit to {output} is in progress or was interrupted, so the rows may be incomplete or come from two runs; wait for \
         the job that writes it, or run that job again"
    ))
}

/// Returns whether a path has a hidden segment, which begins with `.` or `_`. As in Spark, a directory `_name=value` is
/// a partition and is not hidden. The lock file that Excel keeps next to an open workbook is hidden too.
fn is_hidden(path: &str, rules: ReadRules) -> bool {
    path.rsplit('/').enumerate().any(|(depth, name)| {
        let is_partition = depth > 0 && name.contains('=') && rules.detects_options();
        let is_lock_file = name.starts_with("~$") && TableFormat::from_file_name(name) == Some(TableFormat::Excel);
        is_lock_file || name.starts_with('.') || (name.starts_with('_') && !is_partition)
    })
}

/// The maximum number of files that a warning lists.
const MAX_LISTED_FILES: usize = 5;

fn ignored_files_warning(paths: &[&str]) -> String {
    let listed_paths = paths[..paths.len().min(MAX_LISTED_FILES)].join(", ");
    let remainder = paths.len().saturating_sub(MAX_LISTED_FILES);
    let remainder = if remainder > 0 { format!(" and {remainder} more") } else { String::new() };
    format!(
        "ignored files whose extension does not match the table's format: {listed_paths}{remainder}; set the table's `format` or use \
         a glob to include them"
    )
}

/// Returns whether the file at this path, relative to the root, belongs to the table.
fn is_table_file(path: &str, matcher: Option<&glob::Pattern>, format: Option<TableFormat>, rules: ReadRules) -> bool {
    let options = glob::MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };
    // A leading underscore hides nothing here, because cameras write names such as `_DSC0001.JPG`.
    if format == Some(TableFormat::Files) {
        return matcher.is_none_or(|matcher| matcher.matches_with(path, options))
            && !path.split('/').any(|name| name.starts_with('.'));
    }
    let is_selected = match (matcher, format_from_extension(path, rules)) {
        (Some(matcher), _) => matcher.matches_with(path, options),
        _ if format == Some(TableFormat::Webdataset) => is_tar_archive(path),
        (None, Some(_)) if rules.detects_options() && is_documentation(path) => false,
        (None, Some(file_format)) => format.is_none_or(|format| format == file_format),
        // Hive and other tools write part files without an extension.
        (None, None) => format.is_some() && rules.detects_options() && !file_name(path).contains('.'),
    };
    is_selected && !is_hidden(path, rules)
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether files under this directory can match the pattern. Without a pattern, they always can.
fn may_contain_matches(directory: &str, pattern: Option<&str>) -> bool {
    let mut directory_segments = directory.split('/');
    for segment in pattern.unwrap_or("**").split('/') {
        match (segment, directory_segments.next()) {
            ("**", _) | (_, None) => return true,
            (segment, Some(name)) if glob::Pattern::new(segment).is_ok_and(|p| !p.matches(name)) => return false,
            _ => {}
        }
    }
    false
}

/// Returns the file name of a single-file table as the job gives it, so that a symlink keeps its own name.
fn single_file_name(base: &str, root: &str) -> String {
    let last_segment = |path: &str| path.trim_end_matches('/').rsplit('/').next().unwrap_or(path).to_owned();
    match base.strip_prefix("file://") {
        None => last_segment(base),
        Some(rest) => object_store::path::Path::from_url_path(rest)
            .ok()
            .and_then(|path| path.filename().map(str::to_owned))
            .unwrap_or_else(|| last_segment(root)),
    }
}

/// Splits a path before the first segment that has a wildcard and is not the literal name of an existing file or
/// directory.
async fn split_at_glob<'a>(stores: &StoreRegistry, path: &'a str) -> (&'a str, Option<&'a str>) {
    let mut search_start = 0;
    loop {
        let (base, pattern) = split_glob(path, search_start);
        let Some(pattern) = pattern else { return (base, None) };
        let start = path.len() - pattern.len();
        let end = start + pattern.find('/').unwrap_or(pattern.len());
        if !exists(stores, &path[..end]).await {
            return (base, Some(pattern));
        }
        search_start = end;
    }
}

/// Returns whether a file or a non-empty directory exists. An error counts as absent, so the path is then treated as a
/// glob.
async fn exists(stores: &StoreRegistry, location: &str) -> bool {
    let is_file = stores.size(location).await.is_ok_and(|size| size.is_some());
    is_file
        || stores
            .list_table_files(location)
            .await
            .is_ok_and(|listing| !listing.files.is_empty() || !listing.escaping_links.is_empty())
}

/// Splits a path before the first segment that has a wildcard at or after byte `from`.
fn split_glob(path: &str, from: usize) -> (&str, Option<&str>) {
    match path[from..].find(['*', '?', '[']) {
        None => (path, None),
        Some(wildcard_offset) => match path[..from + wildcard_offset].rfind('/') {
            // `max(1)` keeps the root `/` as the base of an absolute path.
            Some(slash) => (&path[..slash.max(1)], Some(&path[slash + 1..])),
            None => ("", Some(path)),
        },
    }
}

/// Returns the format that a file's extension indicates. The parsing rules of version 0.1 recognize fewer extensions.
fn format_from_extension(path: &str, rules: ReadRules) -> Option<TableFormat> {
    let name = file_name(path);
    let is_legacy_extension = ["parquet", "pq", "csv", "tsv", "txt"]
        .iter()
        .any(|extension| name.to_ascii_lowercase().ends_with(&format!(".{extension}")));
    // An archive can hold the formats that can be compressed. Sheaf writes none, so `from_file_name` does not know it.
    let format = match name.rsplit_once('.').filter(|_| is_archive(name)) {
        Some((stem, _)) => TableFormat::from_file_name(&format!("{stem}.gz")),
        None => TableFormat::from_file_name(name),
    };
    format.filter(|_| rules.detects_options() || is_legacy_extension)
}

fn is_archive(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, extension)| extension.eq_ignore_ascii_case("zip"))
}

/// Returns the format that the name of an archive's data file indicates.
async fn detect_in_archive(
    stores: &StoreRegistry,
    location: &str,
    rules: ReadRules,
    job_path: &str,
) -> Result<TableFormat, DataError> {
    let archive = PinnedFile::pin(stores, location, String::new()).await?.open(stores)?;
    let name = find_data_file(&archive).await?.name;
    // This is how pandas' `to_csv("rows.zip")` names the file.
    let has_no_extension = name.rsplit('/').next().is_some_and(|file| !file.contains('.'));
    let format = if has_no_extension { Some(TableFormat::Csv) } else { format_from_extension(&format!("{name}.zip"), rules) };
    format.ok_or_else(|| {
        let error =
            JobError::at(job_path, format!("{name} in the archive {location} does not have the extension of a text format"));
        error.hint("extract it first; if it is text, set the table's `format`").into()
    })
}

/// Returns the table's declared format, or the one format that all file extensions indicate.
fn detect_format(names: &[&str], table: &TableSpec, job_path: &str) -> Result<TableFormat, JobError> {
    if let Some(format) = table.format {
        return Ok(format);
    }
    let without_format = names.iter().copied().filter(|name| format_from_extension(name, table.rules).is_none());
    if let Some(error) = find_unsupported(without_format, job_path) {
        return Err(error);
    }
    let formats: BTreeSet<_> = names.iter().map(|name| format_from_extension(name, table.rules)).collect();
    let message = match formats.into_iter().collect::<Vec<_>>()[..] {
        [Some(format)] => return Ok(format),
        [None] => "cannot infer the format from the file extension",
        _ => "the path matches files of several formats",
    };
    let choices: Vec<String> = TableFormat::all().map(|format| format!("`{}`", format.name())).collect();
    Err(JobError::at(job_path, message).hint(format!("set `format:` to one of {}", choices.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_split_at_the_last_literal_directory() {
        assert_eq!(split_glob("/data/a/", 0), ("/data/a/", None));
        assert_eq!(split_glob("/data/2026-*/x.parquet", 0), ("/data", Some("2026-*/x.parquet")));
        assert_eq!(split_glob("/*.csv", 0), ("/", Some("*.csv")));
        assert_eq!(split_glob("/[a]/*.csv", 4), ("/[a]", Some("*.csv")));
        assert_eq!(split_glob("s3://b/p/**/x?.csv", 0), ("s3://b/p", Some("**/x?.csv")));
    }

    #[test]
    fn directories_outside_a_glob_cannot_match() {
        let cases =
            [("a", None, true), ("a", Some("*.csv"), false), ("a", Some("*/*.csv"), true), ("a/b", Some("*/*.csv"), false)];
        for (directory, pattern, expected) in cases {
            assert_eq!(may_contain_matches(directory, pattern), expected, "{directory} {pattern:?}");
        }
        assert!(may_contain_matches("a/b/c", Some("a/**/*.csv")) && !may_contain_matches("b/c", Some("a/**/*.csv")));
    }
}
