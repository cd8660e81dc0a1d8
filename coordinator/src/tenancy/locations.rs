//! Names and locations of namespaces: the directory of each in the store, and the validation of its allowed locations.

use sheaf_cluster_requests::job_request::JobRequest;
use sheaf_cluster_requests::transfer::is_download_location;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, JobError};
use tonic::Status;

use crate::catalog::warehouse::{is_table_location, overlaps};
use crate::context::CoordinatorContext;

/// The namespace of a request that names none.
const DEFAULT_NAMESPACE: &str = "default";

/// Returns the namespace that a request refers to, in which an empty name stands for the default one.
pub fn resolve_namespace(name: &str) -> &str {
    if name.is_empty() { DEFAULT_NAMESPACE } else { name }
}

/// Returns the directory of a created namespace, relative to the shared store.
pub fn namespace_directory(name: &str) -> String {
    format!("namespaces/{name}")
}

/// Replaces the allowed locations of a namespace by their canonical forms, sorted and without duplicates. Fails if the
/// coordinator may not access one of them, or if one overlaps the store.
pub fn check_locations(context: &CoordinatorContext, locations: &mut Vec<String>) -> Result<(), Status> {
    let context = context.unscoped();
    *locations =
        canonicalize_locations(&context.execution.stores, &context.store_root, locations).map_err(Status::invalid_argument)?;
    Ok(())
}

fn canonicalize_locations(stores: &StoreRegistry, store_root: &str, locations: &[String]) -> Result<Vec<String>, String> {
    let store = stores.canonical(store_root).map_err(|error| error.to_string())?;
    let canonicalize = |location: &String| {
        if location.contains(['*', '?']) {
            return Err(format!("{location} is a glob pattern; allow a directory or an object store prefix instead"));
        }
        let canonical = stores.canonical(location).map_err(|error| error.to_string())?;
        match overlaps(&canonical, &store) {
            true => Err(format!(
                "{location} overlaps the store {store_root}, which holds the models and jobs of other namespaces; allow a \
                 location that is outside the store and does not contain it"
            )),
            false => Ok(canonical),
        }
    };
    let mut canonical = locations.iter().map(canonicalize).collect::<Result<Vec<_>, String>>()?;
    canonical.sort();
    canonical.dedup();
    Ok(canonical)
}

/// Fails if a job of a created namespace has an output in the namespace's store, other than a download or a table. The scoped
/// context must be able to write there, so its object stores do not prevent this.
pub fn check_job_outputs(context: &CoordinatorContext, request: &JobRequest) -> Result<(), ExecutionError> {
    match context.namespace() {
        Some(_) => reject_outputs_in_store(&context.execution.stores, &context.store_root, request),
        None => Ok(()),
    }
}

fn reject_outputs_in_store(stores: &StoreRegistry, store_root: &str, request: &JobRequest) -> Result<(), ExecutionError> {
    let (store, job) = (stores.canonical(store_root)?, request.job());
    let predictions = match request {
        JobRequest::Run { .. } => job.predict.as_ref().map(|section| &section.to),
        JobRequest::Predict(predict) => Some(&predict.destination),
    };
    let (prepared, features) = (job.write.prepared.as_ref(), job.write.features.as_ref());
    let mut errors = Vec::new();
    for (path, location) in [("predict.to", predictions), ("write.prepared", prepared), ("write.features", features)] {
        let Some(location) = location else { continue };
        // A location that cannot be resolved is reported by the job's validation.
        if stores.canonical(location).is_ok_and(|canonical| {
            overlaps(&canonical, &store) && !is_download_location(&store, &canonical) && !is_table_location(&store, &canonical)
        }) {
            let error = JobError::at(path, format!("{location} is in the namespace's store, which holds its models and jobs"));
            errors.push(error.hint("write to one of the locations that `sheaf namespaces list` shows"));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ExecutionError::job(errors)) }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::StoreOptions;

    use super::*;

    #[test]
    fn overlap_is_decided_by_whole_path_components() {
        assert!(overlaps("s3://lake/", "s3://lake/store") && overlaps("/store/models", "/store") && overlaps("/", "/store"));
        assert!(!overlaps("s3://lake/store2", "s3://lake/store") && !overlaps("s3://lake2/", "s3://lake/"));
    }

    #[test]
    fn outputs_may_not_be_in_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let at = |name: &str| format!("{}/{name}", root.display());
        std::fs::create_dir(at("store")).unwrap();
        std::os::unix::fs::symlink(at("store"), at("link")).unwrap();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        let check = |name: &str| {
            let job = serde_json::json!({"version": 1, "name": "j", "tables": [], "predict": {"to": at(name)}});
            reject_outputs_in_store(&stores, &at("store"), &JobRequest::Run { job: serde_json::from_value(job).unwrap() })
        };
        check("store2/out").unwrap();
        for name in ["store", "store/models/out", "link/jobs/out", "store/warehouse", "store/warehouse/_sheaf-catalog"] {
            assert_eq!(check(name).unwrap_err().errors[0].path, "predict.to", "{name}");
        }
    }

    #[test]
    fn locations_are_canonicalized_and_may_not_overlap_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let at = |name: &str| format!("{}/{name}", root.display());
        std::fs::create_dir(at("store")).unwrap();
        std::os::unix::fs::symlink(at("store"), at("link")).unwrap();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        let check = |locations: &[String]| canonicalize_locations(&stores, &at("store"), locations);

        assert_eq!(check(&[at("b/"), format!("file://{}", at("a")), at("b")]).unwrap(), [at("a"), at("b")]);
        for name in ["", "store", "store/namespaces/b", "link/models"] {
            let error = check(&[at(name)]).unwrap_err();
            assert!(error.contains("overlaps the store"), "{name}: {error}");
        }
        assert!(check(&["/".to_owned()]).unwrap_err().contains("outside the allowed folders"));
        assert!(check(&[at("a/*")]).unwrap_err().contains("glob pattern"));
    }
}
