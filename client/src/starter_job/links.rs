//! Links between tables: which columns of two tables are the same key. Names propose a link, and a query confirms it.

use sheaf_errors::ExecutionError;
use sheaf_job_spec::column_analysis::{
    ColumnKind, classify, is_integer, is_named_like_id, is_nearly_unique, is_string, may_identify_entities,
};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_table_spec::quote_identifier;

use super::tables::{SourceTable, TableReader};

/// The greatest number of columns in a key.
const MAX_KEY_COLUMNS: usize = 4;
/// The fraction of a table's keys or rows that must have a match.
const MIN_MATCHED: f64 = 0.5;

/// A column of the referring table, and the same column of the other one.
type ColumnPair<'a> = (&'a ColumnProfile, &'a ColumnProfile);

/// How the rows of one table find those of another.
#[derive(Debug, Clone)]
pub(super) struct Link {
    /// The names of the key's columns in both tables.
    pub(super) keys: Vec<(String, String)>,
    /// Whether a row has at most one match, which is not later than the row.
    pub(super) is_lookup: bool,
    /// Whether the key is unique in the referring table.
    pub(super) is_own_key: bool,
    /// The fraction of the referring rows that have a match.
    pub(super) matched_fraction: f64,
    /// The number of rows of the inner join.
    pub(super) joined_rows: f64,
}

/// Returns a name without case and punctuation.
fn normalize(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns whether a column such as `customer_id` refers to the column `id` of a table such as `customers`.
fn refers_to(column: &ColumnProfile, table: &SourceTable) -> bool {
    let name = normalize(&column.name);
    let stem = name.strip_suffix("id").unwrap_or_default().trim_end_matches('y');
    stem.len() > 2 && normalize(table.name()).contains(stem)
}

/// Finds the links between the tables of a job.
pub(super) struct LinkFinder<'a> {
    pub(super) reader: &'a TableReader,
    pub(super) tables: &'a [SourceTable],
    pub(super) target: &'a str,
}

impl LinkFinder<'_> {
    fn list_shared_columns<'t>(&self, from: &'t SourceTable, to: &'t SourceTable) -> Vec<ColumnPair<'t>> {
        // Where other columns refer to `id`, each table numbers its own rows.
        let is_id = |column: &ColumnProfile| normalize(&column.name) == "id";
        let is_referred =
            |table: &SourceTable| self.tables.iter().flat_map(|other| &other.columns).any(|column| refers_to(column, table));
        let has_same_name = |(left, right): &ColumnPair<'_>| match (is_id(left), is_id(right)) {
            (true, true) => !is_referred(from) && !is_referred(to),
            (true, false) => refers_to(right, from),
            (false, true) => refers_to(left, to),
            (false, false) => normalize(&left.name) == normalize(&right.name),
        };
        let has_same_type = |(left, right): &ColumnPair<'_>| {
            let is_time: fn(&ColumnProfile) -> bool = |column| classify(column) == ColumnKind::Time;
            // A column of IDs with missing values often arrives as floats.
            let is_code = |column: &ColumnProfile| is_integer(column) || (!is_string(column) && is_named_like_id(&column.name));
            [is_time, is_code, is_string].iter().any(|is_of_type| is_of_type(left) && is_of_type(right))
        };
        let pairs = from.columns.iter().flat_map(|left| to.columns.iter().map(move |right| (left, right)));
        pairs.filter(|pair| pair.0.name != self.target && has_same_name(pair) && has_same_type(pair)).collect()
    }

    /// Returns the best link from one table to another. `times` are their time columns, if both have one.
    pub(super) async fn find(&self, from: usize, to: usize, times: Option<(&str, &str)>) -> Result<Option<Link>, ExecutionError> {
        let (from, to) = (&self.tables[from], &self.tables[to]);
        let mut shared = self.list_shared_columns(from, to);
        shared.sort_by_key(|(left, _)| std::cmp::Reverse(left.distinct));
        let select = |test: &dyn Fn(&ColumnPair<'_>) -> bool| shared.iter().copied().filter(test).collect::<Vec<_>>();
        let is_time = |(left, _): &ColumnPair<'_>| classify(left) == ColumnKind::Time;
        let is_id = |(left, _): &ColumnPair<'_>| is_named_like_id(&left.name);
        let ids = select(&is_id);

        // Without IDs, the values must look like those of a key.
        let is_key = |column: &ColumnProfile| is_nearly_unique(column) || may_identify_entities(column) || is_string(column);
        let entities =
            if ids.is_empty() { select(&|pair| !is_time(pair) && (is_key(pair.0) || is_key(pair.1))) } else { ids.clone() };
        let unique = entities.iter().copied().filter(|(_, right)| is_nearly_unique(right));
        let composite = [ids.clone(), select(&|pair| is_id(pair) || is_time(pair)), shared.clone()];
        let could_be_unique = |keys: &Vec<ColumnPair<'_>>| {
            let combinations: f64 = keys.iter().map(|(_, right)| right.distinct as f64).product();
            (2..=MAX_KEY_COLUMNS).contains(&keys.len()) && 1.1 * combinations >= to.rows as f64
        };
        let mut candidates: Vec<Vec<ColumnPair<'_>>> = unique.map(|pair| vec![pair]).collect();
        candidates.extend(composite.into_iter().filter(could_be_unique));
        candidates.extend(select(&|pair| is_time(pair) && is_nearly_unique(pair.1)).into_iter().map(|pair| vec![pair]));
        candidates.dedup_by(|a, b| a.iter().map(|pair| &pair.0.name).eq(b.iter().map(|pair| &pair.0.name)));
        for keys in candidates {
            let has_time = keys.iter().any(is_time);
            // Few rows may have a match, as with holidays, only if nothing else could be the key.
            let may_be_sparse = keys.len() == 1 && (ids.is_empty() || !has_time);
            let times = times.filter(|_| !has_time);
            if let Some(link) = self.confirm(from, to, &keys, times).await?
                && link.is_lookup
                && (may_be_sparse || link.matched_fraction >= MIN_MATCHED)
            {
                return Ok(Some(link));
            }
        }
        // An entity may have several IDs, as an account whose number is unique only in its branch.
        if (2..=MAX_KEY_COLUMNS).contains(&ids.len())
            && let Some(link) = self.confirm(from, to, &ids, times).await?
            && link.matched_fraction >= MIN_MATCHED
        {
            return Ok(Some(link));
        }
        for pair in entities.into_iter().take(MAX_KEY_COLUMNS) {
            if let Some(link) = self.confirm(from, to, &[pair], times).await? {
                return Ok(Some(link));
            }
        }
        Ok(None)
    }

    /// Returns the link by some columns, if enough of their values match.
    async fn confirm(
        &self,
        from: &SourceTable,
        to: &SourceTable,
        keys: &[ColumnPair<'_>],
        times: Option<(&str, &str)>,
    ) -> Result<Option<Link>, ExecutionError> {
        let keys: Vec<(String, String)> = keys.iter().map(|(left, right)| (left.name.clone(), right.name.clone())).collect();
        let group = |table: &SourceTable, names: Vec<&String>, time: Option<&str>| {
            let names: Vec<String> = names.into_iter().map(|name| quote_identifier(name)).collect();
            let columns: String = names.iter().enumerate().map(|(index, name)| format!("{name} AS k{index}, ")).collect();
            let time = time.map_or("0".to_owned(), |time| format!("CAST(min({}) AS TIMESTAMP)", quote_identifier(time)));
            let (table, present, names) = (quote_identifier(table.name()), names.join(" IS NOT NULL AND "), names.join(", "));
            format!("(SELECT {columns}count(*) AS n, {time} AS t FROM {table} WHERE {present} IS NOT NULL GROUP BY {names})")
        };
        let left = group(from, keys.iter().map(|key| &key.0).collect(), times.map(|times| times.0));
        let right = group(to, keys.iter().map(|key| &key.1).collect(), times.map(|times| times.1));
        let conditions: Vec<String> = (0..keys.len()).map(|index| format!("a.k{index} = b.k{index}")).collect();
        let join = format!("{left} AS a FULL JOIN {right} AS b ON {}", conditions.join(" AND "));
        let aggregates = [
            "count(a.n + b.n) / CAST(greatest(least(count(a.n), count(b.n)), 1) AS DOUBLE)",
            "max(a.n)",
            "max(b.n)",
            "sum(a.n + 0 * b.n)",
            "sum(CAST(a.n AS DOUBLE) * b.n)",
            "count(CASE WHEN b.t > a.t THEN 1 END)",
        ];
        let numbers =
            self.reader.query_numbers(vec![from.spec.clone(), to.spec.clone()], &aggregates.map(str::to_owned), &join).await?;
        let [matched_keys, most_left, most_right, matched_rows, joined_rows, later_keys] = numbers[..] else { return Ok(None) };
        Ok((matched_keys >= MIN_MATCHED).then(|| Link {
            keys,
            is_lookup: most_right <= 1.0 && later_keys < 1.0,
            is_own_key: most_left <= 1.0,
            matched_fraction: matched_rows / from.rows as f64,
            joined_rows,
        }))
    }
}
