//! Classification of DataFusion errors as job, input or internal errors.

use datafusion::common::DataFusionError;
use parquet::errors::ParquetError;
use sheaf_data_storage::error::{DataError, is_store_outage, list_causes};
use sheaf_errors::{JobError, format_error_chain};
use sheaf_sql_operators::python::PythonQueryError;
use sheaf_sql_planner::frontend::{self, JOB_PATH};

/// Returns the text of a failure to read a Parquet footer, whose cause DataFusion keeps only as text. The text has a path
/// and the error of a store, but no value of the table.
pub fn find_footer_failure(error: &DataFusionError) -> Option<&str> {
    list_causes(error).find_map(|cause| match cause.downcast_ref() {
        Some(ParquetError::General(text)) => text.strip_prefix("Failed to fetch metadata for file "),
        _ => None,
    })
}

/// Returns the pinned file whose change or deletion caused an error.
pub fn find_changed_input(error: &DataFusionError) -> Option<&str> {
    let file = list_causes(error).find_map(|cause| match cause.downcast_ref() {
        Some(DataError::InputChanged { file }) => Some(file.as_str()),
        _ => None,
    });
    file.or_else(|| find_footer_failure(error)?.split_once("input changed: ")?.1.lines().next())
}

/// Converts an error from planning or running a query to a [`DataError`].
pub fn to_data_error(error: &DataFusionError) -> DataError {
    if let Some(error) = PythonQueryError::find(error) {
        return error.into();
    }
    if let Some(code) = frontend::find_error_code(error) {
        return DataError::Input { subject: "query".to_owned(), message: frontend::message(error), code: Some(code) };
    }
    if is_store_outage(error) {
        return DataError::Outage(format_error_chain(error));
    }
    if let Some(file) = find_changed_input(error) {
        return DataError::InputChanged { file: file.to_owned() };
    }
    let root = error.find_root();
    if let DataFusionError::External(inner) = root
        && let Some(job_error) = inner.downcast_ref::<JobError>()
    {
        return job_error.clone().into();
    }
    let message = frontend::message(error);
    match root {
        DataFusionError::Plan(_)
        | DataFusionError::NotImplemented(_)
        | DataFusionError::SchemaError(..)
        | DataFusionError::SQL(..) => JobError::at(JOB_PATH, message).into(),
        DataFusionError::ResourcesExhausted(_) => {
            DataError::input("query", format!("execution needs more memory than the limit allows: {message}"))
        }
        DataFusionError::ObjectStore(_) | DataFusionError::IoError(_) | DataFusionError::Internal(_) => {
            DataError::internal("query", message)
        }
        _ => DataError::input("query", message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_cause() {
        let changed =
            ParquetError::General("Failed to fetch metadata for file a: input changed: /a b.parquet\nmore".into()).into();
        assert!(matches!(to_data_error(&changed), DataError::InputChanged { file } if file == "/a b.parquet"));
        let cell = DataFusionError::Execution("Cannot cast string 'input changed: x'".into());
        assert!(matches!(to_data_error(&cell), DataError::Input { .. }));
        let job = DataFusionError::External(Box::new(JobError::at("tables.t", "bad").hint("help")));
        assert_eq!(to_data_error(&job.context("somewhere")).to_string(), "tables.t: bad\n  hint: help");
        assert_eq!(to_data_error(&DataFusionError::Plan("Bad thing".into())).to_string(), "sql: bad thing");
        let out_of_memory = to_data_error(&DataFusionError::ResourcesExhausted("no room".into()));
        assert!(out_of_memory.to_string().contains("needs more memory than the limit allows: "), "{out_of_memory}");
        assert!(!to_data_error(&DataFusionError::Execution("Divide by zero".into())).is_job_error());
    }
}
