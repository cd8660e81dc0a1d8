//! Health check: `sheaf health` queries the admin port of a worker or coordinator, so that a container image needs no
//! HTTP client for its probes.

use sheaf_cluster_runtime::admin::{HealthProbe, check_health};
use sheaf_cluster_runtime::connect::split_addresses;
use sheaf_errors::ExitReason;

use super::print;
use crate::cli::HealthArgs;
use crate::error::CommandError;

/// Checks readiness, liveness or the store. Every failed check exits with code 1, which is the only failure code that Docker defines.
pub async fn health(args: HealthArgs) -> Result<ExitReason, CommandError> {
    let [address] = &split_addresses(&args.admin)?[..] else {
        return Err(CommandError::usage(format!("--admin takes one address, but got `{}`", args.admin)));
    };
    let probe = match (args.live, args.store) {
        (true, _) => HealthProbe::Liveness,
        (_, true) => HealthProbe::Store,
        _ => HealthProbe::Readiness,
    };
    check_health(address, probe).await.map_err(|error| CommandError::new(ExitReason::Failed, error.to_string()))?;
    print("ok")
}
