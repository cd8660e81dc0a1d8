//! The request for a batch prediction job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_data_output::OutputTarget;
use sheaf_job_spec::{Job, PredictionDetails};
use sheaf_model_registry::job_result::{JobResult, ModelIdentity, NullableField, ResultState, SCORED_ROWS};
use sheaf_table_spec::{TableFormat, WriteMode, WriteOptions};

/// A request to score rows with a model and write the predictions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PredictRequest {
    /// The model's tables (some of them replaced), `prepare` query, parameters and column roles. Nothing is trained.
    pub job: Job,
    /// The model hash.
    pub model: String,
    /// The hash of the model's artifact in the document store.
    pub artifact: String,
    /// The model reference as the user wrote it.
    pub reference: String,
    /// The output directory or text file, which is local or in an object store.
    #[serde(rename = "to")]
    pub destination: String,
    /// The write mode, which determines what happens to existing rows.
    #[serde(default, skip_serializing_if = "WriteMode::is_default")]
    pub mode: WriteMode,
    /// The format of an output that does not exist yet. The default is a directory of Parquet files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<TableFormat>,
    /// The columns by which the predictions are partitioned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partition_by: Vec<String>,
    /// Partial overwrite and schema evolution.
    #[serde(default, skip_serializing_if = "WriteOptions::is_default")]
    pub options: WriteOptions,
    /// The prepared columns that are copied to the output in addition to the key.
    #[serde(rename = "keep")]
    pub passthrough_columns: Vec<String>,
    /// The owner that may later replace the output. The default is any prediction with a model of the same name.
    #[serde(default)]
    pub writer: Option<String>,
    /// The additional columns that are written with the predictions.
    #[serde(default)]
    pub details: PredictionDetails,
    /// An immutable reference to the model, if the job's `monitor` section monitors the scored rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "watched")]
    pub monitored_model: Option<String>,
}

impl PredictRequest {
    /// Returns the owner that may later replace the output.
    pub fn writer(&self) -> String {
        // Strip the version or alias from `NAME@...`.
        let default_writer = || format!("predict {}", self.reference.split('@').next().unwrap_or(&self.reference));
        self.writer.clone().unwrap_or_else(default_writer)
    }

    /// Returns the result of this job after it wrote `rows` rows to `output`, without its id, timings and warnings.
    pub fn to_result(&self, rows: u64, output: String) -> JobResult {
        let model =
            ModelIdentity { reference: Some(self.reference.clone()), sha256: self.model.clone(), ..ModelIdentity::default() };
        JobResult {
            job: NullableField::Null,
            name: Some(self.job.name.clone()),
            state: Some(ResultState::Succeeded),
            params: Some(self.job.params.clone()),
            model: NullableField::Present(model),
            rows: Some(BTreeMap::from([(SCORED_ROWS.to_owned(), rows)])),
            outputs: Some(vec![output]),
            ..JobResult::default()
        }
    }

    /// Returns the output target of the run that `token` identifies.
    pub fn output_target(&self, token: String) -> OutputTarget {
        OutputTarget {
            location: self.destination.clone(),
            mode: self.mode,
            format: self.format,
            infers_format: true,
            writer: self.writer(),
            token,
            partition_by: self.partition_by.clone(),
            options: self.options.clone(),
            ..OutputTarget::default()
        }
    }
}
