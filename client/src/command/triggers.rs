//! Scheduled and event-driven jobs: `sheaf triggers add`, `list`, `show` and `remove`.

use serde_json::{Value, json};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::{self, trigger_service_client::TriggerServiceClient};
use sheaf_records::error::ExecutionError;
use sheaf_records::exit::ExitReason;
use sheaf_records::trigger::{JobTemplate, JobTrigger, TriggerCondition, TriggerStatus};

use super::{print_result, setup};
use crate::cli::{AddTriggerArgs, TriggersCommand};
use crate::connect::resolve_connection;
use crate::failure::CommandError;
use crate::render::triggers::{trigger_card, trigger_table};

/// Runs a `sheaf triggers` subcommand against the cluster.
pub async fn triggers(command: TriggersCommand) -> Result<ExitReason, CommandError> {
    let common = match &command {
        TriggersCommand::Add(args) => &args.trigger.ask,
        TriggersCommand::List(common) => common,
        TriggersCommand::Show(args) | TriggersCommand::Remove(args) => &args.ask,
    };
    let connection = resolve_connection(&common.connect)?;
    let mut client = TriggerServiceClient::new(sheaf_runtime::connect::connect(&connection.target).await?)
        .max_decoding_message_size(MAX_MESSAGE_BYTES);
    let parse_status = |text: &String| serde_json::from_str::<TriggerStatus>(text).map_err(ExecutionError::internal);
    let mut statuses = async || -> Result<Vec<TriggerStatus>, CommandError> {
        Ok(client
            .list_triggers(v1::ListTriggersRequest {})
            .await?
            .get_ref()
            .standing
            .iter()
            .map(parse_status)
            .collect::<Result<_, _>>()?)
    };
    let status = match &command {
        TriggersCommand::List(_) => {
            let statuses = statuses().await?;
            return print_result(common.output, &json!(statuses), |_, style| trigger_table(&statuses, style));
        }
        TriggersCommand::Show(args) => {
            let matching_status = statuses().await?.into_iter().find(|entry| entry.trigger.name == args.name);
            matching_status.ok_or_else(|| {
                CommandError::new(ExitReason::NotFound, format!("trigger `{}` not found; see `sheaf triggers list`", args.name))
            })?
        }
        TriggersCommand::Add(args) => {
            parse_status(&client.put_trigger(build_request(args, connection.namespace)?).await?.get_ref().standing)?
        }
        TriggersCommand::Remove(args) => {
            client.remove_trigger(v1::RemoveTriggerRequest { name: args.name.clone() }).await?;
            return print_result(common.output, &json!({"removed": args.name}), |_, _| format!("removed trigger {}", args.name));
        }
    };
    print_result(common.output, &json!(status), |_, style| trigger_card(&status, style))
}

/// Builds the request that adds a trigger. It includes the job file's text, its overrides and the environment variables
/// that it references.
fn build_request(args: &AddTriggerArgs, namespace: String) -> Result<v1::PutTriggerRequest, CommandError> {
    let cause = match (&args.cron, &args.on_files, &args.on_limit) {
        (Some(cron), ..) => TriggerCondition::Time {
            cron: cron.clone(),
            zone: args.zone.clone(),
            from_ms: args.from,
            only_latest: args.only_latest,
        },
        (_, Some(directory), _) => {
            TriggerCondition::Files { directory: setup::absolute_location(directory)?, settle_ms: args.settle.as_millis() as i64 }
        }
        (.., Some(model)) => TriggerCondition::Limit {
            model: if model.contains('@') { model.clone() } else { format!("{model}@production") },
            repeat_interval_ms: args.again.as_millis() as i64,
        },
        _ => TriggerCondition::Job { name: args.after.clone().unwrap_or_default() },
    };
    let (namespace, deadline_ms) =
        (args.namespace.clone().unwrap_or(namespace), args.deadline.map(|deadline| deadline.as_millis() as u64));
    let trigger =
        JobTrigger { name: args.trigger.name.clone(), condition: cause, namespace, priority: args.priority, deadline_ms };
    let setup::LoadedJobFile { source, directory, env, .. } = setup::load_job_file(&args.file)?;
    let (set, tables) = (args.file.set.clone(), setup::absolute_tables(&args.file.table)?);
    let template: Value =
        serde_json::to_value(JobTemplate { file: source.name, text: source.text, base: directory, set, tables, env })
            .map_err(ExecutionError::internal)?;
    Ok(v1::PutTriggerRequest { trigger: json!(trigger).to_string(), template: template.to_string() })
}
