//! Adds the features that LIBSVM files never mention. In that format an absent feature is 0, not missing.

use std::collections::{BTreeSet, HashSet};

use sheaf_data_formats::table::OpenTable;
use sheaf_data_formats::types::ColumnSpec;
use sheaf_job_spec::Job;
use sheaf_table_spec::TableFormat;

/// Gives each LIBSVM table the features that it had in training. If the job combines tables with `UNION ALL BY NAME`,
/// as it does when each data split comes from its own table, each also gets the features of the other LIBSVM tables.
pub(super) fn add_absent_features(job: &Job, tables: &mut [(String, OpenTable)]) {
    // LIBSVM feature N is the column `fN`.
    let feature_index = |name: &String| name.strip_prefix('f')?.parse::<usize>().ok();
    let mut sql_texts = job.prepare.iter().chain(job.tables.iter().flat_map(|table| &table.sql));
    let is_combined = sql_texts.any(|sql| sql.to_ascii_uppercase().contains("UNION ALL BY NAME"));
    let combined_tables = tables.iter().filter(|(_, table)| is_combined && table.format == TableFormat::Libsvm);
    let shared_features: BTreeSet<usize> =
        combined_tables.flat_map(|(_, table)| &table.columns).filter_map(|column| feature_index(&column.name)).collect();

    for (name, table) in tables.iter_mut().filter(|(_, table)| table.format == TableFormat::Libsvm) {
        let training_columns = job.tables.iter().filter(|spec| spec.name == *name).flat_map(|spec| spec.types.keys());
        let required_features: BTreeSet<usize> =
            training_columns.filter_map(feature_index).chain(shared_features.iter().copied()).collect();
        let present_features: HashSet<usize> = table.columns.iter().filter_map(|column| feature_index(&column.name)).collect();
        let absent_features = required_features.into_iter().filter(|feature| !present_features.contains(feature));
        // Partition columns come last.
        let end = table.columns.len() - table.partitions.columns.len();
        table
            .columns
            .splice(end..end, absent_features.map(|feature| ColumnSpec::new(format!("f{feature}"), "float64".to_owned())));
    }
}
