//! EC2 user data: the variables of one machine, followed by the functions of its role and by `boot.sh`.

use std::collections::BTreeMap;

use base64::Engine as _;
use serde_json::{Value, json};

use super::api::{build_store_settings, split_s3_url};
use crate::error::{ProviderError, ensure};
use crate::file::setup::quote_word;
use crate::file::{AwsSettings, ClusterFile};
use crate::provider::WorkerLaunch;

/// EC2's limit, before the Base64 encoding.
const MAX_USER_DATA_BYTES: usize = 16 * 1024;
const DEFAULT_METADATA_URL: &str = "http://169.254.169.254";

/// Joins arguments for the scripts and the systemd units, which split them at spaces again.
pub(crate) fn join_words(words: &[String]) -> Result<String, ProviderError> {
    for word in words {
        ensure(
            !word.is_empty() && !word.contains(|c: char| c.is_whitespace() || "'\"\\*?$".contains(c)),
            format!("`{word}` cannot be passed to an instance; remove spaces, quotes, backslashes, `*`, `?` and `$`"),
        )?;
    }
    Ok(words.join(" "))
}

/// Formats an `EnvironmentFile`. Within double quotes, systemd and the shell have the same escapes.
fn format_environment(variables: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (name, value) in variables {
        let escaped = ['\\', '"', '`', '$'].into_iter().fold(value.clone(), |value, c| value.replace(c, &format!("\\{c}")));
        text.extend([name.as_str(), "=\"", escaped.as_str(), "\"\n"]);
    }
    text
}

/// Returns the boot script of a machine that accesses `locations` with its role.
fn format_script(
    settings: &AwsSettings,
    role_functions: &str,
    locations: &[String],
    mut variables: Vec<(&'static str, String)>,
) -> Result<String, ProviderError> {
    let mut stores = Vec::new();
    for location in locations.iter().filter(|location| location.starts_with("s3://")) {
        let mut store = build_store_settings(settings, split_s3_url(location)?.0, "role");
        store["prefix"] = json!(location);
        stores.push(store);
    }
    variables.extend([
        ("bundle", settings.bundle.clone().unwrap_or_default()),
        ("bundle_sha256", settings.bundle_sha256.clone().unwrap_or_default()),
        ("SHEAF_ALLOW", join_words(locations)?),
        ("SHEAF_STORES", Value::Array(stores).to_string()),
        ("AWS_DEFAULT_REGION", settings.region.clone()),
    ]);
    // These are read by the spot watcher, by Sheaf and by the AWS CLI, whose older versions need the slash.
    let metadata_url = settings.metadata_url.as_deref().unwrap_or(DEFAULT_METADATA_URL).trim_end_matches('/');
    for (name, suffix) in [("SHEAF_METADATA_URL", ""), ("AWS_METADATA_ENDPOINT", ""), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "/")]
    {
        variables.push((name, format!("{metadata_url}{suffix}")));
    }
    variables.extend(settings.endpoint.clone().map(|endpoint| ("AWS_ENDPOINT_URL", endpoint)));
    variables.extend(settings.connections_parameter.clone().map(|name| ("connections_parameter", name)));
    let mut script = "#!/bin/sh\n".to_owned();
    script.extend(variables.iter().map(|(name, value)| format!("export {name}={}\n", quote_word(value))));
    let lines = role_functions.lines().chain(include_str!("boot.sh").lines()).map(str::trim_start);
    script.extend(lines.filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]));
    Ok(script)
}

fn encode_script(script: &str) -> Result<String, ProviderError> {
    ensure(
        script.len() <= MAX_USER_DATA_BYTES,
        format!(
            "the user data has {} bytes, but EC2 accepts {MAX_USER_DATA_BYTES}; allow fewer locations, or let `workers.setup` \
             download a script",
            script.len()
        ),
    )?;
    Ok(base64::engine::general_purpose::STANDARD.encode(script))
}

/// Returns the encoded user data of a coordinator, which takes effect once for each `boot_id`.
///
/// cloud-init runs a script only on the first boot, but a boothook on every boot, before the coordinator's unit. This one
/// keeps the unit from starting with outdated settings, and leaves the rest to a script in cloud-init's last stage.
pub(crate) fn encode_coordinator_data(
    file: &ClusterFile,
    locations: &[String],
    boot_id: &str,
    mut variables: Vec<(&'static str, String)>,
) -> Result<String, ProviderError> {
    variables.extend([
        ("role", "coordinator".to_owned()),
        ("boot_id", boot_id.to_owned()),
        ("cluster_file", serde_json::to_string_pretty(file)?),
        ("environment", format_environment(&file.coordinators.environment)),
    ]);
    let script = format_script(&file.aws, include_str!("boot_coordinator.sh"), locations, variables)?;
    encode_script(&format!(
        "#cloud-boothook\n\
         #!/bin/sh\n\
         script=/var/lib/cloud/scripts/per-boot/sheaf\n\
         rm -f $script\n\
         grep -qsx {boot_id} /etc/sheaf/boot-id && exit\n\
         rm -f /etc/sheaf/coordinator.env\n\
         install -D -m 700 /dev/null $script\n\
         cat >$script <<'{boot_id}'\n{script}{boot_id}\n"
    ))
}

/// Fails if a worker's user data would be too large, given an allowance for its token, addresses and bundle.
pub(crate) fn check_worker_data(file: &ClusterFile, locations: &[String]) -> Result<(), ProviderError> {
    let mut arguments = vec!["worker".to_owned()];
    arguments.extend(locations.iter().flat_map(|location| ["--allow".to_owned(), location.clone()]));
    let environment = vec![("SHEAF_JOIN_TOKEN".to_owned(), "x".repeat(1024))];
    encode_worker_data(file, &WorkerLaunch { id: String::new(), arguments, environment }).map(drop)
}

/// Returns the encoded user data of a worker. `join.sh` takes three of its flags as variables.
pub(super) fn encode_worker_data(file: &ClusterFile, launch: &WorkerLaunch) -> Result<String, ProviderError> {
    let needs_python = file.workers.python.as_ref().is_some_and(|python| python.interpreter.is_none());
    let mut variables = vec![
        ("role", "worker".to_owned()),
        ("boot_id", launch.id.clone()),
        ("environment", format_environment(&file.workers.variables())),
        ("needs_python", needs_python.to_string()),
        ("setup", file.workers.setup_script()),
        ("join_token", launch.join_token()?.to_owned()),
    ];
    let mut locations: Vec<String> = Vec::new();
    let mut options = Vec::new();
    let mut arguments = file.workers.extend_arguments(&launch.arguments).into_iter().skip(1);
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--join" => variables.extend(arguments.next().map(|addresses| ("SHEAF_JOIN", addresses))),
            "--memory" => variables.extend(arguments.next().map(|size| ("SHEAF_MEMORY", size))),
            "--allow" => locations.extend(arguments.next()),
            _ => options.push(argument),
        }
    }
    variables.push(("SHEAF_OPTIONS", join_words(&options)?));
    encode_script(&format_script(&file.aws, include_str!("boot_worker.sh"), &locations, variables)?)
}
