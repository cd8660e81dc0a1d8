//! Decides from the lineage of a model's query which filters and joins only serve the label, and which table columns
//! scoring needs.
//!
//! Rows that are scored usually have no label yet, so such filters and joins must not remove them. An *origin* is a
//! source of values, such as a scanned column or an aggregate (see [`ColumnLineage`]).

use std::collections::{BTreeSet, HashSet};

use sheaf_table_spec::{ColumnRoles, LabelUse, ScoringInput};

use super::joins::JoinSide;
use super::lineage::{ColumnLineage, JoinUse, OriginSet, PredicateUse, ValueSources};

/// Columns as pairs of a table name and a column name.
pub(super) type ColumnSet<'a> = HashSet<(&'a str, &'a str)>;

/// The use of predicates and table columns in a model's query.
pub(super) struct QueryUsage<'a> {
    /// The numbers of the predicates that only serve the label.
    pub label_filters: BTreeSet<usize>,
    /// The columns that predictions, or the choice of rows, depend on.
    pub required_columns: ColumnSet<'a>,
    /// The columns that the label depends on, if the label is required.
    pub label_columns: ColumnSet<'a>,
    /// The columns that the query computes with, rather than only passing them through.
    pub computed_columns: ColumnSet<'a>,
    /// The columns for which it matters whether their type is an integer or a float.
    pub integer_sensitive: ColumnSet<'a>,
    /// The origins of the features.
    feature_origins: OriginSet,
    /// The origins of the target and the weight.
    label_origins: OriginSet,
    /// Whether the rows to score are those of the table with the label, which thus cannot be optional.
    requests_label_table: bool,
    /// The origins that identify the rows, or that a retained filter or join condition depends on.
    row_origins: OriginSet,
}

impl<'a> QueryUsage<'a> {
    /// Analyzes a query. `absent_columns` holds the training columns that the new tables lack.
    pub fn analyze(
        lineage: &'a ColumnLineage,
        input: &ScoringInput,
        roles: &ColumnRoles,
        absent_columns: &ColumnSet<'_>,
    ) -> Self {
        let features = sources_of(lineage, &input.features);
        let label = sources_of(lineage, roles.target.iter().chain(&roles.event).chain(&roles.weight));
        let identity = sources_of(lineage, roles.key.iter().chain(&roles.time).chain(&roles.group));
        // The origins that the target or the weight reads directly, but no feature and no key, time or group column
        // does.
        let label_only: OriginSet = &(&label.direct - &features.direct) - &identity.direct;

        // A model that carries its other tables has the training schema of only its request table.
        let is_requested = |(table, _): (&str, &str)| input.tables.iter().any(|training_table| training_table.name == table);
        let reads_request = |origins: &OriginSet| columns_of(lineage, origins).into_iter().any(is_requested);
        let requests_label_table = reads_request(&label.direct) && !reads_request(&features.direct);

        let is_absent = |origin: &usize| {
            let column = lineage.origins[*origin].as_ref();
            column.is_some_and(|column| absent_columns.contains(&(column.table.as_str(), column.column.as_str())))
        };
        let serves_label = |predicate: &PredicateUse| {
            let direct = &predicate.sources.direct;
            // A filter on a label column that the rows lack cannot be evaluated at all.
            if direct.intersection(&label.transitive).any(|origin| is_absent(origin) && !features.transitive.contains(origin)) {
                return true;
            }
            let mut label_origins_read = direct.intersection(&label_only).peekable();
            if label_origins_read.peek().is_none() || predicate.affects_other_rows {
                return false;
            }
            // Other conditions on aggregates or times tend to define the population, as `snapshot_day = $day` does.
            let is_plain_column = |origin: &usize| {
                lineage.origins[*origin].as_ref().is_some_and(|column| !column.is_temporal || input.labels == LabelUse::Ignored)
            };
            predicate.is_null_check || label_origins_read.all(is_plain_column)
        };
        // A predicate in a view that is read twice is dropped only if both uses serve the label.
        let (label_uses, other_uses): (Vec<&PredicateUse>, Vec<&PredicateUse>) =
            lineage.predicates.iter().partition(|predicate| input.labels != LabelUse::Required && serves_label(predicate));
        let numbers = |uses: Vec<&PredicateUse>| uses.iter().map(|predicate| predicate.number).collect::<BTreeSet<_>>();
        let label_filters = &numbers(label_uses) - &numbers(other_uses);

        let retained_filters = lineage.predicates.iter().filter(|predicate| !label_filters.contains(&predicate.number));
        let conditions: OriginSet = lineage
            .condition_origins
            .iter()
            .chain(retained_filters.flat_map(|predicate| &predicate.sources.transitive))
            .copied()
            .collect();
        let required_origins =
            features.transitive.iter().chain(&conditions).chain(lineage.key_origins.difference(&label.transitive));
        Self {
            required_columns: columns_of(lineage, required_origins),
            label_columns: columns_of(lineage, label.transitive.iter().filter(|_| input.labels == LabelUse::Required)),
            computed_columns: columns_of(lineage, &lineage.computed),
            integer_sensitive: columns_of(lineage, &lineage.integer_sensitive),
            label_filters,
            requests_label_table,
            row_origins: &conditions | &identity.transitive,
            feature_origins: features.transitive,
            label_origins: label.transitive,
        }
    }

    /// Returns whether one side of a join supplies the label and no feature, while the other side supplies features.
    pub fn supplies_label(&self, join: &JoinUse, side: JoinSide) -> bool {
        let (input, other) = join.split(side);
        input.may_be_optional
            && !self.requests_label_table
            && self.label_origins.contains(&input.marker)
            && !self.feature_origins.contains(&input.marker)
            && self.feature_origins.contains(&other.marker)
    }

    /// Returns whether [`Self::supplies_label`] holds, and no key and no retained condition reads that side.
    pub fn only_supplies_label(&self, join: &JoinUse, side: JoinSide) -> bool {
        self.supplies_label(join, side) && !self.row_origins.contains(&join.split(side).0.marker)
    }
}

/// Returns the combined sources of the named output columns.
fn sources_of<'n>(lineage: &ColumnLineage, names: impl IntoIterator<Item = &'n String>) -> ValueSources {
    let names: HashSet<&String> = names.into_iter().collect();
    let mut merged = ValueSources::default();
    lineage.outputs.iter().filter(|(name, _)| names.contains(name)).for_each(|(_, sources)| merged.add(sources));
    merged
}

/// Returns the table columns among some origins.
pub(super) fn columns_of<'a, 'o>(lineage: &'a ColumnLineage, origins: impl IntoIterator<Item = &'o usize>) -> ColumnSet<'a> {
    let columns = origins.into_iter().filter_map(|origin| lineage.origins[*origin].as_ref());
    columns.map(|column| (column.table.as_str(), column.column.as_str())).collect()
}
