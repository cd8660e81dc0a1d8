//! Generates the `FROM` clause: tables, subqueries and joins of every type, with equi-join conditions, other conditions
//! or both.

use super::expressions::NON_EQUI_COMPARISONS;
use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType;
use super::{QueryGenerator, Scope, ScopeTerm};

/// The maximum number of rows of a join. Larger joins are slow and find no additional bugs.
const MAX_JOIN_ROWS: u64 = 40_000;

/// The type of a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JoinType {
    Inner,
    Left,
    Right,
    Full,
    Semi,
    Anti,
}

impl JoinType {
    fn keywords(self) -> SqlFragment {
        match self {
            JoinType::Inner => SqlFragment::text(FragmentKind::Clause, "JOIN"),
            JoinType::Left => SqlFragment::text(FragmentKind::Clause, "LEFT JOIN"),
            JoinType::Right => SqlFragment::text(FragmentKind::Clause, "RIGHT JOIN"),
            JoinType::Full => SqlFragment::text(FragmentKind::Clause, "FULL JOIN"),
            JoinType::Semi => SqlFragment::per_dialect("LEFT SEMI JOIN", "SEMI JOIN"),
            JoinType::Anti => SqlFragment::per_dialect("LEFT ANTI JOIN", "ANTI JOIN"),
        }
    }
}

impl QueryGenerator {
    /// Generates the body of a `FROM` clause, with one to three relations.
    pub(super) fn generate_from_clause(&mut self) -> (SqlFragment, Scope) {
        let count = self.choose_weighted(&[(5, 1), (5, 2), (1, 3)]);
        let mut joined = self.relation(MAX_JOIN_ROWS);
        for _ in 1..count {
            let other = self.relation(MAX_JOIN_ROWS / joined.1.max_rows.max(1));
            joined = self.join(joined, other);
        }
        joined
    }

    /// Generates a table, CTE reference or subquery with at most `max_rows` rows.
    fn relation(&mut self, max_rows: u64) -> (SqlFragment, Scope) {
        let cte: Vec<usize> = (0..self.ctes.len()).filter(|at| self.ctes[*at].rows <= max_rows).collect();
        if let Some(at) = self.rng.pick(&cte)
            && self.rng.chance(600)
        {
            let cte = self.ctes[at].clone();
            let name = self.new_alias();
            let scope = subquery_scope(&name, &cte.kinds, cte.rows);
            return (SqlFragment::text(FragmentKind::Source, format!("{} AS {name}", cte.name)), scope);
        }
        if max_rows == MAX_JOIN_ROWS && self.should_nest(180) {
            let kinds = self.random_types(3);
            let (query, rows) = self.nested_query(&kinds);
            let name = self.new_alias();
            let piece = SqlFragment::template(
                FragmentKind::Source,
                "({}) AS {}",
                [query, SqlFragment::text(FragmentKind::Clause, name.clone())],
            );
            return (piece, subquery_scope(&name, &kinds, rows));
        }
        self.aliased_table(max_rows)
    }

    /// Picks a table with at most `max_rows` rows, or at most 10 if that is more, and gives it an alias.
    pub(super) fn aliased_table(&mut self, max_rows: u64) -> (SqlFragment, Scope) {
        let fitting: Vec<usize> = (0..self.tables.len()).filter(|at| self.tables[*at].rows() <= max_rows.max(10)).collect();
        let candidates = [0, 1].map(|_| self.rng.pick(&fitting).unwrap_or(0));
        // Prefer the larger candidate, because small and empty tables find fewer bugs.
        let larger = candidates.into_iter().max_by_key(|at| self.tables[*at].rows()).unwrap_or(0);
        let table = self.tables[if self.rng.chance(750) { larger } else { candidates[0] }].clone();
        let name = self.new_alias();
        let columns = table.columns();
        let atom = |(column, kind): &(String, GeneratedType)| ScopeTerm {
            fragment: SqlFragment::text(FragmentKind::Value(*kind), format!("{name}.{column}")),
            kind: *kind,
            is_unqualified: false,
        };
        let scope = Scope {
            terms: columns.iter().map(atom).collect(),
            unique_key: vec![format!("{name}.{}", columns[0].0)],
            max_rows: table.rows(),
            unqualified_names: vec!["k", "g"],
            has_base_table: true,
            ..Scope::default()
        };
        (SqlFragment::text(FragmentKind::Source, format!("{} AS {name}", table.name)), scope)
    }

    fn join(&mut self, left: (SqlFragment, Scope), right: (SqlFragment, Scope)) -> (SqlFragment, Scope) {
        use JoinType::{Anti, Full, Inner, Left, Right, Semi};
        let join = self.choose_weighted(&[(5, Inner), (5, Left), (3, Right), (3, Full), (1, Semi), (1, Anti)]);
        let shared: Vec<&str> =
            left.1.unqualified_names.iter().copied().filter(|name| right.1.unqualified_names.contains(name)).collect();
        if !shared.is_empty() && !matches!(join, Semi | Anti) && self.rng.chance(220) {
            return self.join_using(join, left, right, &shared);
        }
        if join == Inner && self.rng.chance(150) {
            return (
                SqlFragment::template(FragmentKind::Source, "{} CROSS JOIN {}", [left.0, right.0]),
                joined_scope(left.1, right.1),
            );
        }
        let on = match left.1.has_base_table && right.1.has_base_table {
            true => {
                self.join_condition(&left.1.clone().without_unqualified_names(), &right.1.clone().without_unqualified_names())
            }
            false => self.join_condition(&left.1, &right.1),
        };
        let piece = SqlFragment::template(FragmentKind::Source, "{} {} {} ON {}", [left.0, join.keywords(), right.0, on]);
        let scope = if matches!(join, Semi | Anti) { left.1 } else { joined_scope(left.1, right.1) };
        (piece, scope)
    }

    /// Generates an `ON` condition from equalities, other predicates or both.
    fn join_condition(&mut self, left: &Scope, right: &Scope) -> SqlFragment {
        let keys = self.choose_weighted(&[(6, 1), (3, 0), (1, 2)]);
        let mut conditions: Vec<SqlFragment> = (0..keys).map(|_| self.key_equality(left, right)).collect();
        if keys == 0 || self.rng.chance(400) {
            let extra = match self.rng.below(4) {
                0 => self.predicate(&joined_scope(left.clone(), right.clone()), 1),
                _ => self.comparison(left, right, NON_EQUI_COMPARISONS),
            };
            conditions.push(extra);
        }
        let use_or = keys > 0 && conditions.len() > 1 && self.rng.chance(120);
        SqlFragment::list(if use_or { " OR " } else { " AND " }, conditions)
    }

    /// Generates an equality between the two scopes, usually on the key column `k`.
    pub(super) fn key_equality(&mut self, left: &Scope, right: &Scope) -> SqlFragment {
        let key = |scope: &Scope| scope.terms_of_type(GeneratedType::Int).find(|atom| is_key_column(atom)).cloned();
        let kind = FragmentKind::Value(GeneratedType::Bool);
        match (key(left), key(right)) {
            (Some(a), Some(b)) if self.rng.chance(700) => SqlFragment::template(kind, "({} = {})", [a.fragment, b.fragment]),
            _ => self.comparison(left, right, &["({} = {})"]),
        }
    }

    /// Generates a `USING` or `NATURAL` join, whose join columns appear only once in the output.
    fn join_using(
        &mut self,
        join: JoinType,
        left: (SqlFragment, Scope),
        right: (SqlFragment, Scope),
        shared: &[&'static str],
    ) -> (SqlFragment, Scope) {
        let natural = left.1.unqualified_names == right.1.unqualified_names && shared.len() == 2 && self.rng.chance(250);
        let names = if natural || self.rng.chance(200) { shared.to_vec() } else { vec![shared[0]] };
        let keywords = join.keywords();
        let piece = if natural {
            SqlFragment::template(FragmentKind::Source, "{} NATURAL {} {}", [left.0, keywords, right.0])
        } else {
            let names = SqlFragment::text(FragmentKind::Clause, names.join(", "));
            SqlFragment::template(FragmentKind::Source, "{} {} {} USING ({})", [left.0, keywords, right.0, names])
        };
        let mut scope = joined_scope(left.1, right.1);
        if self.rng.chance(700) {
            scope.terms.retain(|atom| !is_key_column(atom));
        }
        let first_join_column = scope.terms.len();
        scope.terms.extend(names.iter().map(|name| {
            let kind = if *name == "k" { GeneratedType::Int } else { GeneratedType::Text };
            ScopeTerm { fragment: SqlFragment::text(FragmentKind::Value(kind), *name), kind, is_unqualified: true }
        }));
        // In half of the cases, prefer the merged join columns, which are what this join type tests.
        scope.preferred_from = if self.rng.chance(500) { first_join_column } else { 0 };
        (piece, Scope { unqualified_names: names, ..scope })
    }
}

fn is_key_column(atom: &ScopeTerm) -> bool {
    let text = atom.fragment.to_sql(super::TargetDialect::DataFusion);
    text.ends_with(".k") || text.ends_with(".g")
}

/// Returns the scope of a subquery. Its rows are ordered by all of its columns together.
fn subquery_scope(name: &str, kinds: &[GeneratedType], rows: u64) -> Scope {
    let columns: Vec<String> = (0..kinds.len()).map(|at| format!("{name}.c{at}")).collect();
    let atom = |(column, kind): (&String, &GeneratedType)| ScopeTerm {
        fragment: SqlFragment::text(FragmentKind::Value(*kind), column.clone()),
        kind: *kind,
        is_unqualified: false,
    };
    Scope {
        terms: columns.iter().zip(kinds).map(atom).collect(),
        unique_key: columns,
        max_rows: rows,
        may_have_duplicates: true,
        ..Scope::default()
    }
}

impl Scope {
    /// Removes the unqualified column names, which are ambiguous between two tables.
    fn without_unqualified_names(mut self) -> Self {
        self.terms.retain(|atom| !atom.is_unqualified);
        self
    }
}

/// Returns the scope of a join of two relations.
pub(super) fn joined_scope(left: Scope, right: Scope) -> Scope {
    let is_ambiguous = left.has_base_table && right.has_base_table;
    let (left, right) =
        if is_ambiguous { (left.without_unqualified_names(), right.without_unqualified_names()) } else { (left, right) };
    Scope {
        terms: [left.terms, right.terms].concat(),
        preferred_from: 0,
        unique_key: [left.unique_key, right.unique_key].concat(),
        may_have_duplicates: left.may_have_duplicates || right.may_have_duplicates,
        max_rows: left.max_rows.max(1) * right.max_rows.max(1),
        unqualified_names: if is_ambiguous { Vec::new() } else { [left.unqualified_names, right.unqualified_names].concat() },
        has_base_table: left.has_base_table || right.has_base_table,
    }
}
