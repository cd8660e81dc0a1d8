//! Model aliases: `sheaf models promote`, `rollback` and `history`.

use serde_json::json;
use sheaf_job::file::is_registry_name;
use sheaf_records::artifact::ModelArtifact;
use sheaf_records::exit::ExitReason;
use sheaf_records::registry::{AliasChangeReason, ModelRecord, ModelRegistry, model_name, rollback_stack};

use super::{models, print_result};
use crate::cli::{AliasArgs, ShowArgs};
use crate::error::CommandError;
use crate::render::monitoring;

/// Points an alias at a model version.
pub async fn promote(args: AliasArgs) -> Result<ExitReason, CommandError> {
    let registry = models::open_registry(&args.target.store)?;
    let record = registry.resolve(&args.target.model).await?;
    let current = registry.aliases(model_name(&args.target.model)).await?.remove(&args.alias);
    move_alias(&registry, &args, &record, current, /* is_rollback */ false).await
}

/// Moves an alias back to a version that had it earlier.
pub async fn rollback(args: AliasArgs) -> Result<ExitReason, CommandError> {
    let (registry, name, alias) = (models::open_registry(&args.target.store)?, model_name(&args.target.model), &args.alias);
    let current = registry.resolve(&format!("{name}@{alias}")).await?.version;
    // After `@`, only a version number or the alias being rolled back is valid.
    if let Some((_, other_alias)) =
        args.target.model.split_once('@').filter(|(_, selector)| selector != alias && selector.parse::<u32>().is_err())
    {
        return Err(CommandError::usage(format!(
            "`{other_alias}` is not a version number\n  hint: to roll back that alias, run `sheaf models rollback {name} {other_alias}`"
        )));
    }
    let earlier_versions = rollback_stack(&registry.history(name).await?, alias);
    let target_reference = match earlier_versions.last() {
        None => {
            return Err(CommandError::usage(format!(
                "no earlier version of {name} had the alias {alias}\n  hint: use `sheaf models promote` to point it at \
                 any version"
            )));
        }
        // Without an explicit version, roll back to the previous one.
        Some(last) if args.target.model == name || args.target.model == format!("{name}@{alias}") => format!("{name}@{last}"),
        Some(_) => args.target.model.clone(),
    };
    let record = registry.resolve(&target_reference).await?;
    // The target must be one of the versions that had the alias before the current one.
    if record.version == current || !earlier_versions.iter().any(|version| Some(*version) == record.version) {
        let problem = if record.version == current {
            format!("already has the alias {alias}")
        } else {
            format!("did not have the alias {alias} before the current version")
        };
        return Err(CommandError::usage(format!(
            "{target_reference} {problem}\n  hint: specify the version to roll back to, or just `{name}` for the previous one"
        )));
    }
    move_alias(&registry, &args, &record, current, /* is_rollback */ true).await
}

/// Points the alias at `record`. Fails if the alias no longer points at `current` (compare-and-swap).
async fn move_alias(
    registry: &ModelRegistry,
    args: &AliasArgs,
    record: &ModelRecord,
    current: Option<u32>,
    is_rollback: bool,
) -> Result<ExitReason, CommandError> {
    let alias = &args.alias;
    // `NAME@latest` and `NAME@3` already have a meaning, so an alias cannot look like either.
    if !is_registry_name(alias) || alias == "latest" || alias.bytes().all(|b| b.is_ascii_digit()) {
        return Err(CommandError::usage(format!(
            "`{alias}` is not a valid alias\n  hint: use only a-z, 0-9, `.`, `_` and `-`; an alias cannot be a number or `latest`"
        )));
    }
    let (Some(name), Some(version)) = (&record.name, record.version) else {
        return Err(CommandError::usage(
            "an alias can only point at a published model\n  hint: specify NAME@VERSION, as shown by `sheaf models list`",
        ));
    };
    // Check that the model loads, because servers that follow the alias will switch to it.
    ModelArtifact::load(&registry.documents(), &record.artifact, &record.sha256).await?;
    let user = ["SHEAF_USER", "USER", "LOGNAME"].into_iter().find_map(crate::connect::env_var);
    let user = user.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()));
    if !registry
        .set_alias(
            name,
            alias,
            version,
            &AliasChangeReason {
                author: user,
                message: args.reason.clone(),
                job: None,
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
    print_result(args.target.output, &result, |_, _| match current {
        Some(current) if current == version => format!("{name}@{version} already has the alias {alias}"),
        Some(current) => format!("{name}@{version} is now {alias}, replacing {name}@{current}"),
        None => format!("{name}@{version} is now {alias}"),
    })
}

/// Prints the alias history of a model, optionally filtered by alias or version.
pub async fn history(args: ShowArgs) -> Result<ExitReason, CommandError> {
    let registry = models::open_registry(&args.store)?;
    // Resolve the reference only to report an unknown model as an error.
    registry.resolve(&args.model).await?;
    let mut changes = registry.history(model_name(&args.model)).await?;
    if let Some((_, selector)) = args.model.split_once('@').filter(|(_, selector)| *selector != "latest") {
        changes.retain(|change| {
            change.alias == selector
                || selector.parse().is_ok_and(|version| change.version == version || change.previous_version == Some(version))
        });
    }
    print_result(args.output, &json!(changes), |changes, style| {
        monitoring::alias_history_table(changes).render_all(style, "no alias changes yet")
    })
}
