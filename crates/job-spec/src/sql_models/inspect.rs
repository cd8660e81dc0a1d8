//! `ML.WEIGHTS`, `ML.GLOBAL_EXPLAIN` and `ML.CENTROIDS`: the queries of their results.

use std::collections::BTreeMap;

use sheaf_table_spec::{TableSpec, quote_identifier, quote_literal};

use crate::Job;

/// Returns the query that lists the coefficients of a linear model.
pub fn select_weights(intercept: Option<f64>, coefficients: BTreeMap<String, f64>) -> String {
    let terms = coefficients.into_iter().chain(intercept.map(|value| ("__INTERCEPT__".to_owned(), value)));
    let rows: Vec<String> = terms.map(|(name, weight)| format!("({}, '{weight:?}')", quote_literal(&name))).collect();
    format!("SELECT column1 AS processed_input, CAST(column2 AS DOUBLE) AS weight FROM (VALUES {})", rows.join(", "))
}

/// Returns the query of each feature's mean absolute attribution in the rows of `training_job`, whose tables and
/// parameters it adds to `base`.
pub fn select_attributions(version: &str, training_job: Job, base: &mut Job) -> String {
    let select_last_table = training_job.tables.last().map(|table| format!("SELECT * FROM {}", quote_identifier(&table.name)));
    for table in training_job.tables {
        if base.tables.iter().all(|own| own.name != table.name) {
            base.tables.push(table);
        }
    }
    for (name, value) in training_job.params {
        base.params.entry(name).or_insert(value);
    }
    let rows = format!("ml_explained_rows_{}", base.tables.len());
    base.tables.push(TableSpec::view(&rows, training_job.prepare.or(select_last_table).unwrap_or_default()));
    format!(
        "SELECT entry['feature'] AS feature, avg(abs(entry['attribution'])) AS attribution \
         FROM (SELECT unnest(predict_attributions('{version}', *)['top_feature_attributions']) AS entry FROM {rows}) \
         GROUP BY 1"
    )
}

/// Returns the query of a row for each cluster and feature. The coordinates `feature=category` of a feature form a list.
pub fn select_centroids(centers: &[BTreeMap<String, f64>]) -> String {
    let mut rows = Vec::new();
    for (index, center) in centers.iter().enumerate() {
        for (name, value) in center {
            let (feature, category) = name.split_once('=').unwrap_or((name.as_str(), ""));
            let names = [feature, category].map(quote_literal).join(", ");
            rows.push(format!("({}, {names}, {}, '{value:?}')", index + 1, name.contains('=')));
        }
    }
    format!(
        "SELECT centroid_id, feature, max(CAST(coordinate AS DOUBLE)) FILTER (WHERE NOT is_category) AS numerical_value, \
         coalesce(array_agg(named_struct('category', category, 'value', CAST(coordinate AS DOUBLE)) ORDER BY category) \
         FILTER (WHERE is_category), []) AS categorical_value \
         FROM (VALUES {}) AS coordinates(centroid_id, feature, category, is_category, coordinate) GROUP BY 1, 2",
        rows.join(", ")
    )
}
