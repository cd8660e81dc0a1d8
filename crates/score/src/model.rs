//! Online scoring: a model version that is loaded and planned once, and then scores the rows of many requests.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use sheaf_dataflow::score::{ScorerSpec, StreamingScorer, pipeline_features, set_input, training_parse_options};
use sheaf_formats::convert::is_omitted_field;
use sheaf_formats::types;
use sheaf_job::{Job, LabelUse, TableFormat};
use sheaf_learn::drift::DriftCounts;
use sheaf_learn::suggest::closest_name;
use sheaf_records::artifact::ModelArtifact;
use sheaf_records::error::{ExecutionError, ExecutionErrorKind};
use sheaf_records::job_request::{pin_now, prepare_only};
use sheaf_records::registry::{ModelRecord, ModelRegistry};
use sheaf_sql::session::create_session;
use sheaf_storage::stores::StoreRegistry;

use crate::columns::{RequestRows, TrainingFormat};
use crate::watcher::DriftMonitor;

/// How long the plan of a query that uses the current time is reused before it is replanned.
const REPLAN_INTERVAL_NS: i64 = 1_000_000_000;

/// A model that is loaded and ready to score.
pub struct LoadedModel {
    /// The model's registry record.
    pub record: ModelRecord,
    /// The drift monitor and the counts since the last observation, if the model is monitored.
    pub monitoring: Option<(DriftMonitor, Arc<Mutex<DriftCounts>>)>,
    /// The scoring plan for prepared rows.
    pub prepared: Arc<ScoringPlan>,
    /// The scoring plan for raw table rows and the time at which it was made, or the reason why there is none.
    table: Result<Mutex<(i64, Arc<ScoringPlan>)>, String>,
    uses_current_time: bool,
    scorer: ScorerSpec,
    stores: StoreRegistry,
}

/// The plan for scoring one kind of input: prepared rows or raw table rows.
pub struct ScoringPlan {
    /// The required columns, in training order.
    pub required_columns: Vec<FieldRef>,
    /// The columns of a matrix without column names. For an imported model, these are the columns that its library
    /// takes, including those that its pipeline drops.
    pub matrix_columns: Vec<FieldRef>,
    /// The full input schema of the plan, and whether each column is read.
    columns: (SchemaRef, Vec<bool>),
    format: TrainingFormat,
    scorer: StreamingScorer,
}

impl LoadedModel {
    /// Loads and plans the model of `record`. If `monitored` is `None`, the model is monitored when its job has a
    /// `monitor` section.
    pub async fn open(registry: &ModelRegistry, record: ModelRecord, monitored: Option<bool>) -> Result<Self, ExecutionError> {
        let (stores, now_ns) = (registry.json_store().stores.clone(), sheaf_records::now_ns());
        let artifact = ModelArtifact::load(&registry.documents(), &record.artifact, &record.sha256).await?;
        let mut watched = None;
        if monitored.unwrap_or(record.job.monitor.is_some()) {
            let watcher = DriftMonitor::open(registry, &record, &artifact, record.job.monitor.as_deref()).await?;
            let tally = Arc::new(Mutex::new(watcher.watch.empty_counts()));
            watched = Some((watcher, tally));
        }
        let (watch, tally) = watched.as_ref().map(|(watcher, tally)| (Arc::clone(&watcher.watch), Arc::clone(tally))).unzip();
        let scorer = ScorerSpec { watch, ..ScorerSpec::new(artifact.pipeline, artifact.model) };
        let columns = prepared_columns(&record, &scorer);
        let format = training_format(&record);
        let passing =
            StreamingScorer::for_prepared_rows(&scorer, &columns, &format.parse_options, &create_session(&stores, now_ns))?
                .with_tally(tally);
        let prepared = ScoringPlan::new(columns, format, passing, original_columns(&record));
        let asks_time = record.job.prepare.iter().chain(record.job.tables.iter().flat_map(|table| &table.sql)).any(|sql| {
            let sql = sql.to_lowercase();
            sql.split(|c: char| !c.is_alphanumeric()).any(|word| matches!(word, "now" | "current" | "today"))
        });
        let mut opened = Self {
            record,
            monitoring: watched,
            prepared,
            table: Err(String::new()),
            uses_current_time: asks_time,
            scorer,
            stores,
        };
        opened.table = opened.plan(now_ns).await.map(|entrance| Mutex::new((now_ns, entrance)));
        Ok(opened)
    }

    /// Returns whether one model requires callers to prepare the rows while the other prepares them itself.
    ///
    /// Columns can have the same names before and after preparation, so swapping such models could go unnoticed.
    pub fn differs_in_input_kind(&self, other: &LoadedModel) -> bool {
        let needs_external_sql = |model: &LoadedModel| {
            let job = &model.record.job;
            model.table.is_err() && (job.prepare.is_some() || job.tables.iter().any(|table| table.sql.is_some()))
        };
        (needs_external_sql(self) && other.table.is_ok()) || (needs_external_sql(other) && self.table.is_ok())
    }

    /// Returns the reason why the model accepts only prepared rows, if that is the case.
    pub fn prepared_only_reason(&self) -> Option<&str> {
        self.table.as_ref().err().map(String::as_str)
    }

    /// Returns the plan for raw table rows, which applies the model's SQL. Falls back to the plan for prepared rows if
    /// there is none.
    pub async fn default_plan(&self) -> Result<Arc<ScoringPlan>, ExecutionError> {
        let Ok(table) = &self.table else { return Ok(Arc::clone(&self.prepared)) };
        let (now_ns, (planned_ns, entrance)) =
            (sheaf_records::now_ns(), table.lock().unwrap_or_else(PoisonError::into_inner).clone());
        if !self.uses_current_time || (now_ns - planned_ns).abs() < REPLAN_INTERVAL_NS {
            return Ok(entrance);
        }
        let entrance = self.plan(now_ns).await.map_err(ExecutionError::internal)?;
        *table.lock().unwrap_or_else(PoisonError::into_inner) = (now_ns, Arc::clone(&entrance));
        Ok(entrance)
    }

    async fn plan(&self, now_ns: i64) -> Result<Arc<ScoringPlan>, String> {
        let read = match &self.record.tables[..] {
            [read] => read,
            [] => return Err("it was imported, or trained by version 0.1".to_owned()),
            several => return Err(format!("its query reads {} tables", several.len())),
        };
        let mut job: Job = prepare_only(&self.record.job_with_inferred_tables());
        job.tables.retain(|table| table.sql.is_some() || table.name == read.name);
        set_input(&mut job, &self.record.tables, &pipeline_features(&self.scorer.pipeline), LabelUse::Ignored);
        job.params.remove("now");
        pin_now(&mut job, now_ns);
        let fields = read.columns.iter().filter_map(|column| Some(Field::new(&column.name, types::parse(&column.kind)?, true)));
        let columns = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let planned = StreamingScorer::for_table(&self.scorer, &job, &columns, &create_session(&self.stores, now_ns), now_ns)
            .await
            .map_err(ExecutionError::from);
        let passing = planned.map_err(|fault| fault.errors.into_iter().next().map_or(fault.message, |error| error.message))?;
        let passing = passing.with_tally(self.monitoring.as_ref().map(|(_, tally)| Arc::clone(tally)));
        Ok(ScoringPlan::new(columns, training_format(&self.record), passing, &[]))
    }
}

/// Returns the input columns of an imported model in the order of its library, or none if the record does not list them.
fn original_columns(record: &ModelRecord) -> &[String] {
    record.imported.as_ref().map_or(&[], |origin| origin.columns.as_slice())
}

fn training_format(record: &ModelRecord) -> TrainingFormat {
    let is_json = matches!(&record.tables[..], [table] if table.format == TableFormat::Json);
    TrainingFormat { parse_options: training_parse_options(&record.tables), is_json }
}

/// Returns the schema of prepared input rows: the feature inputs, the offset, and the monitoring slice columns.
fn prepared_columns(record: &ModelRecord, scorer: &ScorerSpec) -> SchemaRef {
    let mut inputs = scorer.pipeline.inputs.clone();
    let original = original_columns(record);
    if !original.is_empty() {
        let positions: HashMap<&String, usize> = original.iter().zip(0..).collect();
        inputs.sort_by_key(|(input, _)| positions.get(input).copied());
    } else if record.imported.is_some() {
        // Older records do not list the columns. The order of the features is right unless a pipeline reorders them.
        let is_source_of = |input: &String, feature: &String| {
            scorer.pipeline.inputs.iter().filter(|(name, _)| feature.starts_with(name)).map(|(name, _)| name).max() == Some(input)
        };
        inputs.sort_by_cached_key(|(input, _)| {
            scorer
                .pipeline
                .schema
                .features
                .iter()
                .position(|feature| feature.name.starts_with(input) && is_source_of(input, &feature.name))
        });
    }
    let of_tables = || record.tables.iter().flat_map(|table| &table.columns).map(|column| (&column.name, &column.kind));
    // Reversed, so that the first entry for a name wins.
    let kinds: HashMap<&String, &String> = inputs.iter().map(|(name, kind)| (name, kind)).chain(of_tables()).rev().collect();
    let field = |name: String| {
        let unknown = if scorer.pipeline.offset.as_ref() == Some(&name) { DataType::Float64 } else { DataType::Utf8 };
        let kind = kinds.get(&name).and_then(|kind| types::parse(kind)).unwrap_or(unknown);
        Field::new(name, kind, true)
    };
    let features: HashSet<&String> = inputs.iter().map(|(name, _)| name).collect();
    let others = scorer.inputs().into_iter().filter(|name| !features.contains(name));
    Arc::new(Schema::new(inputs.iter().map(|(name, _)| name.clone()).chain(others).map(field).collect::<Vec<_>>()))
}

impl ScoringPlan {
    fn new(columns: SchemaRef, format: TrainingFormat, passing: StreamingScorer, original: &[String]) -> Arc<Self> {
        let [need_names, read_names] =
            [passing.required_columns(), passing.read_columns()].map(|names| names.iter().collect::<HashSet<_>>());
        let needs: Vec<FieldRef> = columns.fields().iter().filter(|field| need_names.contains(field.name())).cloned().collect();
        let needed: HashMap<&String, &FieldRef> = needs.iter().map(|field| (field.name(), field)).collect();
        let matrix_column = |name: &String| match needed.get(name) {
            Some(field) => Arc::clone(field),
            None => Arc::new(Field::new(name, DataType::Float64, true)),
        };
        let matrix_columns = if original.is_empty() { needs.clone() } else { original.iter().map(matrix_column).collect() };
        let read = columns.fields().iter().map(|field| read_names.contains(field.name())).collect();
        Arc::new(Self { required_columns: needs, matrix_columns, columns: (columns, read), format, scorer: passing })
    }

    /// Returns the output schema.
    pub fn output_schema(&self) -> SchemaRef {
        self.scorer.schema()
    }

    /// Returns one output row for each input row, in order, with nulls where the query drops a row. Unused columns are
    /// ignored.
    ///
    /// # Errors
    /// Returns a `Data` fault if a column is missing or a value cannot be converted to its column's type.
    pub fn score(&self, input: &RequestRows) -> Result<RecordBatch, ExecutionError> {
        let (refused, rows) = (|message: String| ExecutionError::new(ExecutionErrorKind::Data, message), input.rows());
        if rows == 0 {
            return Ok(RecordBatch::new_empty(self.output_schema()));
        }
        let (schema, read) = &self.columns;
        let mut missing: Vec<&str> =
            self.required_columns.iter().map(|field| field.name().as_str()).filter(|name| !input.has(name)).collect();
        if !missing.is_empty() && self.format.is_json && matches!(input, RequestRows::Values(_)) {
            let (names, trained) = (input.names(), schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>());
            missing.retain(|name| !is_omitted_field(name, &names, &trained));
        }
        if !missing.is_empty() {
            let mut unused = input.names();
            unused.retain(|name| self.required_columns.iter().all(|field| field.name().as_str() != *name));
            let near = missing.iter().find_map(|name| Some((name, closest_name(name, unused.iter().copied())?)));
            let near = near.map_or_else(String::new, |(name, near)| format!("; did you mean `{name}` instead of `{near}`?"));
            return Err(refused(format!(
                "the model reads `{}`, which the rows do not have; send null for a missing value{near}",
                missing.join("`, `")
            )));
        }
        let column = |(field, is_read): (&FieldRef, &bool)| {
            let values = if *is_read { input.column(field, &self.format)? } else { None };
            Ok(values.unwrap_or_else(|| new_null_array(field.data_type(), rows)))
        };
        let columns = schema.fields().iter().zip(read).map(column).collect::<Result<_, ExecutionError>>()?;
        let batch =
            RecordBatch::try_new_with_options(Arc::clone(schema), columns, &RecordBatchOptions::new().with_row_count(Some(rows)));
        Ok(self.scorer.score(&batch.map_err(ExecutionError::internal)?)?)
    }
}
