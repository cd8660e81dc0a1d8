//! EC2 console output, to which the boot script and a failed worker write their last lines.

use base64::Engine as _;
use serde::Deserialize;

use super::api::{AwsClient, AwsRequest};
use crate::error::ProviderError;

/// The text that `boot.sh` puts before each line. The kernel and systemd write many more, especially at a shutdown.
const LINE_PREFIX: &str = "sheaf| ";
const MAX_LINES: usize = 25;

#[derive(Deserialize)]
struct ConsoleOutput {
    #[serde(default)]
    output: String,
}

/// Returns Sheaf's last lines on an instance's console, or the system's if the boot script has not started.
pub(crate) async fn read_console(client: &AwsClient, instance_id: &str) -> Result<String, ProviderError> {
    let request = AwsRequest::ec2("GetConsoleOutput").with("InstanceId", instance_id);
    // Only a running Nitro instance has live output. For the others, EC2 posts a copy after each change of state.
    let console = match client.fetch::<ConsoleOutput>(&request.clone().with("Latest", true)).await {
        Ok(console) if !console.output.trim().is_empty() => console,
        _ => client.fetch(&request).await?,
    };
    let bytes = base64::engine::general_purpose::STANDARD
        .decode(console.output.replace(char::is_whitespace, ""))
        .map_err(|error| ProviderError::Transient(format!("invalid console output of {instance_id}: {error}")))?;

    let text = String::from_utf8_lossy(&bytes);
    let mut lines: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once(LINE_PREFIX)?.1.trim_end())).collect();
    if lines.is_empty() {
        lines.extend(text.lines());
    }
    Ok(lines[lines.len().saturating_sub(MAX_LINES)..].join("\n"))
}
