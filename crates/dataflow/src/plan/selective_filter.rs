//! Distributed execution of a selective filter over a large table, so that all workers share the scan.
//!
//! The distributed query engine writes the same rows, in the same canonical order and with the same row IDs, as the
//! shard writer does in a single task.

use std::sync::Arc;

use crate::dataset::Dataset;
use crate::plan::{DatasetPlan, DistributedQuery, RequiredPass};
use sheaf_formats::source::{DatasetSource, QueryTable};
use sheaf_sql::physical::estimate_row_width;
use sheaf_sql::sql;

/// The size of a table's files, in bytes, up to which one task is faster than a shuffle.
const ONE_TASK_BYTES: u64 = 16 << 20;

impl DatasetPlan {
    /// Returns this row-wise plan as a query for the query engine, and the estimated size of its result in bytes.
    ///
    /// `counted` is the dataset with the counts of its filter. Returns `None` if the table is small enough for one task.
    pub fn as_distributed_filter(&self, counted: &Dataset) -> Option<(Self, u64)> {
        let file_bytes = counted.files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
        if counted.source != DatasetSource::Parquet || file_bytes <= ONE_TASK_BYTES {
            return None;
        }
        let table = QueryTable {
            name: counted.table.clone(),
            csv: None,
            format: None,
            surveyed: None,
            stated: None,
            files: counted.files.clone(),
            columns: counted.table_columns.clone(),
        };
        let (path, text) = match &counted.sql {
            Some(text) => ("prepare".to_owned(), text.clone()),
            None => {
                let last = counted.views.last().map_or(&counted.table, |view| &view.name);
                (format!("tables.{last}"), sql::select_all_sql(last))
            }
        };
        let general = DistributedQuery { text, path, params: counted.params.clone(), now_ns: self.now_ns, single_task: None };
        // Models record the fingerprint of their data, which must not depend on how the rows were written.
        let (source, origin) = (DatasetSource::Query(vec![table]), Some(counted.fingerprint()));
        let dataset = Dataset { source, origin, files: Vec::new(), units: Vec::new(), ..counted.clone() };
        let result_bytes = counted.rows().saturating_mul(estimate_row_width(&self.schema) as u64);
        Some((Self { dataset, needs: RequiredPass::Query, general: Some(Arc::new(general)), ..self.clone() }, result_bytes))
    }
}
