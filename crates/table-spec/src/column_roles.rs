//! Column roles: the target, the key, the weight and the other columns that are not features.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_numeric::target_transform::TargetTransform;

/// Roles of prepared columns. A role column is never a feature.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ColumnRoles {
    /// The label column.
    pub target: Option<String>,
    /// The function that a regression applies to the target before training, and inverts in every prediction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_transform: Option<TargetTransform>,
    /// The target value of the positive class, for binary targets other than 0/1 and booleans.
    pub positive: Option<Value>,
    /// Columns that identify a row. Several columns form a composite key.
    pub key: Vec<String>,
    /// Event time.
    pub time: Option<String>,
    /// Group column. All rows of a group are assigned to the same split.
    pub group: Option<String>,
    /// Query ID for learning to rank. All rows of a query are in the same shard and the same split.
    pub query: Option<String>,
    /// The user of a rating, for a recommender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The item of a rating, for a recommender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// The transaction or sequence, for pattern mining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<String>,
    /// The first vertex of an edge, for graph clustering.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The second vertex of an edge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    /// For survival analysis, 1 if the event occurred at the target time, and 0 if the row is censored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// Non-negative row weight.
    pub weight: Option<String>,
    /// Added to the linear predictor.
    pub offset: Option<String>,
    /// Integer columns that hold category codes.
    pub categorical: Vec<String>,
    /// Columns that are retained but never used as features. A name may be a pattern such as `prefix_*`.
    pub ignore: Vec<String>,
}

impl ColumnRoles {
    /// Returns the roles whose columns a learner reads as keys instead of features, each with its column.
    pub fn learner_key_roles(&self) -> [(&'static str, &Option<String>); 5] {
        [
            ("user", &self.user),
            ("item", &self.item),
            ("items", &self.items),
            ("source", &self.source),
            ("destination", &self.destination),
        ]
    }

    /// Returns the columns that have one of these roles.
    pub fn learner_keys(&self) -> impl Iterator<Item = &String> {
        self.learner_key_roles().into_iter().flat_map(|(_, column)| column)
    }

    /// Returns whether `ignore` has a column's name, or a pattern that matches it.
    pub fn ignores(&self, column: &str) -> bool {
        self.ignore.iter().any(|name| name == column || name.strip_suffix('*').is_some_and(|prefix| column.starts_with(prefix)))
    }

    /// Returns the user or the item column.
    pub fn recommender_column(&self, side: MatrixSide) -> Option<&String> {
        [&self.user, &self.item][side as usize].as_ref()
    }
}

impl ColumnRoles {
    /// Returns the column whose groups stay together, both in the split and in the cross-fitting folds of an encoder.
    pub fn split_group(&self) -> Option<&str> {
        self.query.as_deref().or(self.group.as_deref())
    }
}
