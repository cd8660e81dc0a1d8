//! Database scans: the columns and rows of a database table that a query needs.
//!
//! The query keeps its own filters and limits, so a driver applies only the parts on which its database agrees with Sheaf.

use serde::{Deserialize, Serialize};

use crate::types::ColumnSpec;

/// The part of a table to extract. The default selects only the columns, and gives those without a supported type as text.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DatabaseScan {
    /// All columns of the table, each with whether it is needed. The others may be filled with nulls.
    pub columns: Vec<(ColumnSpec, bool)>,
    /// The condition that each needed row meets.
    pub condition: Option<RowCondition>,
    /// The number of rows that is enough, provided that they all meet the condition.
    pub limit: Option<u64>,
}

impl DatabaseScan {
    /// Returns whether the values of a column are needed.
    pub fn needs(&self, name: &str) -> bool {
        self.columns.iter().any(|(column, is_needed)| *is_needed && column.name == name)
    }
}

/// A condition without negation, so leaving out an operand of `And` only admits more rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RowCondition {
    /// All operands are true.
    And(Vec<RowCondition>),
    /// Some operand is true.
    Or(Vec<RowCondition>),
    /// A test of the column with this name.
    Column(String, ColumnTest),
}

/// A test of one value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ColumnTest {
    /// The value is null.
    IsNull,
    /// The value is not null.
    IsNotNull,
    /// A comparison with the text of a value of the column's own type.
    Compare(Comparison, String),
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Returns the operator in SQL.
    pub fn symbol(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::NotEqual => "<>",
            Self::Less => "<",
            Self::LessOrEqual => "<=",
            Self::Greater => ">",
            Self::GreaterOrEqual => ">=",
        }
    }
}

impl RowCondition {
    /// Returns the SQL of the parts that `render_test` accepts, if any. Clears `is_exact` if that may admit more rows.
    ///
    /// `values` are those of the placeholders, to which `render_test` adds its own.
    pub fn render<V>(
        &self,
        values: &mut Vec<V>,
        is_exact: &mut bool,
        render_test: &impl Fn(&str, &ColumnTest, &mut Vec<V>) -> Option<String>,
    ) -> Option<String> {
        let value_count = values.len();
        let mut render = |operand: &Self| operand.render(values, is_exact, render_test);
        let sql = match self {
            Self::And(operands) => Some(operands.iter().filter_map(&mut render).collect::<Vec<_>>().join(" AND ")),
            Self::Or(operands) => operands.iter().map(&mut render).collect::<Option<Vec<_>>>().map(|parts| parts.join(" OR ")),
            Self::Column(name, test) => render_test(name, test, values),
        };
        let sql = sql.filter(|sql| !sql.is_empty());
        if sql.is_none() {
            values.truncate(value_count);
            *is_exact = false;
        }
        sql.map(|sql| format!("({sql})"))
    }
}
