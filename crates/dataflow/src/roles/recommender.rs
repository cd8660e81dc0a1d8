//! The user and item roles, whose columns are the only inputs of a recommender.

use sheaf_job::features::schema::FeatureSchema;
use sheaf_job::{Job, JobError};
use sheaf_learn::registry;

use crate::features::FeatureType;

/// Checks the roles against the learner, and excludes all other columns from a recommender's features.
pub(super) fn apply(job: &Job, schema: &mut FeatureSchema, errors: &mut Vec<JobError>) {
    let learner = job.train.as_ref().and_then(|train| registry::learner(&train.algorithm).ok());
    let roles = [("user", &job.columns.user), ("item", &job.columns.item)];
    let Some(name) = learner.filter(|learner| learner.is_recommender()).map(|learner| learner.name) else {
        for (role, _) in roles.iter().filter(|(_, column)| column.is_some() && job.model.is_none()) {
            let error = JobError::at(format!("columns.{role}"), format!("`{role}` applies only to a recommender"));
            errors.push(error.hint("remove it, or list the column in `columns.categorical` to use it as a feature"));
        }
        return;
    };
    for (role, column) in roles {
        let path = format!("columns.{role}");
        let Some(column) = column else {
            errors.push(
                JobError::at(path, format!("`{name}` needs the {role} of each row"))
                    .hint(format!("set `columns: {{{role}: NAME}}`")),
            );
            continue;
        };
        if let Some(column) = schema.get(column).filter(|column| matches!(column.ty(), None | Some(FeatureType::Vector))) {
            let error = JobError::at(path, format!("column `{}` is {}, which cannot be a key", column.name, column.kind.name()));
            errors.push(error.hint("convert it to text in `prepare`"));
        }
    }
    if job.columns.user.is_some() && job.columns.user == job.columns.item {
        errors.push(JobError::at("columns.item", "the user and the item are the same column").hint("name two different columns"));
    }
    let unsupported = [
        ("features", !job.features.is_empty()),
        ("write.features", job.write.features.is_some()),
        ("columns.offset", job.columns.offset.is_some()),
        ("columns.target_transform", job.columns.target_transform.is_some()),
        ("publish.export", job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty())),
    ];
    for (path, _) in unsupported.into_iter().filter(|(_, is_set)| *is_set) {
        let error = JobError::at(path, format!("`{name}` does not support `{path}`"));
        errors.push(error.hint("remove it; transform columns in `prepare`, and export the factors with `predict`"));
    }
    schema.cols.iter_mut().for_each(|column| column.feature = false);
}
