//! Normalizes join types to those that DataFusion supports, and rejects the others with a suggested equivalent.

use datafusion::sql::sqlparser::ast::{JoinConstraint, JoinOperator, TableFactor, TableWithJoins};

use super::SyntaxRejection;

/// Returns the tables of a FROM clause, including those of joins in parentheses that have no alias.
pub(super) fn list_tables(from: &mut [TableWithJoins]) -> Vec<&mut TableFactor> {
    let mut tables = Vec::new();
    for TableWithJoins { relation, joins } in from {
        for table in std::iter::once(relation).chain(joins.iter_mut().map(|join| &mut join.relation)) {
            match table {
                TableFactor::NestedJoin { table_with_joins, alias: None } => {
                    tables.extend(list_tables(std::slice::from_mut(&mut **table_with_joins)));
                }
                other => tables.push(other),
            }
        }
    }
    tables
}

/// Normalizes the join types of a FROM clause.
pub(super) fn normalize_join_types(from: &mut [TableWithJoins]) -> Result<(), SyntaxRejection> {
    for tables in from {
        normalize_nested_join(&mut tables.relation)?;
        for join in &mut tables.joins {
            normalize_nested_join(&mut join.relation)?;
            normalize_join_operator(&mut join.join_operator)?;
        }
    }
    Ok(())
}

fn normalize_nested_join(table: &mut TableFactor) -> Result<(), SyntaxRejection> {
    match table {
        TableFactor::NestedJoin { table_with_joins, .. } => normalize_join_types(std::slice::from_mut(table_with_joins)),
        TableFactor::Pivot { table, .. } | TableFactor::Unpivot { table, .. } => normalize_nested_join(table),
        _ => Ok(()),
    }
}

fn normalize_join_operator(operator: &mut JoinOperator) -> Result<(), SyntaxRejection> {
    use JoinOperator as J;
    let reject = |join_kind: &str, hint: &str| Err((format!("{join_kind} is not supported yet"), hint.to_owned()));
    match operator {
        J::Semi(on) => *operator = J::LeftSemi(std::mem::replace(on, JoinConstraint::None)),
        J::Anti(on) => *operator = J::LeftAnti(std::mem::replace(on, JoinConstraint::None)),
        J::CrossJoin(on) if *on != JoinConstraint::None => return reject("CROSS JOIN with ON or USING", "write JOIN"),
        J::CrossApply => return reject("CROSS APPLY", "write JOIN LATERAL (…) AS name ON true"),
        J::OuterApply => return reject("OUTER APPLY", "write LEFT JOIN LATERAL (…) AS name ON true"),
        J::StraightJoin(_) => return reject("STRAIGHT_JOIN", "write JOIN"),
        J::ArrayJoin | J::LeftArrayJoin | J::InnerArrayJoin => return reject("ARRAY JOIN", "write CROSS JOIN UNNEST(…)"),
        _ => {}
    }
    Ok(())
}
