//! The `foreign_key` check: referential integrity against another table.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_sql_spec::PREPARED;

use super::{
    COLUMNS, CheckArguments, CheckCounts, CheckDefinition, CheckInput, CheckPlan, CheckPlanner, CheckVerdict, RowPredicate,
    plan_check, quote_identifier,
};
use crate::features::step::store_unchanged;

pub const KIND: CheckDefinition = CheckDefinition {
    name: "foreign_key",
    doc: "every combination of values in these columns exists in another table; nulls are ignored",
    keys: &[
        COLUMNS,
        define_parameter("to", ParameterRange::Text("a table"), ParameterDefault::Required, "the referenced table")
            .with_aliases(&["references"]),
        define_parameter(
            "key",
            ParameterRange::Columns,
            ParameterDefault::Depends("same as `columns`"),
            "the referenced columns, in the same order as `columns`",
        )
        .with_aliases(&["field", "to_columns"]),
    ],
    aliases: &["references", "relationships"],
    normalize: store_unchanged,
    input: |args, table| match ForeignKey::deserialize(args) {
        Ok(key) => CheckInput::Query(key.query(table.unwrap_or(PREPARED))),
        Err(_) => CheckInput::Rows,
    },
    plan: plan_check::<ForeignKey>,
};

/// Arguments of the `foreign_key` check. The field names are its keys in job files.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForeignKey {
    columns: Vec<String>,
    /// The referenced table.
    to: String,
    /// The referenced columns. Defaults to `columns`.
    #[serde(default)]
    key: Option<Vec<String>>,
}

impl ForeignKey {
    /// Pairs each checked column with the column that it references.
    fn column_pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.columns.iter().zip(self.key.as_ref().unwrap_or(&self.columns))
    }

    /// Returns a query for the rows that have no match in the referenced table.
    fn query(&self, table: &str) -> String {
        let not_null: Vec<String> =
            self.columns.iter().map(|column| format!("child.{} IS NOT NULL", quote_identifier(column))).collect();
        let join_conditions: Vec<String> = self
            .column_pairs()
            .map(|(column, key)| format!("parent.{} = child.{}", quote_identifier(key), quote_identifier(column)))
            .collect();
        format!(
            "SELECT * FROM {} AS child WHERE {} AND NOT EXISTS (SELECT 1 FROM {} AS parent WHERE {})",
            quote_identifier(table),
            not_null.join(" AND "),
            quote_identifier(&self.to),
            join_conditions.join(" AND ")
        )
    }
}

impl CheckArguments for ForeignKey {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        // `column_pairs` stops at the shorter list, so this detects any difference in length.
        if self.column_pairs().count() != self.key.as_ref().unwrap_or(&self.columns).len()
            || self.column_pairs().count() != self.columns.len()
        {
            planner.error(
                "`columns` and `key` have different lengths",
                "list one column of the referenced table in `key` for each entry in `columns`",
            );
        }
        let names = self.columns.iter().map(|column| format!("`{column}`")).collect::<Vec<_>>().join(", ");
        // The input query returns only the unmatched rows, so every row is a violation.
        CheckPlan::new(CheckCounts::Rows(vec![(String::new(), RowPredicate::AllRows)]), move |counts| CheckVerdict {
            violations: counts.rows,
            message: format!("rows whose {names} is not in `{}`: {}", self.to, counts.rows),
        })
    }
}
