//! Scoring input: describes the rows that a model scores to the planner ([`ScoringInput`]).

use sheaf_data_formats::convert::default_parse_options;
use sheaf_data_formats::read_options::TableReadOptions;
use sheaf_job_spec::Job;
use sheaf_sql_planner::frontend::select_all_sql;
use sheaf_table_spec::{CsvOptions, LabelUse, ScoringInput, TrainingTable};

use crate::fitted::fitted_pipeline::FeaturePipeline;

/// Marks a job as one that prepares rows for a model to score. `read_options` specifies how the tables were read in
/// training, and `features` holds the name and type name of each prepared column that the model depends on.
pub fn set_scoring_input(job: &mut Job, read_options: &[TableReadOptions], features: &[(String, String)], labels: LabelUse) {
    let to_training_table = |table: &TableReadOptions| TrainingTable {
        name: table.name.clone(),
        columns: table.columns.iter().map(|column| (column.name.clone(), column.kind.clone())).collect(),
        csv_options: training_parse_options(std::slice::from_ref(table)),
    };
    let mut tables: Vec<TrainingTable> = read_options.iter().map(to_training_table).collect();

    // A table that training did not read holds prepared rows if it reaches the model without SQL, as it does with
    // `sheaf predict --input`, `predict.from` and imported models.
    let last_table = job.tables.last().map(|table| table.name.clone()).unwrap_or_default();
    let direct_inputs =
        [job.prepare.is_none().then_some(&last_table), job.predict.as_ref().and_then(|section| section.from.as_ref())];
    for table in &mut job.tables {
        if direct_inputs.contains(&Some(&table.name)) && table.sql.is_none() && table.types.is_empty() {
            table.types = features.iter().cloned().collect();
            tables.retain(|existing| existing.name != table.name);
            tables.push(TrainingTable {
                name: table.name.clone(),
                columns: features.to_vec(),
                csv_options: training_parse_options(read_options),
            });
        }
    }
    let query = job.prepare.clone().unwrap_or_else(|| select_all_sql(&last_table));
    let features = features.iter().map(|(name, _)| name.clone()).collect();
    job.scoring = Some(Box::new(ScoringInput { query, features, passthrough_columns: Vec::new(), tables, labels }));
}

/// Returns the name and type name of each prepared column that a fitted pipeline reads, including its offset.
pub fn pipeline_features(pipeline: &FeaturePipeline) -> Vec<(String, String)> {
    let offset = pipeline.offset.iter().filter(|offset| pipeline.inputs.iter().all(|(name, _)| name != *offset));
    pipeline.inputs.iter().cloned().chain(offset.map(|name| (name.clone(), "float64".to_owned()))).collect()
}

/// Returns the parsing options of the CSV table that a model was trained on, if there was exactly one table, and
/// otherwise the defaults.
pub fn training_parse_options(read_options: &[TableReadOptions]) -> CsvOptions {
    match read_options {
        [TableReadOptions { csv: Some(csv), .. }] => csv.value_options(),
        [table] => CsvOptions { dates: table.dates, ..default_parse_options() },
        _ => default_parse_options(),
    }
}
