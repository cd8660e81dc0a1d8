//! Backup and restore of the coordinators' state: `sheaf cluster backup` and `sheaf cluster restore`.

use std::io::Read as _;
use std::path::Path;

use serde_json::json;
use sheaf_cluster_consensus::ConsensusError;
use sheaf_coordinator::backups::export::{BackupError, MAGIC, UnfinishedJob, restore_backup, verify_backup};
use sheaf_errors::ExitReason;
use sheaf_model_report::format;
use sheaf_proto::v1;
use sheaf_proto::v1::member_service_client::MemberServiceClient;

use super::coordinator::create_state_directory;
use super::{print, print_json, setup};
use crate::cli::{BackupArgs, OutputFormat, RestoreArgs, StoreArgs};
use crate::connect::{connect_channel, resolve_connection};
use crate::context::write_private;
use crate::error::CommandError;

/// Downloads a backup from the leader, verifies it, and writes it atomically.
pub async fn backup(args: BackupArgs) -> Result<ExitReason, CommandError> {
    check_destination(&args.file)?;
    let mut client = MemberServiceClient::new(connect_channel(&resolve_connection(&args.request.connect)?).await?);
    let (mut pieces, mut bytes) = (client.create_backup(v1::CreateBackupRequest {}).await?.into_inner(), Vec::new());
    while let Some(response) = pieces.message().await? {
        bytes.extend(response.piece);
    }
    let (file, failure) = (args.file.display(), |message| CommandError::new(ExitReason::Failed, message));
    let summary = verify_backup(&bytes).map_err(|error| failure(format!("the backup was not saved: {error}")))?;
    write_private(&args.file, &bytes).map_err(|error| failure(format!("failed to write the backup {file}: {error}")))?;
    match args.request.output {
        OutputFormat::Json => print_json(&json!({
            "file": file.to_string(),
            "bytes": bytes.len(),
            "term": summary.term,
            "last_index": summary.last_index,
            "jobs": summary.jobs,
        })),
        OutputFormat::Table => {
            let size = format::bytes(bytes.len() as u64);
            print(&format!("wrote {file} ({size}): {} jobs, up to log entry {}", summary.jobs, summary.last_index))
        }
    }
}

/// Rejects an existing file that is neither empty nor a backup, such as the cluster file that `up` and `down` take.
fn check_destination(path: &Path) -> Result<(), CommandError> {
    let mut header = Vec::new();
    if path.is_file() {
        std::fs::File::open(path)
            .and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut header))
            .map_err(|error| CommandError::usage(format!("failed to read {}: {error}", path.display())))?;
    }
    match MAGIC.starts_with(&header) {
        true => Ok(()),
        false => Err(CommandError::usage(format!("{} exists and is not a backup; choose another file", path.display()))),
    }
}

/// Creates a state directory from a backup. It needs no running cluster.
pub async fn restore(args: RestoreArgs) -> Result<ExitReason, CommandError> {
    let (file, state) = (args.file.display(), args.state.display());
    let bytes = std::fs::read(&args.file).map_err(|error| CommandError::usage(format!("failed to read {file}: {error}")))?;
    let to_command_error = |error: BackupError| {
        let is_usage = matches!(error, BackupError::Directory(ConsensusError::NotEmpty { .. } | ConsensusError::Options { .. }));
        CommandError::new(
            if is_usage { ExitReason::Usage } else { ExitReason::Failed },
            format!("cannot restore {file}: {error}"),
        )
    };
    // A bad file must not leave a directory behind, from which a coordinator would start empty.
    let mut will_run = verify_backup(&bytes).map_err(to_command_error)?.unfinished_jobs;
    let mut ended = Vec::new();
    if args.store.is_some() {
        let registry = setup::open_registry(&StoreArgs { store: args.store.clone() })?;
        for job in std::mem::take(&mut will_run) {
            if job.has_ended_in(registry.json_store()).await? { ended.push(job) } else { will_run.push(job) }
        }
    }
    let to_json =
        |jobs: &[UnfinishedJob]| jobs.iter().map(|job| json!({"job": job.job.0, "namespace": job.namespace})).collect::<Vec<_>>();
    let describe = |heading: &str, jobs: &[UnfinishedJob]| match jobs {
        [] => String::new(),
        _ => {
            jobs.iter().fold(format!("\n{heading}:"), |text, job| format!("{text}\n  {} in namespace {}", job.job, job.namespace))
        }
    };
    let heading = match args.store {
        Some(_) => "these jobs will run",
        None => "these jobs will run, unless the store shows that they have ended (--store checks that now)",
    };
    create_state_directory(&args.state)?;
    let (cluster_id, summary) = restore_backup(&bytes, &args.state, args.node_id).await.map_err(to_command_error)?;
    match args.output {
        OutputFormat::Json => print_json(&json!({
            "state": state.to_string(),
            "node_id": args.node_id,
            "cluster_id": cluster_id,
            "term": summary.term,
            "jobs": summary.jobs,
            "jobs_to_run": to_json(&will_run),
            "jobs_ended_since": to_json(&ended),
        })),
        OutputFormat::Table => print(&format!(
            "restored {} jobs as the new cluster {cluster_id}; start it with `sheaf coordinator --state {state} --node-id {}` \
             and the old --store, and with --peers if the group is to grow{}{}",
            summary.jobs,
            args.node_id,
            describe("these jobs have ended since the backup, and keep their outcome", &ended),
            describe(heading, &will_run),
        )),
    }
}
