//! Model comparison: `sheaf models compare`.

use sheaf_errors::ExitReason;
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelRecord;

use crate::cli::{CompareArgs, OutputFormat};
use crate::command::compare::{ComparisonOptions, ComparisonRequest, preparation_job};
use crate::command::inspection::InspectionRequest;
use crate::command::inspection_context::InspectionContext;
use crate::command::python::{LocalPython, check_imported_code, create_scope};
use crate::command::remote::UploadSources;
use crate::command::setup;
use crate::command::target::CommandTarget;
use crate::error::CommandError;
use crate::render::OutputStyle;

/// Evaluates models on the same rows and prints the comparison.
pub async fn compare(args: CompareArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.command_target, &args.store).await?;
    let mut records = Vec::new();
    for reference in &args.models {
        records.push(target.resolve(reference).await?);
    }
    let mut roots = args.allow_root.clone();
    // An imported model has no SQL, so it scores the rows of the first model that was not imported.
    let primary = records.iter().position(|record| record.imported.is_none()).unwrap_or(0);
    let (mut jobs, mut table_indices): (Vec<Job>, Vec<usize>) = (Vec::new(), Vec::new());
    for record in &records {
        let sql_source = if record.imported.is_some() { &records[primary] } else { record };
        let (job, job_roots) = preparation_job(&args, &records, sql_source)?;
        roots.extend(job_roots);
        // Models whose jobs are equal share one prepared table.
        let existing_index = jobs.iter().position(|existing| *existing == job);
        table_indices.push(existing_index.unwrap_or(jobs.len()));
        jobs.extend(existing_index.is_none().then_some(job));
    }
    let CompareArgs { models, target: target_column, keep, replicates, rows, .. } = args;
    let options =
        ComparisonOptions { models, is_input_prepared: args.input.is_some(), target: target_column, keep, replicates, rows };
    let references = records.iter().map(ModelRecord::pinned_reference);
    let request =
        InspectionRequest::Comparison(ComparisonRequest { options, models: references.zip(table_indices).collect(), jobs });
    let report = match &target.cluster {
        Some(cluster) => {
            check_imported_code(&records, &args.python)?;
            let uploads = UploadSources::new(&args.allow_root, args.table.iter().map(|(_, path)| path).chain(&args.input))?;
            request.run_on_cluster(cluster, &uploads).await
        }
        None => {
            let scratch = setup::create_scratch_dir("sheaf-compare-")?;
            roots.push(scratch.path().to_owned());
            let stores = setup::open_stores(setup::store_options(target.local_store(), &roots)?)?;
            let options = target.authorize_models(&records, &args.python).await?.to_options(0);
            let python = LocalPython::new(options, &stores, create_scope(target.local_store(), request.python_timeout_seconds()));
            let execution = python.create_context(stores, target.local_store());
            let store_and_scratch = Some((target.local_store(), scratch.path()));
            request
                .run(&InspectionContext { execution, store_and_scratch, query_memory_bytes: None, style: OutputStyle::stdout() })
                .await
        }
    };
    let report = report.map_err(|error| error.report(None))?;
    // A script that reads only the tests must not miss that they are biased.
    if args.output == OutputFormat::Json {
        report.print_messages();
    }
    report.print(args.output)
}
