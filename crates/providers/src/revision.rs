//! Worker revision: a hash of everything that a launched worker keeps for its lifetime, like a pod template hash.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use sheaf_runtime::compatibility::BuildVersions;

use crate::error::{ProviderError, file_error};
use crate::file::{ClusterFile, ProviderKind};
use crate::process::current_program;

/// The keys that do not affect a running worker, by the JSON pointer of their section. Any other key does.
const IGNORED_KEYS: &[(&str, &[&str])] = &[
    ("", &["name", "store", "allow", "coordinators", "ui", "shutdown_after_idle"]),
    ("/workers", &["min", "max", "idle", "join_timeout", "boot_time"]),
    ("/workers", &["price_per_hour", "on_demand_price_per_hour", "monthly_spending_limit"]),
    ("/command", &["list", "terminate", "diagnose", "directory", "timeout"]),
    ("/kubernetes", &["context", "storage_class", "coordinator_pod", "ui_service", "endpoint", "credentials"]),
    ("/aws", &["credentials", "program", "clients", "private", "coordinator_instance_profile"]),
    ("/aws", &["policies", "permissions_boundary", "kms_keys", "read_only"]),
];

impl ClusterFile {
    /// Returns the revision of the workers that this build launches with these allowed locations, in hexadecimal.
    pub fn compute_worker_revision(&self, locations: &[String]) -> Result<String, ProviderError> {
        let mut settings = serde_json::to_value(self)?;
        for (pointer, keys) in IGNORED_KEYS {
            if let Some(Value::Object(section)) = settings.pointer_mut(pointer) {
                section.retain(|key, _| !keys.contains(&key.as_str()));
            }
        }

        let mut locations = locations.to_vec();
        locations.sort();
        let mut parts = vec![settings, json!(locations), json!(BuildVersions::current())];
        if let Some(on_demand_price) = self.workers.on_demand_price_per_hour {
            // Only the launch knows which of the two prices a machine has.
            parts.push(json!([self.workers.price_per_hour, on_demand_price]));
        }
        if matches!(self.provider, ProviderKind::Local | ProviderKind::Command) {
            // Their launches inherit the coordinator's environment.
            parts.push(json!(self.coordinators.environment));
        }
        if self.provider == ProviderKind::Local {
            // `sheaf cluster up` keeps each executable under its checksum.
            let program = current_program()?;
            let bytes = std::fs::metadata(&program).map_err(file_error("read", &program))?.len();
            let core_shares = self.workers.threads.is_none().then_some(self.workers.max);
            parts.push(json!([program.display().to_string(), bytes, core_shares]));
        }
        Ok(format!("{:x}", Sha256::digest(serde_json::to_vec(&parts)?)))
    }
}
