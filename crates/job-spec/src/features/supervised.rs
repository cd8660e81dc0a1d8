//! The target of supervised feature steps, such as feature selection and target encoding.
//!
//! With a `train` section, the learner's task determines whether the target holds numbers or class labels. In a
//! transform job, which has no `train` section, the first supervised step determines it, and the steps after it read
//! the target in the same way.

use sheaf_learn::registry;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::feature_type::FeatureType;

use super::planner::{FeaturePlanner, TargetType};
use super::schema::FeatureColumn;
use crate::Job;

impl FeaturePlanner<'_> {
    /// Returns how a supervised step reads the target, or records an error at the step's `key` and returns `None`.
    ///
    /// In a transform job, `preferred` applies unless the job or an earlier step implies another type.
    pub(super) fn resolve_target(&mut self, key: &str, preferred: TargetType) -> Option<TargetType> {
        let job = self.job;
        let Some(name) = &job.columns.target else {
            self.error(key, "this step needs a target, and the job has none", "name the column in `columns.target`");
            return None;
        };
        if let Some(train) = &job.train {
            // An unknown algorithm is reported with the `train` section.
            return match registry::task(&train.algorithm, &train.params)? {
                PredictionTask::Multiclass => Some(TargetType::Multiclass),
                PredictionTask::Survival => {
                    self.error(key, "this step cannot be fitted on censored times", "use a step that does not read the target");
                    None
                }
                PredictionTask::Binary | PredictionTask::Anomaly => Some(TargetType::Binary),
                task if task.info().is_supervised => Some(TargetType::Continuous),
                _ => {
                    let message = format!("this step needs a target, and {} does not use one", train.algorithm);
                    self.error(key, message, "remove the step, or run it in a separate job without `train`");
                    None
                }
            };
        }
        // An unknown column is reported with the `columns` section.
        let column = self.schema.get(name)?;
        if !column.ty().is_some_and(|ty| ty.is_numeric_feature() || ty == FeatureType::Text) {
            let message = format!("target `{name}` has type {}; it must be numeric, boolean or string", column.kind.name());
            self.error(key, message, "cast it in `prepare`, or name another column");
            return None;
        }
        let implied = self.transform_target.or_else(|| implied_type(job, column));
        self.transform_target = Some(match (implied, preferred) {
            // Binary labels also suit a step that takes any number of classes.
            (Some(TargetType::Multiclass), TargetType::Binary) => TargetType::Binary,
            (implied, preferred) => implied.unwrap_or(preferred),
        });
        self.transform_target
    }
}

/// Returns the type that the column's data type or `columns.positive` implies, if any.
fn implied_type(job: &Job, target: &FeatureColumn) -> Option<TargetType> {
    if job.columns.positive.is_some() || target.ty() == Some(FeatureType::Bool) {
        Some(TargetType::Binary)
    } else if target.ty() == Some(FeatureType::Text) {
        Some(TargetType::Multiclass)
    } else {
        None
    }
}
