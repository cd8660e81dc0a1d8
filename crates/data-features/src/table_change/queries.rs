//! The SQL that a table change runs: the query that finds the affected files, and the one that rewrites them.
//!
//! The user's expressions are in views of the statement's dialect. The queries over those are in the default dialect.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{FieldRef, Fields};
use roaring::RoaringTreemap;
use sheaf_data_formats::lake::delta::features::ChangeFeatures;
use sheaf_data_formats::lake::delta::statement_rows::{ROW_KIND, ROW_TRACKING_COLUMNS, ROW_TRACKING_DEFAULTS, RowKind};
use sheaf_data_formats::table::row_position::first_position;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::spark_settings::SessionHints;
use sheaf_sql_spec::table_change::{ChangeCounts, ChangeOperation};
use sheaf_sql_syntax::statement::table_change::{MergeSource, TableChange};
use sheaf_sql_syntax::tree::SqlFragment;
use sheaf_table_spec::{FileSelection, SqlDialect, TableSpec, quote_identifier};

use super::assignments::{ColumnAssignment, ResolvedClause, assign, cast};

/// The start of the names of all generated tables and views.
pub(super) const GENERATED_PREFIX: &str = "statement__";
/// The target with all files that the condition does not exclude, and with row positions.
pub(super) const CANDIDATE_FILES: &str = "statement__candidates";
/// The target with the files that are rewritten.
pub(super) const CHANGED_FILES: &str = "statement__changed";
/// The target with the files in which a source row has a match.
const MATCHED_FILES: &str = "statement__matched";
const EFFECTS_VIEW: &str = "statement__effects";

const POSITION: &str = "position_of_target_row";
const IS_MATCH: &str = "has_source_row";
/// The number of the clause that applies to a row, from 1. It is 0 if none does.
const CLAUSE: &str = "clause_of_row";

/// The effects of a clause. The larger one wins if a row has several.
const DELETED: usize = 1;
const UPDATED: usize = 2;

/// The number of rows for which one number in the result of the search has a bit each. Its upper bits number these groups.
pub(super) const WORD_BITS: u64 = 32;

/// The files that a statement affects.
#[derive(Debug, Default)]
pub struct AffectedFiles {
    /// The locations of the files that are rewritten or get deletion vectors, in the order of their rows.
    pub changed: Vec<String>,
    /// The rows that those vectors must delete, by the location of their file.
    pub(super) changed_rows: BTreeMap<String, RoaringTreemap>,
    /// The SQL of the keys by which `OPTIMIZE` sorts each partition.
    pub(super) sort_keys: Vec<String>,
    /// The locations of the files that are needed to tell which source rows have a match.
    pub(super) matched: Vec<String>,
    /// Whether a target row matches several source rows.
    pub(super) has_repeated_matches: bool,
    /// The numbers of updated and deleted rows.
    pub(super) counts: ChangeCounts,
}

/// A query, with the tables and views that it adds to those of the job.
pub(super) struct GeneratedQuery {
    pub(super) tables: Vec<TableSpec>,
    pub(super) sql: String,
}

/// The rows to which a group of clauses applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClauseGroup {
    Matched,
    SourceOnly,
    TargetOnly,
}

impl ClauseGroup {
    pub(super) fn view_name(self) -> &'static str {
        match self {
            Self::Matched => "statement__matched_rows",
            Self::SourceOnly => "statement__source_rows",
            Self::TargetOnly => "statement__target_rows",
        }
    }
}

/// A statement whose names are resolved.
pub(super) struct ResolvedChange {
    pub(super) statement: TableChange,
    pub(super) dialect: SqlDialect,
    pub(super) session: SessionHints,
    pub(super) target: TableSpec,
    pub(super) features: ChangeFeatures,
    /// The columns before the statement.
    pub(super) old_columns: Fields,
    /// The columns after schema evolution.
    pub(super) columns: Fields,
    /// The groups whose rows are written.
    pub(super) groups: Vec<(ClauseGroup, Vec<ResolvedClause>)>,
    /// The locations of the files that cannot have a key of the source.
    pub(super) excluded_files: BTreeSet<String>,
}

impl ResolvedChange {
    pub(super) fn select_files(&self, name: &str, locations: &[String]) -> TableSpec {
        let file_selection = Some(FileSelection::Listed(locations.to_vec()));
        TableSpec { name: name.to_owned(), file_selection, row_position: None, ..self.target.clone() }
    }

    /// Returns whether the rows that stay unchanged also stay in their files.
    pub(super) fn writes_vectors(&self) -> bool {
        self.features.has_deletion_vectors
            && !matches!(self.statement.operation, ChangeOperation::Optimize | ChangeOperation::AddConstraint)
    }

    /// Returns whether the rewrite also returns the rows of the change data feed. New files are their own record of inserts.
    pub(super) fn writes_changes(&self, files: &AffectedFiles) -> bool {
        self.features.has_change_feed && !self.groups.is_empty() && !files.changed.is_empty()
    }

    /// Returns a view with the settings and the CTEs of the statement.
    pub(super) fn create_view(&self, name: &str, sql: String) -> TableSpec {
        let ctes = self.statement.with_clause.as_ref().map(|clause| format!("{} ", clause.text())).unwrap_or_default();
        let query = SqlQuery::new(self.dialect, ctes + &sql).with_session(&self.session).with_exact_decimals();
        TableSpec::view(name, query.encode())
    }

    fn clauses(&self, group: ClauseGroup) -> &[ResolvedClause] {
        self.groups.iter().find(|(other, _)| *other == group).map(|(_, clauses)| clauses.as_slice()).unwrap_or_default()
    }

    pub(super) fn condition(&self) -> &str {
        self.statement.condition.as_ref().map_or("true", SqlFragment::text)
    }

    /// Returns the FROM clause that joins some files of the target with the source, if there is one.
    fn join_source(&self, files: &str, join: &str) -> String {
        let source = self.statement.source.as_ref();
        let join = source.map(|source| format!("{join} JOIN {} ON ({})", source.relation, self.condition()));
        format!("{files} AS {} {}", self.statement.alias, join.unwrap_or_default())
    }

    /// Returns the query with one row for each file that has a changed or matched row. Its columns are the file's first
    /// position, its numbers of updated and deleted rows, and the most matches and the most updates that one row has. For
    /// deletion vectors, it also has the bitmap of the changed rows, as a list of the words that are not zero.
    pub(super) fn find_files(&self) -> GeneratedQuery {
        let select = |group: ClauseGroup, join: &str, filter: &str| {
            let effect = choose_clause(self.clauses(group), |_, clause| if clause.is_delete { DELETED } else { UPDATED });
            let from = self.join_source(CANDIDATE_FILES, join);
            format!("SELECT {POSITION}, {effect} AS effect_on_row FROM {from} WHERE {filter}")
        };
        let mut selects = Vec::new();
        let mut rows = format!("SELECT {POSITION}, effect_on_row AS effect, 1 AS matches, 1 AS changes FROM {EFFECTS_VIEW}");
        if self.statement.source.is_some() {
            // Files are pruned by WHERE, not by ON.
            selects.push(select(ClauseGroup::Matched, "INNER", &format!("({})", self.condition())));
            rows = format!(
                "SELECT {POSITION}, max(effect_on_row) AS effect, count(*) AS matches, count(nullif(effect_on_row, 0)) AS changes \
                 FROM {EFFECTS_VIEW} GROUP BY 1"
            );
        }
        if !self.clauses(ClauseGroup::TargetOnly).is_empty() {
            selects.push(select(ClauseGroup::TargetOnly, "LEFT ANTI", &any_condition(self.clauses(ClauseGroup::TargetOnly))));
        }

        let candidates = TableSpec {
            name: CANDIDATE_FILES.to_owned(),
            file_selection: Some(FileSelection::PrunedWithout(self.excluded_files.clone())),
            row_position: Some(POSITION.to_owned()),
            ..self.target.clone()
        };
        let split = first_position(1);
        let count_rows = |extra: &str, keys: &str| {
            format!(
                "SELECT {POSITION} - {POSITION} % {split} AS first_position{extra}, count(CASE effect WHEN {UPDATED} THEN 1 END) AS \
                 updated, count(CASE effect WHEN {DELETED} THEN 1 END) AS deleted, max(matches) AS most_matches, \
                 max(CASE effect WHEN {UPDATED} THEN changes ELSE 0 END) AS most_updates FROM ({rows}) AS target_rows GROUP BY {keys}"
            )
        };
        let mut sql = count_rows("", "1");
        if self.writes_vectors() {
            let word = format!(
                ", ({POSITION} % {split} - {POSITION} % {WORD_BITS}) * {} AS word_start, \
                 sum(CASE WHEN effect > 0 THEN 1 << ({POSITION} % {WORD_BITS}) END) AS bits",
                (1 << WORD_BITS) / WORD_BITS
            );
            sql = format!(
                "SELECT first_position, CAST(sum(updated) AS BIGINT) AS updated, CAST(sum(deleted) AS BIGINT) AS deleted, \
                 max(most_matches) AS most_matches, max(most_updates) AS most_updates, \
                 array_agg(word_start + CAST(bits AS BIGINT) ORDER BY word_start) AS words FROM ({}) AS words GROUP BY 1",
                count_rows(&word, "1, 2")
            );
        }
        GeneratedQuery { tables: vec![candidates, self.create_view(EFFECTS_VIEW, selects.join(" UNION ALL "))], sql }
    }

    /// Returns the query of the rows that replace those of the changed files.
    pub(super) fn rewrite(&self, files: &AffectedFiles) -> GeneratedQuery {
        let mut tables = Vec::new();
        if !matches!(self.groups.as_slice(), [(ClauseGroup::SourceOnly, _)]) {
            let needs_positions = self.groups.is_empty() || self.features.tracks_rows || self.repeats_deletes(files);
            tables.push(TableSpec {
                row_position: needs_positions.then(|| POSITION.to_owned()),
                reads_row_ids: self.features.tracks_rows,
                ..self.select_files(CHANGED_FILES, &files.changed)
            });
        }
        if !self.statement.source_only.is_empty() {
            tables.push(self.select_files(MATCHED_FILES, &files.matched));
        }
        let mut selects = Vec::new();
        for (group, clauses) in &self.groups {
            tables.push(self.create_view(group.view_name(), self.compute_values(*group, clauses, files)));
            selects.push(self.apply_values(*group, clauses, files));
        }
        let sql = if selects.is_empty() { self.copy_rows(files) } else { selects.join(" UNION ALL ") };
        GeneratedQuery { tables, sql }
    }

    /// Returns the SQL of the rows that `OPTIMIZE` writes.
    fn copy_rows(&self, files: &AffectedFiles) -> String {
        let mut items: Vec<String> = self.columns.iter().map(|column| quote_identifier(column.name())).collect();
        items.extend(self.select_row_ids(ClauseGroup::TargetOnly, "true"));
        let partition_columns = self.features.layout.partition_columns().iter().filter(|_| !files.sort_keys.is_empty());
        let keys =
            partition_columns.map(|name| quote_identifier(name)).chain(files.sort_keys.clone()).chain([POSITION.to_owned()]);
        format!("SELECT {} FROM {CHANGED_FILES} ORDER BY {}", items.join(", "), keys.collect::<Vec<_>>().join(", "))
    }

    /// Returns the query of every `step`th row of some columns of the changed files.
    pub(super) fn sample(&self, files: &AffectedFiles, columns: &[String], step: u64) -> GeneratedQuery {
        let table = TableSpec { row_position: Some(POSITION.to_owned()), ..self.select_files(CHANGED_FILES, &files.changed) };
        let items: Vec<String> = columns.iter().map(|name| quote_identifier(name)).collect();
        GeneratedQuery {
            tables: vec![table],
            sql: format!("SELECT {} FROM {CHANGED_FILES} WHERE {POSITION} % {step} = 0", items.join(", ")),
        }
    }

    /// Returns the select items that preserve a row's ID, and its version if `is_copied` holds.
    fn select_row_ids(&self, group: ClauseGroup, is_copied: &str) -> Vec<String> {
        let ([id, version], [base_id, default_version]) = (ROW_TRACKING_COLUMNS, ROW_TRACKING_DEFAULTS);
        match group {
            _ if !self.features.tracks_rows => Vec::new(),
            ClauseGroup::SourceOnly => {
                vec![format!("CAST(NULL AS BIGINT) AS {id}"), format!("CAST(NULL AS BIGINT) AS {version}")]
            }
            _ => vec![
                format!("coalesce({id}, {base_id} + {POSITION} % {}) AS {id}", first_position(1)),
                format!("CASE WHEN {is_copied} THEN coalesce({version}, {default_version}) END AS {version}"),
            ],
        }
    }

    /// Returns whether the join of a `MERGE` may return a deleted row several times, although the feed must record it once.
    fn repeats_deletes(&self, files: &AffectedFiles) -> bool {
        files.has_repeated_matches && self.writes_changes(files)
    }

    /// Returns the SQL of a group's rows, with their old values, their clause and its new values.
    fn compute_values(&self, group: ClauseGroup, clauses: &[ResolvedClause], files: &AffectedFiles) -> String {
        let alias = &self.statement.alias;
        let on = self.condition();
        let mut chosen = choose_clause(clauses, |number, _| number);
        let from = match (group, &self.statement.source) {
            (ClauseGroup::SourceOnly, Some(source)) => {
                format!("{} LEFT ANTI JOIN {MATCHED_FILES} AS {alias} ON ({on})", mark_rows(source))
            }
            (ClauseGroup::Matched, _) if clauses.is_empty() => self.join_source(CHANGED_FILES, "LEFT SEMI"),
            (ClauseGroup::Matched, Some(source)) => {
                // This group also copies the rows without a match, unless they have clauses of their own.
                let target = match self.statement.target_only.is_empty() {
                    true => CHANGED_FILES.to_owned(),
                    false => format!("(SELECT {alias}.* FROM {})", self.join_source(CHANGED_FILES, "LEFT SEMI")),
                };
                // A second match to which no clause applies must not duplicate the row.
                let filter = if files.has_repeated_matches { format!("AND ({})", any_condition(clauses)) } else { String::new() };
                chosen = format!("CASE WHEN {IS_MATCH} THEN {chosen} ELSE 0 END");
                let marked = mark_rows(source);
                format!("{target} AS {alias} LEFT JOIN {marked} ON ({on}) {filter}")
            }
            _ => self.join_source(CHANGED_FILES, "LEFT ANTI"),
        };

        let mut items = vec![format!("{chosen} AS {CLAUSE}")];
        // Beside a plain column, the planner rejects every aggregate in a clause.
        items.push(if group == ClauseGroup::SourceOnly { IS_MATCH.to_owned() } else { format!("{alias}.*") });
        for (number, clause) in (1..).zip(clauses) {
            items.extend(clause.assignments.iter().map(|ColumnAssignment { value, name, copied_type, .. }| {
                match copied_type.is_some() {
                    true => format!("{value} AS {name}"),
                    false => format!("CASE WHEN {chosen} = {number} THEN ({value}) END AS {name}"),
                }
            }));
        }
        format!("SELECT {} FROM {from}", items.join(", "))
    }

    /// Returns the kinds of the rows that are written for a row to which a clause applies, or none.
    fn list_kinds(&self, group: ClauseGroup, clause: Option<&ResolvedClause>, files: &AffectedFiles) -> &'static [RowKind] {
        let (kinds, data_rows): (&[RowKind], usize) = match clause {
            None if group == ClauseGroup::SourceOnly || self.writes_vectors() => (&[], 0),
            None => (&[RowKind::Copied], 1),
            Some(clause) if clause.is_delete => (&[RowKind::Delete], 0),
            Some(_) if group == ClauseGroup::SourceOnly => (&[RowKind::Written, RowKind::Insert], 1),
            Some(_) => (&[RowKind::Written, RowKind::UpdatePreimage, RowKind::UpdatePostimage], 1),
        };
        if self.writes_changes(files) { kinds } else { &kinds[..data_rows] }
    }

    /// Returns the FROM clause that has a row for each one that is written of a group, and the SQL of its [`RowKind`].
    fn select_written(&self, group: ClauseGroup, clauses: &[ResolvedClause], files: &AffectedFiles) -> (String, String) {
        let mut kinds = Vec::new();
        let mut tests = Vec::new();
        for (number, clause) in std::iter::once(None).chain(clauses.iter().map(Some)).enumerate() {
            let numbers: Vec<String> =
                self.list_kinds(group, clause, files).iter().map(|kind| (*kind as u8).to_string()).collect();
            match numbers.is_empty() {
                true => tests.push(format!("{CLAUSE} <> {number}")),
                false => kinds.push(format!("WHEN {number} THEN make_array({})", numbers.join(", "))),
            }
        }
        if kinds.is_empty() {
            tests = vec!["false".to_owned()];
        }
        let mut from = group.view_name().to_owned();
        if group == ClauseGroup::Matched && self.repeats_deletes(files) {
            let number = format!("row_number() OVER (PARTITION BY {POSITION} ORDER BY {CLAUSE})");
            from = format!("(SELECT *, {number} AS number_of_match FROM {from}) AS numbered_rows");
            tests.push("number_of_match = 1".to_owned());
        }
        if !tests.is_empty() {
            from += &format!(" WHERE {}", tests.join(" AND "));
        }

        if !self.writes_changes(files) {
            return (from, format!("CASE {CLAUSE} WHEN 0 THEN {} ELSE {} END", RowKind::Copied as u8, RowKind::Written as u8));
        }
        let kinds = if kinds.is_empty() { "0".to_owned() } else { format!("unnest(CASE {CLAUSE} {} END)", kinds.join(" ")) };
        (format!("(SELECT *, {kinds} AS kind_of_row FROM {from}) AS written_rows"), "kind_of_row".to_owned())
    }

    /// Returns the SQL of the rows that are written of a group. Only new values are converted, never copied ones.
    fn apply_values(&self, group: ClauseGroup, clauses: &[ResolvedClause], files: &AffectedFiles) -> String {
        let (from, kind) = self.select_written(group, clauses, files);
        let applied = match self.writes_changes(files) {
            true => format!("CASE {kind} WHEN {} THEN 0 ELSE {CLAUSE} END", RowKind::UpdatePreimage as u8),
            false => CLAUSE.to_owned(),
        };
        let constraints = &self.features.layout.constraints;
        let select_column = |(index, column): (usize, &FieldRef)| {
            let name = quote_identifier(column.name());
            let null = cast("NULL", column.data_type());
            let old = match group != ClauseGroup::SourceOnly && index < self.old_columns.len() {
                true if column.data_type().is_nested() => cast(&name, column.data_type()),
                true => name.clone(),
                false => null.clone(),
            };
            // The writer computes a generated column where it is null.
            let is_generated = constraints.generated_columns.iter().any(|(name, _)| name == column.name());
            let values = clauses.iter().map(|clause| {
                let value = assign(column, &old, &clause.assignments.iter().collect::<Vec<_>>(), 0);
                value.or_else(|| (is_generated && !clause.is_delete).then(|| null.clone()))
            });
            let cases: String =
                (1..).zip(values).filter_map(|(number, value)| Some(format!("WHEN {number} THEN {} ", value?))).collect();
            if cases.is_empty() { format!("{old} AS {name}") } else { format!("CASE {applied} {cases}ELSE {old} END AS {name}") }
        };

        let mut items: Vec<String> = self.columns.iter().enumerate().map(select_column).collect();
        items.extend(self.select_row_ids(group, &format!("{CLAUSE} = 0")));
        if self.writes_changes(files) || !constraints.is_empty() {
            items.push(format!("{kind} AS {ROW_KIND}"));
        }
        format!("SELECT {} FROM {from}", items.join(", "))
    }
}

/// Returns the SQL of the source with the additional column [`IS_MATCH`].
fn mark_rows(source: &MergeSource) -> String {
    format!("(SELECT *, true AS {IS_MATCH} FROM {}) AS {}", source.relation, source.alias)
}

/// Returns the SQL of the `result` for the first clause that applies to a row, or of 0.
fn choose_clause(clauses: &[ResolvedClause], result: impl Fn(usize, &ResolvedClause) -> usize) -> String {
    let mut cases = String::new();
    let mut otherwise = 0;
    for (number, clause) in (1..).zip(clauses) {
        match &clause.condition {
            Some(condition) => cases += &format!("WHEN ({condition}) THEN {} ", result(number, clause)),
            None => otherwise = result(number, clause),
        }
    }
    if cases.is_empty() { otherwise.to_string() } else { format!("CASE {cases}ELSE {otherwise} END") }
}

fn any_condition(clauses: &[ResolvedClause]) -> String {
    let conditions: Option<Vec<&str>> = clauses.iter().map(|clause| clause.condition.as_deref()).collect();
    conditions.map_or_else(|| "true".to_owned(), |conditions| format!("({})", conditions.join(") OR (")))
}
