//! Measures of one's own. Their SQL is taken apart: what stands inside aggregates becomes columns beside the features (`term`), what
//! stands around them a formula (`syntax`). So they are summed up with every other metric, for slices, replicates and thresholds too.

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

/// The measures of a job, planned over its prepared columns.
#[derive(Debug, Clone, Default)]
pub struct Own {
    formulas: Vec<(String, Formula)>,
    terms: Vec<Term>,
}

impl Own {
    /// Plans them for models of a task.
    ///
    /// # Errors
    /// One is no arithmetic over aggregates, or names what is not there.
    pub fn plan(job: &Job, prepared: &Schema, task: Task) -> Result<Self, JobError> {
        let (mut out, mut texts) = (Self::default(), Vec::new());
        let known = known(job, prepared, task);
        let columns: Vec<(String, Type)> = known.iter().map(|(name, ty, _)| (name.clone(), *ty)).collect();
        for (name, sql) in &job.evaluate.own {
            let path = format!("evaluate.metrics.{name}");
            out.formulas.push((name.clone(), syntax::formula(sql, &path, &job.params, &mut texts)?));
            for sql in &texts[out.terms.len()..] {
                let explained = |error: JobError| match (task, &error.hint) {
                    (Task::Binary, None) => error.hint("of two classes `prediction` and `target` are true for the positive one"),
                    _ => error,
                };
                let planned =
                    expression::plan(&expression::planning_session(), &path, sql, &columns, &job.params).map_err(explained)?;
                if !planned.ty.is_numeric_feature() {
                    return Err(JobError::at(path, format!("`{sql}` is {}, and a measure sums up numbers", planned.ty.name())));
                }
                let reads = known.iter().filter(|(name, ..)| planned.reads.contains(name)).cloned().collect();
                let params = job.params.clone().into_iter().filter(|(name, _)| planned.params.contains(name)).collect();
                out.terms.push(Term { sql: sql.clone(), reads, params, is_positive: false, target: None, scorer: None });
            }
        }
        Ok(out)
    }

    /// The formula of a measure.
    pub fn formula(&self, name: &str) -> Option<&Formula> {
        self.formulas.iter().find(|(known, _)| known == name).map(|(_, formula)| formula)
    }

    /// Whether their columns are other ones for every model.
    pub fn reads_scores(&self) -> bool {
        self.terms.iter().any(|term| term.reads(&Input::Score))
    }

    /// Adds their terms to the view over which a model is measured.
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

/// What SQL may name: what is predicted, the target, and the prepared columns that these do not hide.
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
