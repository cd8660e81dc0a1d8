//! Adds the features that LIBSVM files never mention. In that format an absent feature is 0, not missing.

use std::collections::{BTreeSet, HashSet};

use sheaf_formats::table::OpenTable;
use sheaf_formats::types::ColumnSpec;
use sheaf_job::{Job, TableFormat};

/// Gives each LIBSVM table the features that it had in training. If the job combines tables by column name, as a split
/// by tables does, each also gets the features of the other LIBSVM tables.
pub(super) fn add_absent_features(job: &Job, tables: &mut [(String, OpenTable)]) {
    let index = |name: &String| name.strip_prefix('f')?.parse::<usize>().ok();
    let mut texts = job.prepare.iter().chain(job.tables.iter().flat_map(|table| &table.sql));
    let is_combined = texts.any(|sql| sql.to_ascii_uppercase().contains("UNION ALL BY NAME"));
    let combined = tables.iter().filter(|(_, table)| is_combined && table.format == TableFormat::Libsvm);
    let shared: BTreeSet<usize> =
        combined.flat_map(|(_, table)| &table.columns).filter_map(|column| index(&column.name)).collect();

    for (name, table) in tables.iter_mut().filter(|(_, table)| table.format == TableFormat::Libsvm) {
        let trained = job.tables.iter().filter(|own| own.name == *name).flat_map(|own| own.types.keys());
        let wanted: BTreeSet<usize> = trained.filter_map(index).chain(shared.iter().copied()).collect();
        let present: HashSet<usize> = table.columns.iter().filter_map(|column| index(&column.name)).collect();
        let absent = wanted.into_iter().filter(|feature| !present.contains(feature));
        // Partition columns come last.
        let end = table.columns.len() - table.partitions.columns.len();
        table
            .columns
            .splice(end..end, absent.map(|feature| ColumnSpec { name: format!("f{feature}"), kind: "float64".to_owned() }));
    }
}
