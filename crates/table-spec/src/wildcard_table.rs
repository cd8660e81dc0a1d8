//! Wildcard tables, as in BigQuery: the table `logs.events_*` consists of files or directories such as `events_20260131`.

/// The pseudocolumn that holds the part of each name that `*` stands for. `SELECT *` omits it.
pub const TABLE_SUFFIX: &str = "_TABLE_SUFFIX";

/// Returns the common start of the names of a wildcard table's parts, or `None` for any other table, such as `'logs/*'`.
pub fn find_prefix(table_name: &str) -> Option<&str> {
    table_name.strip_suffix('*').filter(|start| !start.contains('/'))?.rsplit('.').next()
}

/// Returns the [`TABLE_SUFFIX`] of a file, given its path from the root of the table.
pub fn find_suffix<'p>(path: &'p str, prefix: &str) -> Option<&'p str> {
    path.strip_prefix(prefix)?.split(['/', '.']).next()
}
