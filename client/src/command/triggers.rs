//! Scheduled and event-driven jobs: `sheaf triggers add`, `list`, `show` and `remove`.

use serde_json::{Value, json};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::{self, trigger_service_client::TriggerServiceClient};
use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_records::trigger::{Cause, Standing, Template, Trigger};

use super::{setup, show};
use crate::cli::{AddTriggerArgs, TriggersCommand};
use crate::connect::place;
use crate::failure::Failure;
use crate::render::triggers::{card, list};

/// Runs a `sheaf triggers` subcommand against the cluster.
pub async fn triggers(command: TriggersCommand) -> Result<Exit, Failure> {
    let ask = match &command {
        TriggersCommand::Add(args) => &args.trigger.ask,
        TriggersCommand::List(ask) => ask,
        TriggersCommand::Show(args) | TriggersCommand::Remove(args) => &args.ask,
    };
    let place = place(&ask.connect)?;
    let mut client = TriggerServiceClient::new(sheaf_runtime::connect::connect(&place.target).await?)
        .max_decoding_message_size(MAX_MESSAGE_BYTES);
    let read = |text: &String| serde_json::from_str::<Standing>(text).map_err(Fault::internal);
    let mut all = async || -> Result<Vec<Standing>, Failure> {
        Ok(client
            .list_triggers(v1::ListTriggersRequest {})
            .await?
            .get_ref()
            .standing
            .iter()
            .map(read)
            .collect::<Result<_, _>>()?)
    };
    let one = match &command {
        TriggersCommand::List(_) => {
            let all = all().await?;
            return show(ask.output, &json!(all), |_, look| list(&all, look));
        }
        TriggersCommand::Show(args) => {
            let found = all().await?.into_iter().find(|standing| standing.trigger.name == args.name);
            found.ok_or_else(|| {
                Failure::new(Exit::NotFound, format!("trigger `{}` not found; see `sheaf triggers list`", args.name))
            })?
        }
        TriggersCommand::Add(args) => read(&client.put_trigger(request(args, place.namespace)?).await?.get_ref().standing)?,
        TriggersCommand::Remove(args) => {
            client.remove_trigger(v1::RemoveTriggerRequest { name: args.name.clone() }).await?;
            return show(ask.output, &json!({"removed": args.name}), |_, _| format!("removed trigger {}", args.name));
        }
    };
    show(ask.output, &json!(one), |_, look| card(&one, look))
}

/// Builds the request that adds a trigger. It includes the job file's text, its overrides and the environment variables
/// that it references.
fn request(args: &AddTriggerArgs, namespace: String) -> Result<v1::PutTriggerRequest, Failure> {
    let cause = match (&args.cron, &args.on_files, &args.on_limit) {
        (Some(cron), ..) => {
            Cause::Time { cron: cron.clone(), zone: args.zone.clone(), from_ms: args.from, only_latest: args.only_latest }
        }
        (_, Some(folder), _) => Cause::Files { folder: setup::absolute(folder)?, settle_ms: args.settle.as_millis() as i64 },
        (.., Some(model)) => Cause::Limit {
            model: if model.contains('@') { model.clone() } else { format!("{model}@production") },
            again_ms: args.again.as_millis() as i64,
        },
        _ => Cause::Job { name: args.after.clone().unwrap_or_default() },
    };
    let (namespace, deadline_ms) =
        (args.namespace.clone().unwrap_or(namespace), args.deadline.map(|deadline| deadline.as_millis() as u64));
    let trigger = Trigger { name: args.trigger.name.clone(), cause, namespace, priority: args.priority, deadline_ms };
    let setup::Loaded { source, folder, env, .. } = setup::load(&args.file)?;
    let (set, tables) = (args.file.set.clone(), setup::absolute_tables(&args.file.table)?);
    let template: Value = serde_json::to_value(Template { file: source.name, text: source.text, base: folder, set, tables, env })
        .map_err(Fault::internal)?;
    Ok(v1::PutTriggerRequest { trigger: json!(trigger).to_string(), template: template.to_string() })
}
