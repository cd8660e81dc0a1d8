//! Scoring rows that pass by, batch after batch in their order, where no dataset is made of them.

mod given;
mod lineage;
mod whole_table;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_arrays};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::DataFusionError;
use datafusion::prelude::SessionContext;
use sheaf_job::{CsvOptions, Job, JobError};
use sheaf_learn::drift::Tally;

pub use self::given::flatten_structs;
use self::given::{InputColumns, flat_schema, sql_type};
pub use self::whole_table::WholeTable;
use super::{CompiledScorer, Scorer, pipeline_features};
use crate::batches::prepared_schema;
use crate::convert::default_spelling;
use crate::error::DataError;
use crate::features::FitError;
use crate::rowwise::Rowwise;
use crate::sql::scoring::{self, JobQuery};
use crate::sql::{self, QueryShape, TableShape, bundles};
use crate::types;

/// A [`Scorer`] for batches as another program has them. Shared by threads.
pub struct Passing {
    scorer: CompiledScorer,
    given: InputColumns,
    /// What prepares the rows, where they are those of a table.
    prepare: Option<Rowwise>,
    needs: Vec<String>,
    reads: Vec<String>,
    tally: Option<Arc<Mutex<Tally>>>,
}

impl Passing {
    /// Plans the scoring of prepared rows. Key columns are written if the rows have them. `spelling` tells how numbers
    /// and dates are spelled in text columns.
    ///
    /// # Errors
    /// A column is missing or has a type that cannot be read.
    pub fn prepared(scorer: &Scorer, rows: &Schema, spelling: &CsvOptions, session: &SessionContext) -> Result<Self, FitError> {
        let rows = flat_schema(rows)?;
        let scorer = with_keys_of(scorer, &rows);
        let inputs = scorer.inputs();
        let features = pipeline_features(&scorer.pipeline);
        let trained: HashMap<&String, DataType> =
            features.iter().filter_map(|(name, kind)| Some((name, types::parse(kind)?))).collect();
        let present: HashSet<&String> = rows.fields().iter().map(|field| field.name()).collect();
        // If an input is missing, the scorer sees all columns, so that its error can list them.
        let read = if inputs.iter().all(|name| present.contains(name)) { inputs.iter().collect() } else { present };
        let typed =
            rows.fields().iter().enumerate().filter(|(_, field)| read.contains(field.name())).filter_map(|(at, field)| {
                let kind = trained.get(field.name()).cloned().or_else(|| sql_type(field, None))?;
                Some((at, Field::new(field.name(), kind, true)))
            });
        let (positions, fields): (Vec<usize>, Vec<Field>) = typed.unzip();
        let given =
            InputColumns { positions, schema: prepared_schema(&Schema::new(fields), "input")?, spelling: spelling.clone() };
        let compiled = scorer.compile(Arc::clone(&given.schema), session)?;
        Ok(Self { scorer: compiled, given, prepare: None, needs: predicting(&scorer), reads: inputs, tally: None })
    }

    /// Plans the scoring of rows of the one table that a job reads, through the job's query. `now_ns` is the job's time.
    ///
    /// # Errors
    /// The query needs more than one table or row at a time, or a column is missing or has a type that cannot be read.
    pub async fn of_table(
        scorer: &Scorer,
        job: &Job,
        rows: &Schema,
        session: &SessionContext,
        now_ns: i64,
    ) -> Result<Self, FitError> {
        let PlannedTable { all, query, path } = plan_table(job, rows, session, now_ns).await?;
        if query.shape == QueryShape::General {
            return Err(not_by_row(job));
        }
        let compile = |wanted: Option<&[String]>| {
            Rowwise::compile(session, &query.plan, wanted, &path).map_err(|error| match error {
                DataError::Job(error) => FitError::Job(error),
                other => FitError::Data(other.to_string()),
            })
        };
        let outputs = bundles::flat_schema(query.plan.schema().as_arrow());
        let scorer = with_keys_of(scorer, &outputs);
        let present = types::index_by_name(&outputs);
        let inputs = scorer.inputs();
        // If an input is missing, the scorer sees all columns, so that its error can list them.
        let prepare = compile(inputs.iter().all(|name| present.contains_key(name.as_str())).then_some(&inputs[..]))?;
        let fields: Vec<Field> = prepare.source.iter().map(|at| all.field(*at).clone()).collect();
        if let Some(field) = fields.iter().find(|field| field.data_type().is_null()) {
            let message = format!("column `{}` has a type that is not supported", field.name());
            return Err(JobError::at(path, message).hint("cast it to a number, text, boolean, date or timestamp").into());
        }
        let compiled = scorer.compile(Arc::clone(&prepare.schema), session)?;
        let sources = |query: &Rowwise| {
            let positions: BTreeSet<usize> = query.source.iter().copied().collect();
            positions.into_iter().map(|at| all.field(at).name().clone()).collect()
        };
        let (needs, reads) = (sources(&compile(Some(&predicting(&scorer)))?), sources(&prepare));
        let given = InputColumns {
            positions: prepare.source.clone(),
            schema: Arc::new(Schema::new(fields)),
            spelling: default_spelling(),
        };
        Ok(Self { scorer: compiled, given, prepare: Some(prepare), needs, reads, tally: None })
    }

    /// The same, counting what it scores into a tally of the scorer's watch.
    #[must_use]
    pub fn counting(self, tally: Option<Arc<Mutex<Tally>>>) -> Self {
        Self { tally, ..self }
    }

    /// The given columns on which predictions depend.
    pub fn needs(&self) -> &[String] {
        &self.needs
    }

    /// Those, and the ones that are carried along or slice.
    pub fn reads(&self) -> &[String] {
        &self.reads
    }

    /// Columns that come out, as [`CompiledScorer::schema`] has them. All are nullable if a query may drop rows.
    pub fn schema(&self) -> SchemaRef {
        if self.prepare.is_some() { nullable(&self.scorer.schema()) } else { self.scorer.schema() }
    }

    /// Scores rows: one for each, in their order. Rows that the query drops get nulls.
    ///
    /// # Errors
    /// Where a value does not fit the type that its column was trained with.
    pub fn score(&self, rows: &RecordBatch) -> Result<RecordBatch, FitError> {
        let given = self.given.read(rows)?;
        let Some(prepare) = &self.prepare else { return self.score_prepared(&given) };
        let prepared = prepare.evaluate(given.columns().to_vec(), given.num_rows()).map_err(|e| unreadable(&e))?;
        let scored = self.score_prepared(&prepared.batch)?;
        if prepared.kept.len() == rows.num_rows() {
            return scored.with_schema(self.schema()).map_err(|e| unreadable(&e.into()));
        }
        let mut places = vec![None; rows.num_rows()];
        (0..).zip(prepared.kept.values()).for_each(|(at, kept)| places[*kept as usize] = Some(at));
        take_rows(&scored, &UInt32Array::from(places))
    }

    fn score_prepared(&self, rows: &RecordBatch) -> Result<RecordBatch, FitError> {
        let scored = self.in_pieces(rows)?;
        if let Some(tally) = &self.tally {
            self.scorer.count(rows, &scored, &mut tally.lock().unwrap_or_else(PoisonError::into_inner))?;
        }
        Ok(scored)
    }

    fn in_pieces(&self, rows: &RecordBatch) -> Result<RecordBatch, FitError> {
        let most = self.scorer.rows_at_once();
        if rows.num_rows() <= most {
            return self.scorer.score(rows);
        }
        let pieces = (0..rows.num_rows()).step_by(most).map(|at| rows.slice(at, most.min(rows.num_rows() - at)));
        let scored = pieces.map(|piece| self.scorer.score(&piece)).collect::<Result<Vec<_>, _>>()?;
        concat_batches(&self.scorer.schema(), &scored).map_err(|e| unreadable(&e.into()))
    }
}

/// The query of a job, planned over the columns of its one table.
struct PlannedTable {
    /// The columns of the table, as the query reads them.
    all: SchemaRef,
    query: sql::Query,
    /// The location of the query in the job file.
    path: String,
}

async fn plan_table(job: &Job, rows: &Schema, session: &SessionContext, now_ns: i64) -> Result<PlannedTable, FitError> {
    let tables: Vec<_> = job.tables.iter().filter(|table| table.sql.is_none()).collect();
    let [table] = tables[..] else { return Err(not_by_row(job)) };
    // A column of an unsupported type is null to the planner. It is an error only if the model depends on it.
    let field = |field: &Arc<Field>| {
        let trained = table.types.get(field.name()).and_then(|kind| types::parse(kind));
        Field::new(field.name(), sql_type(field, trained).unwrap_or(DataType::Null), true)
    };
    let all = Arc::new(Schema::new(flat_schema(rows)?.fields().iter().map(field).collect::<Vec<_>>()));
    let shapes = [TableShape { name: table.name.clone(), schema: Arc::clone(&all), provider: None }];
    let mut adapted = JobQuery::new(job)?;
    // Its warnings are about JSON files only.
    scoring::adapt(session, job, (&shapes, &[]), &mut adapted, now_ns).await;
    let JobQuery { path, text, views } = adapted;
    let query = sql::plan(session, &shapes, &views, &text, &job.params, now_ns, &path).await?.unordered(&path);
    Ok(PlannedTable { all, query, path })
}

/// Returns the scored rows at some positions. A null position gives a row of nulls.
fn take_rows(scored: &RecordBatch, positions: &dyn Array) -> Result<RecordBatch, FitError> {
    let columns = take_arrays(scored.columns(), positions, None);
    columns.and_then(|columns| RecordBatch::try_new(nullable(scored.schema_ref()), columns)).map_err(|e| unreadable(&e.into()))
}

fn nullable(schema: &Schema) -> SchemaRef {
    Arc::new(Schema::new(schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect::<Vec<_>>()))
}

/// The prepared columns that the features are made of.
fn predicting(scorer: &Scorer) -> Vec<String> {
    crate::view::View::scoring(&scorer.pipeline).inputs()
}

/// Of the columns that identify a row, and of those that slice, only those which are there.
fn with_keys_of(scorer: &Scorer, rows: &Schema) -> Scorer {
    let there = |name: &&String| rows.column_with_name(name).is_some();
    Scorer { key: scorer.key.iter().filter(there).cloned().collect(), ..scorer.clone() }.watching(scorer.watch.clone(), rows)
}

fn not_by_row(job: &Job) -> FitError {
    let names: Vec<&str> = job.tables.iter().filter(|t| t.sql.is_none()).map(|t| t.name.as_str()).collect();
    let message = format!("the model's query over {} does not go row by row, so no rows can pass through it", names.join(", "));
    JobError::at("prepare", message).hint("score files: sheaf predict MODEL --table NAME=PATH --to DIR").into()
}

fn unreadable(error: &DataFusionError) -> FitError {
    FitError::Data(format!("the rows cannot be read: {}", error.strip_backtrace()))
}
