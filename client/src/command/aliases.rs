//! Model aliases: `sheaf models promote`, `rollback` and `history`.

use serde_json::json;
use sheaf_errors::ExitReason;
use sheaf_model_registry::models::{AliasChangeReason, ModelRecord, check_alias_name, model_name, rollback_stack};
use sheaf_model_report::content::monitoring;

use super::print_result;
use super::target::CommandTarget;
use crate::cli::{AliasArgs, ShowArgs};
use crate::error::CommandError;
use crate::render::titled_table;

/// Points an alias at a model version.
pub async fn promote(args: AliasArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.version.command_target, &args.version.store).await?;
    let record = target.resolve(&args.version.model).await?;
    let current = target.read_aliases(model_name(&args.version.model)).await?.remove(&args.alias);
    move_alias(&target, &args, &record, current, /* is_rollback */ false).await
}

/// Moves an alias back to a version that had it earlier.
pub async fn rollback(args: AliasArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.version.command_target, &args.version.store).await?;
    let (name, alias) = (model_name(&args.version.model), &args.alias);
    let current = target.resolve(&format!("{name}@{alias}")).await?.version;
    // After `@`, only a version number or the alias being rolled back is valid.
    if let Some((_, other_alias)) =
        args.version.model.split_once('@').filter(|(_, selector)| selector != alias && selector.parse::<u32>().is_err())
    {
        return Err(CommandError::usage(format!(
            "`{other_alias}` is not a version number\n  hint: to roll back that alias, run `sheaf models rollback {name} {other_alias}`"
        )));
    }
    let earlier_versions = rollback_stack(&target.read_alias_history(name).await?, alias);
    let reference = match earlier_versions.last() {
        None => {
            return Err(CommandError::usage(format!(
                "no earlier version of {name} had the alias {alias}\n  hint: use `sheaf models promote` to point it at \
                 any version"
            )));
        }
        // Without an explicit version, roll back to the previous one.
        Some(last) if args.version.model == name || args.version.model == format!("{name}@{alias}") => format!("{name}@{last}"),
        Some(_) => args.version.model.clone(),
    };
    let record = target.resolve(&reference).await?;
    // It must be one of the versions that had the alias before the current one.
    if record.version == current || !earlier_versions.iter().any(|version| Some(*version) == record.version) {
        let problem = if record.version == current {
            format!("already has the alias {alias}")
        } else {
            format!("did not have the alias {alias} before the current version")
        };
        return Err(CommandError::usage(format!(
            "{reference} {problem}\n  hint: specify the version to roll back to, or just `{name}` for the previous one"
        )));
    }
    move_alias(&target, &args, &record, current, /* is_rollback */ true).await
}

/// Points the alias at `record`. Fails if the alias no longer points at `current` (compare-and-swap).
async fn move_alias(
    target: &CommandTarget,
    args: &AliasArgs,
    record: &ModelRecord,
    current: Option<u32>,
    is_rollback: bool,
) -> Result<ExitReason, CommandError> {
    let alias = &args.alias;
    check_alias_name(alias)?;
    let (Some(name), Some(version)) = (&record.name, record.version) else {
        return Err(CommandError::usage(
            "an alias can only point at a published model\n  hint: specify NAME@VERSION, as shown by `sheaf models list`",
        ));
    };
    if !target
        .set_alias(
            name,
            alias,
            version,
            &AliasChangeReason {
                author: current_user(),
                message: args.reason.clone(),
                job: None,
                first_job: None,
                rollback: is_rollback,
                expected_version: Some(current),
                is_resumed: false,
            },
        )
        .await?
    {
        return Err(CommandError::new(
            ExitReason::Failed,
            format!(
                "the alias {alias} was moved concurrently, so this change was not applied; see `sheaf models history {name}`"
            ),
        ));
    }
    let result = json!({"name": name, "alias": alias, "version": version, "before": current, "sha256": record.sha256});
    print_result(args.version.output, &result, |_, _| match current {
        Some(current) if current == version => format!("{name}@{version} already has the alias {alias}"),
        Some(current) => format!("{name}@{version} is now {alias}, replacing {name}@{current}"),
        None => format!("{name}@{version} is now {alias}"),
    })
}

/// Returns the name under which changes to a local store are recorded.
pub fn current_user() -> String {
    let user = ["SHEAF_USER", "USER", "LOGNAME"].into_iter().find_map(crate::connect::env_var);
    user.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()))
}

/// Prints the alias history of a model, optionally filtered by alias or version.
pub async fn history(args: ShowArgs) -> Result<ExitReason, CommandError> {
    let target = CommandTarget::open(&args.command_target, &args.store).await?;
    // Resolve the reference only to report an unknown model as an error.
    target.resolve(&args.model).await?;
    let mut changes = target.read_alias_history(model_name(&args.model)).await?;
    if let Some((_, selector)) = args.model.split_once('@').filter(|(_, selector)| *selector != "latest") {
        changes.retain(|change| {
            change.alias == selector
                || selector.parse().is_ok_and(|version| change.version == version || change.previous_version == Some(version))
        });
    }
    print_result(args.output, &json!(changes), |changes, style| {
        titled_table::render_all(&monitoring::alias_history_table(changes), style, "no alias changes yet")
    })
}
