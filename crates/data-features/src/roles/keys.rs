//! Key roles, whose columns are the only inputs of some learners: user and item, items, or source and destination.

use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_job_spec::features::schema::FeatureSchema;
use sheaf_learn::registry;

use crate::features::FeatureType;

/// Checks the roles against the learner, and excludes all other columns from its features.
pub(super) fn apply(job: &Job, schema: &mut FeatureSchema, errors: &mut Vec<JobError>) {
    let learner = job.train.as_ref().and_then(|train| registry::learner(&train.algorithm).ok());
    let (name, needed) = learner.map_or(("", &[][..]), |learner| (learner.name, learner.key_roles()));
    let (roles, others): (Vec<_>, Vec<_>) =
        job.columns.learner_key_roles().into_iter().partition(|(role, _)| needed.contains(role));
    for (role, _) in others.iter().filter(|(_, column)| column.is_some() && job.model.is_none()) {
        let users: Vec<&str> = registry::learners()
            .filter(|entry| entry.key_roles().contains(role))
            .map(|entry| if entry.is_recommender() { "a recommender" } else { entry.name })
            .collect();
        let error = JobError::at(format!("columns.{role}"), format!("`{role}` applies only to {}", users.join(" and ")));
        errors.push(error.hint("remove it, or list the column in `columns.categorical` to use it as a feature"));
    }
    match roles[..] {
        [] => return,
        [(first, Some(a)), (second, Some(b))] if a == b => {
            let error = JobError::at(format!("columns.{second}"), format!("the {first} and the {second} are the same column"));
            errors.push(error.hint("name two different columns"));
        }
        _ => {}
    }
    for (role, column) in roles {
        let path = format!("columns.{role}");
        let Some(column) = column else {
            errors.push(
                JobError::at(path, format!("`{name}` needs the {role} of each row"))
                    .hint(format!("set `columns: {{{role}: NAME}}`")),
            );
            continue;
        };
        if let Some(column) = schema.get(column).filter(|column| {
            matches!(column.ty(), None | Some(FeatureType::Vector | FeatureType::Binary | FeatureType::TextList))
        }) {
            let error = JobError::at(path, format!("column `{}` is {}, which cannot be a key", column.name, column.kind.name()));
            errors.push(error.hint("convert it to text in `prepare`; for a list, use array_to_string(column, ',')"));
        }
    }
    let unsupported = [
        ("features", job.all_steps().next().is_some()),
        ("columns.weight", job.columns.weight.is_some() && job.columns.items.is_some()),
        ("write.features", job.write.features.is_some()),
        ("columns.offset", job.columns.offset.is_some()),
        ("columns.target_transform", job.columns.target_transform.is_some()),
        ("publish.export", job.publish.as_ref().is_some_and(|publish| !publish.export.is_empty())),
    ];
    for (path, _) in unsupported.into_iter().filter(|(_, is_set)| *is_set) {
        let error = JobError::at(path, format!("`{name}` does not support `{path}`"));
        errors
            .push(error.hint(
                "remove it; transform columns in `prepare`, and export the results with `predict` or `sheaf models table`",
            ));
    }
    schema.cols.iter_mut().for_each(|column| column.feature = false);
}
