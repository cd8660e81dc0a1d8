//! Scoring rows that pass by, batch after batch in their order, where no dataset is made of them.

mod given;
mod lineage;
mod whole_table;

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_arrays};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::DataFusionError;
use datafusion::prelude::SessionContext;
use sheaf_job::{Job, JobError};
use sheaf_learn::drift::Tally;

use self::given::Given;
pub use self::whole_table::WholeTable;
use super::{CompiledScorer, Scorer};
use crate::dataset::View;
use crate::error::DataError;
use crate::features::FitError;
use crate::rowwise::{Rowwise, prepared_schema};
use crate::sql::{self, QueryShape, TableShape};
use crate::types;

/// A [`Scorer`] for batches as another program has them. Shared by threads.
pub struct Passing {
    scorer: CompiledScorer,
    given: Given,
    /// What prepares the rows, where they are those of a table.
    prepare: Option<Rowwise>,
    needs: Vec<String>,
    reads: Vec<String>,
    tally: Option<Arc<Mutex<Tally>>>,
}

impl Passing {
    /// Ready for batches of prepared rows. Columns that identify a row are written where there are some.
    ///
    /// # Errors
    /// Where a column is missing or has a type that cannot be read.
    pub fn prepared(scorer: &Scorer, rows: &Schema, session: &SessionContext) -> Result<Self, FitError> {
        let scorer = with_keys_of(scorer, rows);
        let inputs = scorer.inputs();
        let mut read: Vec<usize> = inputs.iter().filter_map(|name| rows.index_of(name).ok()).collect();
        if read.len() < inputs.len() {
            // The missing one is missed below, beside all that there is.
            let fields = rows.fields().iter().enumerate();
            read = fields.filter(|(_, field)| types::prepared_type(field.data_type()).is_some()).map(|(at, _)| at).collect();
        }
        let known: Vec<_> = scorer.pipeline.inputs.iter().filter_map(|(name, ty)| Some((name, types::parse(ty)?))).collect();
        let known = |name: &str| known.iter().find(|(input, _)| *input == name).map(|(_, kind)| kind.clone());
        let given = Given::new(rows, read, known);
        let given = given.typed(prepared_schema(&given.meant, "input")?);
        let needs = predicting(&scorer);
        Ok(Self {
            scorer: scorer.compile(Arc::clone(&given.typed), session)?,
            given,
            prepare: None,
            needs,
            reads: inputs,
            tally: None,
        })
    }

    /// Ready for batches of the one table that a job reads, whose query runs over them. `now_ns`: the job's time.
    ///
    /// # Errors
    /// Where the query wants more than one table or row at a time, or a column is missing or has a type that cannot be read.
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
        let prepare = compile(None)?;
        if let Some(field) = prepare.source.iter().map(|at| all.typed.field(*at)).find(|field| field.data_type().is_null()) {
            let name = field.name();
            let message = format!("column `{name}` has a type that is not supported");
            return Err(JobError::at(path, message).hint("cast it to a number, text, boolean, date or timestamp").into());
        }
        let given = all.only(&prepare.source);
        let scorer = with_keys_of(scorer, &prepare.schema);
        let compiled = scorer.compile(Arc::clone(&prepare.schema), session)?;
        let sources = |of: Vec<String>| {
            compile(Some(&of)).map(|narrow| narrow.source.iter().map(|at| all.typed.field(*at).name().clone()).collect())
        };
        let (needs, reads) = (sources(predicting(&scorer))?, sources(scorer.inputs())?);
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
        let given = self.given.take(rows)?;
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
    /// The columns of the table.
    all: Given,
    query: sql::Query,
    /// The location of the query in the job file.
    path: String,
}

async fn plan_table(job: &Job, rows: &Schema, session: &SessionContext, now_ns: i64) -> Result<PlannedTable, FitError> {
    let (views, tables): (Vec<_>, Vec<_>) = job.tables.iter().partition(|table| table.sql.is_some());
    let [table] = tables[..] else { return Err(not_by_row(job)) };
    let known = |name: &str| table.types.get(name).and_then(|kind| types::parse(kind));
    let mut all = Given::new(rows, (0..rows.fields().len()).collect(), known);
    // New rows have no label yet, and need no weight.
    for role in job.columns.target.iter().chain(&job.columns.weight) {
        if let Some(kind) = known(role) {
            all = all.with(role, kind);
        }
    }
    // What cannot be read stays a null for the planner, which says so where the query wants it.
    let all = all.typed(given::source_schema(&all.meant));
    let shape = TableShape { name: table.name.clone(), schema: Arc::clone(&all.typed), provider: None };
    let view = |view: &&sheaf_job::Table| Some(View { name: view.name.clone(), sql: view.sql.clone()?, again: view.again });
    let views = sql::view_texts(&views.iter().filter_map(view).collect::<Vec<_>>());
    let (path, text) = match &job.prepare {
        Some(text) => ("prepare".to_owned(), text.clone()),
        None => (format!("tables.{}", table.name), sql::whole_table(&table.name)),
    };
    let query = sql::plan(session, &[shape], &views, &text, &job.params, now_ns, &path).await?.unordered(&path);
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

/// The type by which a model or query knows a column.
type Known = Option<DataType>;
