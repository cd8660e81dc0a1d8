//! Scoring input: describes the rows that a model scores to the planner ([`ScoringInput`]).

use sheaf_job::{CsvOptions, Job, LabelUse, ScoringInput, TrainingTable};

use crate::convert::default_spelling;
use crate::fitted_pipeline::Pipeline;
use crate::reading::{TableReading, TextReading};
use crate::sql::whole_table;

/// Marks a job as one that prepares rows for a model. `read` tells how training read the tables, and `features` holds
/// the name and type name of each prepared column that the model depends on.
pub fn set_input(job: &mut Job, read: &[TableReading], features: &[(String, String)], labels: LabelUse) {
    let trained = |table: &TableReading| TrainingTable {
        name: table.name.clone(),
        columns: table.columns.iter().map(|column| (column.name.clone(), column.kind.clone())).collect(),
        text: training_spelling(std::slice::from_ref(table)),
    };
    let mut tables: Vec<TrainingTable> = read.iter().map(trained).collect();

    // A table that training did not read holds prepared rows if it reaches the model without SQL, as it does with
    // `sheaf predict --input`, `predict.from` and imported models.
    let last = job.tables.last().map(|table| table.name.clone()).unwrap_or_default();
    let direct = [job.prepare.is_none().then_some(&last), job.predict.as_ref().and_then(|section| section.from.as_ref())];
    for table in &mut job.tables {
        if direct.contains(&Some(&table.name)) && table.sql.is_none() && table.types.is_empty() {
            table.types = features.iter().cloned().collect();
            tables.retain(|known| known.name != table.name);
            tables.push(TrainingTable { name: table.name.clone(), columns: features.to_vec(), text: training_spelling(read) });
        }
    }
    let query = job.prepare.clone().unwrap_or_else(|| whole_table(&last));
    let features = features.iter().map(|(name, _)| name.clone()).collect();
    job.scoring = Some(Box::new(ScoringInput { query, features, keep: Vec::new(), tables, labels }));
}

/// Returns the name and type name of each prepared column that a fitted pipeline reads, including its offset.
pub fn pipeline_features(pipeline: &Pipeline) -> Vec<(String, String)> {
    let offset = pipeline.offset.iter().filter(|offset| pipeline.inputs.iter().all(|(name, _)| name != *offset));
    pipeline.inputs.iter().cloned().chain(offset.map(|name| (name.clone(), "float64".to_owned()))).collect()
}

/// Returns the parsing options of the CSV table that a model was trained on, if there was exactly one table, and
/// otherwise the defaults.
pub fn training_spelling(read: &[TableReading]) -> CsvOptions {
    match read {
        [table] => table.csv.as_ref().map_or_else(default_spelling, TextReading::of_values),
        _ => default_spelling(),
    }
}
