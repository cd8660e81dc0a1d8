//! Join planning: the lookup tables that extend the rows with the target, and the related tables that are aggregated for them.
//!
//! A table is reached by at most two links, not counting the lookups that extend a related table.

use std::collections::BTreeSet;

use sheaf_errors::ExecutionError;
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_table_spec::quote_identifier;

use super::links::{Link, LinkFinder};
use super::tables::{SourceTable, is_event_time, summarize_days};

/// The fraction of rows that must have a match for them to take the time of a lookup table.
const MIN_TIMED: f64 = 0.95;
/// A time that is null in more rows of a lookup table, such as a date of death, does not say when they arose.
const MAX_UNTIMED_LOOKUPS: f64 = 0.5;
/// Parts of the names of times that are known in advance.
const PLAN_WORDS: [&str; 8] = ["due", "limit", "deadline", "estimat", "expect", "expir", "planned", "scheduled"];
/// A join of two related tables may have this many times the rows of the larger one.
const MAX_JOIN_GROWTH: f64 = 3.0;

/// A table that is joined to an earlier one.
#[derive(Clone)]
struct Join {
    from: usize,
    table: usize,
    link: Link,
}

/// A column of a [`JoinedTable`].
#[derive(Clone)]
pub(super) struct JoinedColumn {
    pub(super) table: usize,
    /// Its name in that table.
    pub(super) source: String,
    /// Its profile in that table, under the name that it has here.
    pub(super) profile: ColumnProfile,
}

/// A table with the columns of others.
#[derive(Clone)]
pub(super) struct JoinedTable<'a> {
    pub(super) tables: &'a [SourceTable],
    pub(super) base: usize,
    joins: Vec<Join>,
    pub(super) columns: Vec<JoinedColumn>,
    /// The columns whose latest value is the time at which a row became known.
    pub(super) times: Vec<JoinedColumn>,
    /// The tables and names of the time columns that are left out.
    pub(super) omitted_times: Vec<(usize, String)>,
}

/// A table that has any number of rows for each row with the target.
pub(super) struct RelatedTable<'a> {
    /// The table that the features are named after.
    pub(super) subject: usize,
    pub(super) rows: JoinedTable<'a>,
    /// The columns of its key, and those of the rows with the target that have the same values.
    pub(super) key: Vec<JoinedColumn>,
    pub(super) row_key: Vec<JoinedColumn>,
}

impl RelatedTable<'_> {
    /// Returns whether this table and the rows have times that cannot be compared, so that its aggregates would read the future.
    pub(super) fn has_unusable_times(&self, rows: &JoinedTable<'_>) -> bool {
        let has_times = |table: usize| rows.tables[table].columns.iter().any(is_event_time);
        let has_own_time = self.rows.time_in(self.subject).is_some();
        has_times(self.subject) && if rows.times.is_empty() { has_times(rows.base) } else { !has_own_time }
    }
}

impl<'a> JoinedTable<'a> {
    fn new(tables: &'a [SourceTable], base: usize, time: Option<&ColumnProfile>) -> Self {
        let to_column =
            |column: &ColumnProfile| JoinedColumn { table: base, source: column.name.clone(), profile: column.clone() };
        let columns = tables[base].columns.iter().map(to_column).collect();
        Self { tables, base, joins: Vec::new(), columns, times: Vec::from_iter(time.map(to_column)), omitted_times: Vec::new() }
    }

    /// Returns the tables, with the base table first.
    pub(super) fn list_tables(&self) -> Vec<usize> {
        std::iter::once(self.base).chain(self.joins.iter().map(|join| join.table)).collect()
    }

    fn find_column(&self, table: usize, source: &str) -> Option<&JoinedColumn> {
        if let Some(join) = self.joins.iter().find(|join| join.table == table)
            && let Some((key, _)) = join.link.keys.iter().find(|(_, own)| own == source)
        {
            return self.find_column(join.from, key);
        }
        self.columns.iter().find(|column| column.table == table && column.source == source)
    }

    /// Returns the name of the time column, if that is one of this table's.
    fn time_in(&self, table: usize) -> Option<&str> {
        self.times.iter().find(|time| time.table == table).map(|time| time.source.as_str())
    }

    fn add_join(&mut self, join: Join) {
        let table = &self.tables[join.table];
        let first_time = table.list_times(MAX_UNTIMED_LOOKUPS).next().map(|column| &column.name);
        for column in table.columns.iter().filter(|column| join.link.keys.iter().all(|(_, key)| *key != column.name)) {
            // Other times, such as that of a customer's last visit, may lie in a row's future.
            if is_event_time(column) && Some(&column.name) != first_time && join.link.is_lookup && !self.times.is_empty() {
                self.omitted_times.push((join.table, column.name.clone()));
                continue;
            }
            let mut profile = column.clone();
            let own_names = || self.columns.iter().map(|other| &other.profile.name).chain(&self.tables[self.base].other_columns);
            while own_names().any(|name| name.eq_ignore_ascii_case(&profile.name)) {
                profile.name = format!("{}_{}", table.name(), profile.name);
            }
            self.columns.push(JoinedColumn { table: join.table, source: column.name.clone(), profile });
        }
        self.joins.push(join);
    }

    /// Joins the tables that are lookups for the table `from`. A base table without a time takes that of a lookup table, if the
    /// latter has one row for each of its own, or if `is_event`.
    async fn add_lookups(
        &mut self,
        finder: &LinkFinder<'_>,
        from: usize,
        excluded: &BTreeSet<usize>,
        is_event: bool,
    ) -> Result<Vec<Join>, ExecutionError> {
        let mut others = Vec::new();
        for table in (0..self.tables.len()).filter(|table| !excluded.contains(table)) {
            if self.list_tables().contains(&table) {
                continue;
            }
            let time = self.tables[table].list_times(MAX_UNTIMED_LOOKUPS).next();
            let (is_complete, time) = (time.is_some_and(|time| time.missing == 0), time.map(|time| time.name.as_str()));
            let Some(mut link) = finder.find(from, table, self.time_in(from).zip(time)).await? else { continue };
            // Where the times could not be compared, `point_in_time` does so for each row.
            link.is_lookup &= time.is_none() || self.times.is_empty() || self.time_in(from).is_some();
            // Rows whose own time is incomplete or out of range cannot be compared at all.
            let is_usual_time = |column: &ColumnProfile| is_event_time(column) && 2 * column.missing <= column.rows;
            let has_unusable_time = self.times.is_empty() && self.tables[self.base].columns.iter().any(is_usual_time);
            link.is_lookup &= time.is_none() || !has_unusable_time;
            if !link.is_lookup {
                others.push(Join { from, table, link });
                continue;
            }
            let gives_time = self.times.is_empty() && link.matched_fraction >= if is_event { MIN_TIMED } else { 1.0 };
            let gives_time = gives_time && (is_event || (link.is_own_key && is_complete));
            self.add_join(Join { from, table, link });
            self.times.extend(time.filter(|_| gives_time).and_then(|time| self.find_column(table, time).cloned()));
        }
        Ok(others)
    }

    /// Returns a column's expression.
    pub(super) fn qualify(&self, column: &JoinedColumn) -> String {
        format!("{}.{}", quote_identifier(self.tables[column.table].name()), quote_identifier(&column.source))
    }

    /// Returns a column's item in a select list.
    pub(super) fn select(&self, column: &JoinedColumn) -> String {
        match column.source == column.profile.name {
            true => self.qualify(column),
            false => format!("{} AS {}", self.qualify(column), quote_identifier(&column.profile.name)),
        }
    }

    /// Removes the joins that these columns do not need.
    pub(super) fn retain_joins(&mut self, columns: &[JoinedColumn]) {
        let mut needed: BTreeSet<usize> = columns.iter().map(|column| column.table).collect();
        for join in self.joins.iter().rev() {
            if needed.contains(&join.table) || !join.link.is_lookup {
                needed.extend([join.table, join.from]);
            }
        }
        self.joins.retain(|join| needed.contains(&join.table));
    }

    /// Returns the lines of the `FROM` clause.
    pub(super) fn list_from_lines(&self) -> Vec<String> {
        let name = |table: usize| quote_identifier(self.tables[table].name());
        let mut lines = vec![format!("FROM {}", name(self.base))];
        for Join { from, table, link } in &self.joins {
            let compare = |(left, right): &(String, String)| {
                format!("{}.{} = {}.{}", name(*from), quote_identifier(left), name(*table), quote_identifier(right))
            };
            let conditions: Vec<String> = link.keys.iter().map(compare).collect();
            lines.push(format!(
                "{}JOIN {} ON {}",
                if link.is_lookup { "LEFT " } else { "" },
                name(*table),
                conditions.join(" AND ")
            ));
        }
        lines
    }
}

/// Returns the column that says when an event became known. Of several, the latest is the safest.
fn find_event_time<'t>(table: &'t SourceTable, rows: &JoinedTable<'_>) -> Option<&'t ColumnProfile> {
    let mean = |column: &ColumnProfile| summarize_days(column).map_or(0.0, |[_, mean, _]| mean);
    let is_planned = |column: &&ColumnProfile| PLAN_WORDS.iter().any(|word| column.name.to_lowercase().contains(word));
    let has_actual = table.list_times(1.0 - MIN_TIMED).any(|column| !is_planned(&column));
    let times = || table.list_times(1.0 - MIN_TIMED).filter(|column| !(has_actual && is_planned(column)));
    let namesake = times().find(|column| rows.times.iter().any(|time| time.source == column.name));
    // An event without a time is ignored, so an incomplete column is safer than none.
    let most_complete = || table.list_times(1.0).min_by_key(|column| column.missing);
    namesake.or_else(|| times().max_by(|a, b| mean(a).total_cmp(&mean(b)))).or_else(most_complete)
}

/// Returns the main table with its lookups, and the related tables.
pub(super) async fn plan_joins<'a>(
    finder: &LinkFinder<'a>,
    main: usize,
) -> Result<(JoinedTable<'a>, Vec<RelatedTable<'a>>), ExecutionError> {
    let tables = finder.tables;
    let mut rows = JoinedTable::new(tables, main, tables[main].list_times(0.0).next());
    // A table with the same columns has more such rows, for example those to score.
    let has_same_columns = |table: &SourceTable| {
        let shared = table.columns.iter().filter(|column| tables[main].columns.iter().any(|own| own.name == column.name));
        let shared = shared.count();
        shared == table.columns.len()
            || (shared == table.columns.len() - 1 && table.columns.iter().any(|column| column.name == finder.target))
    };
    let mut used: BTreeSet<usize> =
        (0..tables.len()).filter(|table| tables[*table].rows == 0 || has_same_columns(&tables[*table])).collect();

    let mut children = rows.add_lookups(finder, main, &used, false).await?;
    used.extend(children.iter().map(|child| child.table));
    for parent in rows.list_tables().into_iter().skip(1) {
        children.extend(rows.add_lookups(finder, parent, &used, false).await?);
        used.extend(children.iter().map(|child| child.table));
    }
    used.extend(rows.list_tables());

    let mut related = Vec::new();
    let mut grandchildren = Vec::new();
    for Join { from, table, link } in children {
        let mut events = JoinedTable::new(tables, table, find_event_time(&tables[table], &rows));
        let find_pair = |(row_key, key): &(String, String)| {
            rows.find_column(from, row_key).cloned().zip(events.find_column(table, key).cloned())
        };
        let Some((row_key, key)) = link.keys.iter().map(find_pair).collect::<Option<(Vec<_>, Vec<_>)>>() else { continue };
        let bare = events.clone();
        let others = events.add_lookups(finder, table, &used, true).await?;
        let is_small =
            |join: &Join| join.link.joined_rows <= MAX_JOIN_GROWTH * tables[table].rows.max(tables[join.table].rows) as f64;
        let path = if bare.times.is_empty() { events.clone() } else { bare };
        grandchildren.extend(others.into_iter().filter(is_small).map(|join| (join, path.clone(), key.clone(), row_key.clone())));
        related.push(RelatedTable { subject: table, rows: events, key, row_key });
    }
    used.extend(related.iter().flat_map(|table| table.rows.list_tables()));

    for (join, mut events, key, row_key) in grandchildren {
        let subject = join.table;
        if used.insert(subject) {
            events.add_join(join);
            let time = find_event_time(&tables[subject], &rows).and_then(|time| events.find_column(subject, &time.name).cloned());
            events.times.extend(time);
            events.columns.retain(|column| column.table == subject);
            related.push(RelatedTable { subject, rows: events, key, row_key });
        }
    }
    Ok((rows, related))
}
