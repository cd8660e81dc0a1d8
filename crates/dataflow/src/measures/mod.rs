//! Custom metrics defined in SQL, such as `avg(abs(prediction - target))`.
//!
//! The expressions inside aggregates become extra columns next to the features (`term`), and the arithmetic around the
//! aggregates becomes a formula (`syntax`). Custom metrics are therefore accumulated in the same pass as built-in ones,
//! including for slices, bootstrap replicates and thresholds.

mod syntax;

use arrow::datatypes::Schema;
use sheaf_job::{Job, JobError};
use sheaf_learn::metrics::formula::{Formula, Measures};
use sheaf_learn::model::{Model, Task};

use crate::features::{Type, expression};
use crate::fitted_pipeline::Pipeline;
use crate::roles;
use crate::score::Scorer;
use crate::view::term::{Input, Term};
use crate::view::{Beside, View};

/// A job's custom metrics, planned against its prepared columns.
#[derive(Debug, Clone, Default)]
pub struct Own {
    formulas: Vec<(String, Formula)>,
    terms: Vec<Term>,
}

impl Own {
    /// Plans the custom metrics for a model of the given task.
    ///
    /// # Errors
    /// Returns an error if a metric is not an arithmetic expression over aggregates, or refers to an unknown column.
    pub fn plan(job: &Job, prepared: &Schema, task: Task) -> Result<Self, JobError> {
        let (mut out, mut texts) = (Self::default(), Vec::new());
        let known = known(job, prepared, task);
        let columns: Vec<(String, Type)> = known.iter().map(|(name, ty, _)| (name.clone(), *ty)).collect();
        for (name, sql) in &job.evaluate.own {
            let path = format!("evaluate.metrics.{name}");
            out.formulas.push((name.clone(), syntax::formula(sql, &path, &job.params, &mut texts)?));
            for sql in &texts[out.terms.len()..] {
                let explained = |error: JobError| match (task, &error.hint) {
                    (Task::Binary, None) => error.hint("in binary classification, `prediction` and `target` are booleans that are true for the positive class"),
                    _ => error,
                };
                let planned =
                    expression::plan(&expression::planning_session(), &path, sql, &columns, &job.params).map_err(explained)?;
                if !planned.ty.is_numeric_feature() {
                    return Err(JobError::at(path, format!("`{sql}` is {}, but a metric can only aggregate numbers", planned.ty.name())));
                }
                let reads = known.iter().filter(|(name, ..)| planned.reads.contains(name)).cloned().collect();
                let params = job.params.clone().into_iter().filter(|(name, _)| planned.params.contains(name)).collect();
                out.terms.push(Term { sql: sql.clone(), reads, params, is_positive: false, target: None, scorer: None });
            }
        }
        Ok(out)
    }

    /// Returns the formula of the metric `name`.
    pub fn formula(&self, name: &str) -> Option<&Formula> {
        self.formulas.iter().find(|(known, _)| known == name).map(|(_, formula)| formula)
    }

    /// Returns whether any term reads the model's predictions, so that its column differs between models.
    pub fn reads_scores(&self) -> bool {
        self.terms.iter().any(|term| term.reads(&Input::Score))
    }

    /// Adds the terms as columns to the view on which a model is evaluated.
    pub fn add_to(&self, view: &mut View, pipeline: &Pipeline, model: &Model) -> Measures {
        let columns = |term: &Term| {
            let scorer = term.reads(&Input::Score).then(|| Scorer::new(pipeline.clone(), model.clone()));
            let term = Term { scorer, target: view.target.clone().filter(|_| term.reads(&Input::Class)), ..term.clone() };
            [false, term.reads(&Input::Decision)]
                .map(|is_positive| view.add(Beside::Term(Box::new(Term { is_positive, ..term.clone() }))))
        };
        Measures { formulas: self.formulas.clone(), terms: self.terms.iter().map(columns).collect() }
    }
}

/// Returns the columns that a metric may refer to: the predictions, `target`, and the prepared columns that these do
/// not shadow.
fn known(job: &Job, prepared: &Schema, task: Task) -> Vec<(String, Type, Input)> {
    let columns = roles::columns(prepared).inputs();
    let target = columns.iter().find(|(name, _)| Some(name) == job.columns.target.as_ref());
    let mut own = match task {
        Task::Binary => vec![("prediction", Type::Bool, Input::Decision), ("probability", Type::Float64, Input::Score)],
        Task::Multiclass => vec![("prediction", target.map_or(Type::Text, |(_, ty)| *ty), Input::Score)],
        Task::Cluster => vec![("cluster", Type::Int(32), Input::Score), ("distance", Type::Float64, Input::Score)],
        Task::Regression | Task::Ranking | Task::Anomaly => vec![("prediction", Type::Float64, Input::Score)],
    };
    own.extend(target.map(|(name, ty)| match task {
        Task::Binary | Task::Anomaly => ("target", Type::Bool, Input::Class),
        _ => ("target", *ty, Input::Column(name.clone())),
    }));
    let others = columns.iter().filter(|(name, _)| own.iter().all(|(taken, ..)| taken != name));
    let others = others.map(|(name, ty)| (name.clone(), *ty, Input::Column(name.clone())));
    own.iter().map(|(name, ty, input)| ((*name).to_owned(), *ty, input.clone())).chain(others).collect()
}
