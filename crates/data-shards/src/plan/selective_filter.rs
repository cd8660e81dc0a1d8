//! Distributed execution of a selective filter over a large table, so that all workers share the scan.
//!
//! The rows that pass a selective filter are materialized. The distributed query engine writes the same rows, in the
//! same order and with the same row IDs, as a single task would.

use std::sync::Arc;

use sheaf_data_formats::source::{DatasetSource, QueryTable};
use sheaf_sql_core::size_estimate::estimate_row_width;
use sheaf_sql_planner::frontend;

use crate::Dataset;
use crate::plan::{DatasetPlan, DistributedQuery, RequiredPass};

/// The size of a table's files, in bytes, up to which one task is faster than a shuffle.
const MAX_SINGLE_TASK_BYTES: u64 = 16 << 20;

impl DatasetPlan {
    /// Returns this row-wise plan as a query for the query engine, and the estimated size of its result in bytes.
    ///
    /// `counted_dataset` is the dataset with the row counts of its filter. Returns `None` if the table is not Parquet
    /// or is small enough for one task, which can write only shards.
    pub fn as_distributed_filter(&self, counted_dataset: &Dataset, writes_output: bool) -> Option<(Self, u64)> {
        let file_bytes = counted_dataset.files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
        if counted_dataset.source != DatasetSource::Parquet || (file_bytes <= MAX_SINGLE_TASK_BYTES && !writes_output) {
            return None;
        }
        let table = QueryTable {
            name: counted_dataset.table.clone(),
            csv: None,
            format: None,
            spark_reader: None,
            inference_stats: None,
            metadata_columns: None,
            files: counted_dataset.files.clone(),
            columns: counted_dataset.table_columns.clone(),
        };
        let (path, sql_text) = match &counted_dataset.sql {
            Some(sql_text) => ("prepare".to_owned(), sql_text.clone()),
            None => {
                let last_table = counted_dataset.views.last().map_or(&counted_dataset.table, |view| &view.name);
                (format!("tables.{last_table}"), frontend::select_all_sql(last_table))
            }
        };
        let query = DistributedQuery {
            text: sql_text,
            path,
            params: counted_dataset.params.clone(),
            now_ns: self.now_ns,
            functions: counted_dataset.functions.clone(),
            sql_models: Default::default(),
            single_task: None,
            is_ordered: false,
            max_batch_rows: sheaf_data_formats::types::has_binary(&self.schema).then_some(counted_dataset.shard_rows as usize),
        };
        // Models record the fingerprint of their data, which must not depend on how the rows were written.
        let (source, origin) = (DatasetSource::Query(vec![table]), Some(counted_dataset.fingerprint()));
        let dataset = Dataset { source, origin, files: Vec::new(), units: Vec::new(), ..counted_dataset.clone() };
        let result_bytes = counted_dataset.rows().saturating_mul(estimate_row_width(&self.schema) as u64);
        Some((
            Self { dataset, required_pass: RequiredPass::Query, distributed_query: Some(Arc::new(query)), ..self.clone() },
            result_bytes,
        ))
    }
}
