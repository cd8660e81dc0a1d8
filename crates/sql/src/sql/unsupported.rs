//! Detects syntax that the parser accepts but the planner does not, and suggests what to write instead. DataFusion's
//! own errors for it are dumps of the syntax tree.

use datafusion::sql::sqlparser::ast::{Expr, Select, TableFactor};

const PIVOT: &str = "PIVOT";
const UNPIVOT: &str = "UNPIVOT";
const LATERAL_VIEW: &str = "LATERAL VIEW";
const JSON_PATH: &str = "the JSON path operator `:`";
pub(super) const TABLESAMPLE: &str = "TABLESAMPLE";
pub(super) const GROUP_BY_MODIFIER: &str = "a modifier after GROUP BY";

/// Returns the name of an unsupported kind of table.
pub(super) fn unsupported_table(factor: &TableFactor) -> Option<&'static str> {
    match factor {
        TableFactor::Pivot { .. } => Some(PIVOT),
        TableFactor::Unpivot { .. } => Some(UNPIVOT),
        TableFactor::MatchRecognize { .. } => Some("MATCH_RECOGNIZE"),
        TableFactor::JsonTable { .. } => Some("JSON_TABLE"),
        TableFactor::OpenJsonTable { .. } => Some("OPENJSON"),
        TableFactor::XmlTable { .. } => Some("XMLTABLE"),
        TableFactor::SemanticView { .. } => Some("SEMANTIC_VIEW"),
        _ => None,
    }
}

/// Returns the name of an unsupported clause of a SELECT.
pub(super) fn unsupported_select_clause(select: &Select) -> Option<&'static str> {
    (!select.lateral_views.is_empty()).then_some(LATERAL_VIEW)
}

/// Returns the name of an unsupported kind of expression.
pub(super) fn unsupported_expression(expr: &Expr) -> Option<&'static str> {
    match expr {
        Expr::JsonAccess { .. } => Some(JSON_PATH),
        Expr::Collate { .. } => Some("COLLATE"),
        Expr::Convert { .. } => Some("CONVERT"),
        Expr::InUnnest { .. } => Some("IN UNNEST"),
        Expr::IsNormalized { .. } => Some("IS NORMALIZED"),
        Expr::MatchAgainst { .. } => Some("MATCH … AGAINST"),
        Expr::MemberOf(_) => Some("MEMBER OF"),
        _ => None,
    }
}

/// Returns the hint for the unsupported syntax with this name.
pub(super) fn hint(name: &str) -> &'static str {
    match name {
        PIVOT => "write one aggregate per value with GROUP BY: sum(x) FILTER (WHERE c = 'a') AS a",
        UNPIVOT => "write one SELECT per column, and combine them with UNION ALL",
        LATERAL_VIEW => "write unnest(list) in the SELECT list",
        JSON_PATH => "read a field of a struct as `column['field']`",
        TABLESAMPLE => "for a reproducible sample of 10%, write WHERE hash_random(7, id) < 0.1",
        GROUP_BY_MODIFIER => "write GROUP BY ROLLUP (a, b) or GROUP BY CUBE (a, b)",
        _ => "remove it; the SQL must be a single SELECT over the job's tables",
    }
}
