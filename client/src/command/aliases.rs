//! Model aliases: `sheaf models promote`, `rollback` and `history`.

use serde_json::json;
use sheaf_job::file::is_registry_name;
use sheaf_records::artifact::Artifact;
use sheaf_records::exit::Exit;
use sheaf_records::registry::{Reason, Record, Registry, before, name_of};

use super::{models, show};
use crate::cli::{AliasArgs, ShowArgs};
use crate::failure::Failure;
use crate::render::at_work;

/// Points an alias at a model version.
pub async fn promote(args: AliasArgs) -> Result<Exit, Failure> {
    let registry = models::registry(&args.of.store)?;
    let record = registry.resolve(&args.of.model).await?;
    let now = registry.aliases(name_of(&args.of.model)).await?.remove(&args.alias);
    point(&registry, &args, &record, now, false).await
}

/// Moves an alias back to a version that had it earlier.
pub async fn rollback(args: AliasArgs) -> Result<Exit, Failure> {
    let (registry, name, alias) = (models::registry(&args.of.store)?, name_of(&args.of.model), &args.alias);
    let now = registry.resolve(&format!("{name}@{alias}")).await?.version;
    if let Some((_, other)) = args.of.model.split_once('@').filter(|(_, word)| word != alias && word.parse::<u32>().is_err()) {
        return Err(Failure::usage(format!(
            "`{other}` is not a version number\n  hint: to roll back that alias, run `sheaf models rollback {name} {other}`"
        )));
    }
    let earlier = before(&registry.history(name).await?, alias);
    let wanted = match earlier.last() {
        None => {
            return Err(Failure::usage(format!(
                "no earlier version of {name} had the alias {alias}\n  hint: use `sheaf models promote` to point it at any version"
            )));
        }
        Some(last) if args.of.model == name || args.of.model == format!("{name}@{alias}") => format!("{name}@{last}"),
        Some(_) => args.of.model.clone(),
    };
    let record = registry.resolve(&wanted).await?;
    if record.version == now || !earlier.iter().any(|version| Some(*version) == record.version) {
        let what = if record.version == now { format!("already has the alias {alias}") } else { format!("did not have the alias {alias} before the current version") };
        return Err(Failure::usage(format!(
            "{wanted} {what}\n  hint: specify the version to roll back to, or just `{name}` for the previous one"
        )));
    }
    point(&registry, &args, &record, now, true).await
}

/// Points the alias at `record`. Fails if the alias no longer points at `current` (compare-and-swap).
async fn point(
    registry: &Registry,
    args: &AliasArgs,
    record: &Record,
    now: Option<u32>,
    rollback: bool,
) -> Result<Exit, Failure> {
    let alias = &args.alias;
    if !is_registry_name(alias) || alias == "latest" || alias.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Failure::usage(format!(
            "`{alias}` is not a valid alias\n  hint: use only a-z, 0-9, `.`, `_` and `-`; an alias cannot be a number or `latest`"
        )));
    }
    let (Some(name), Some(version)) = (&record.name, record.version) else {
        return Err(Failure::usage(
            "an alias can only point at a published model\n  hint: specify NAME@VERSION, as shown by `sheaf models list`",
        ));
    };
    // Check that the model loads, because servers that follow the alias will switch to it.
    Artifact::load(&registry.documents(), &record.artifact, &record.sha256).await?;
    let by = ["SHEAF_USER", "USER", "LOGNAME"].into_iter().find_map(crate::connect::environment);
    let by = by.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()));
    if !registry
        .set_alias(name, alias, version, &Reason { by, why: args.why.clone(), job: None, rollback, instead_of: Some(now) })
        .await?
    {
        return Err(Failure::new(
            Exit::Failed,
            format!("the alias {alias} was moved concurrently, so this change was not applied; see `sheaf models history {name}`"),
        ));
    }
    let told = json!({"name": name, "alias": alias, "version": version, "before": now, "sha256": record.sha256});
    show(args.of.output, &told, |_, _| match now {
        Some(now) if now == version => format!("{name}@{version} already has the alias {alias}"),
        Some(now) => format!("{name}@{version} is now {alias}, replacing {name}@{now}"),
        None => format!("{name}@{version} is now {alias}"),
    })
}

/// Prints the alias history of a model, optionally filtered by alias or version.
pub async fn history(args: ShowArgs) -> Result<Exit, Failure> {
    let registry = models::registry(&args.store)?;
    registry.resolve(&args.model).await?;
    let mut changes = registry.history(name_of(&args.model)).await?;
    if let Some((_, wanted)) = args.model.split_once('@').filter(|(_, wanted)| *wanted != "latest") {
        changes.retain(|change| {
            change.alias == wanted
                || wanted.parse().is_ok_and(|version| change.version == version || change.before == Some(version))
        });
    }
    show(args.output, &json!(changes), |changes, look| at_work::changes(changes).whole(look, "no alias changes yet"))
}
