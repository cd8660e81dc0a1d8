//! Normalizes join types to those that DataFusion supports, and rejects the others with a suggested equivalent.

use datafusion::sql::sqlparser::ast::{JoinConstraint, JoinOperator, TableFactor, TableWithJoins};

use super::Refused;

/// Normalizes the join types of a FROM clause.
pub(super) fn name(from: &mut [TableWithJoins]) -> Result<(), Refused> {
    for tables in from {
        nested(&mut tables.relation)?;
        for join in &mut tables.joins {
            nested(&mut join.relation)?;
            operator(&mut join.join_operator)?;
        }
    }
    Ok(())
}

fn nested(table: &mut TableFactor) -> Result<(), Refused> {
    match table {
        TableFactor::NestedJoin { table_with_joins, .. } => name(std::slice::from_mut(table_with_joins)),
        _ => Ok(()),
    }
}

fn operator(operator: &mut JoinOperator) -> Result<(), Refused> {
    use JoinOperator as J;
    let refused = |what: &str, remedy: &str| Err((format!("{what} is not supported yet"), remedy.to_owned()));
    match operator {
        J::Semi(on) => *operator = J::LeftSemi(std::mem::replace(on, JoinConstraint::None)),
        J::Anti(on) => *operator = J::LeftAnti(std::mem::replace(on, JoinConstraint::None)),
        J::CrossJoin(on) if *on != JoinConstraint::None => return refused("CROSS JOIN with ON or USING", "write JOIN"),
        J::CrossApply => return refused("CROSS APPLY", "write JOIN LATERAL (…) AS name ON true"),
        J::OuterApply => return refused("OUTER APPLY", "write LEFT JOIN LATERAL (…) AS name ON true"),
        J::AsOf { .. } => return refused("ASOF JOIN", "join on the key and the time, and keep one row with DISTINCT ON"),
        J::StraightJoin(_) => return refused("STRAIGHT_JOIN", "write JOIN"),
        J::ArrayJoin | J::LeftArrayJoin | J::InnerArrayJoin => return refused("ARRAY JOIN", "write CROSS JOIN UNNEST(…)"),
        _ => {}
    }
    Ok(())
}
