//! Deployment on the operator's machine: one coordinator in the background, for the providers `local` and `command`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use sheaf_runtime::auth::PeerRole;
use sheaf_runtime::pki::write_atomically;

use super::deployer::{ClusterDeployer, ProgressCallback};
use super::plan::ClusterPlan;
use crate::error::{ProviderError, ensure, require};
use crate::file::ProviderKind;
use crate::http::RetryTimer;
use crate::process::{background_command, current_program};
use crate::registry::open_provider;

const PROCESS_NAME: &str = "coordinator";
const TERMINATION_PERIOD: Duration = Duration::from_secs(300);

pub(super) struct HostDeployer;

fn host_name(plan: &ClusterPlan) -> &str {
    plan.file.coordinators.host.as_deref().unwrap_or("127.0.0.1")
}

fn format_address(plan: &ClusterPlan) -> String {
    let host = host_name(plan);
    let port = plan.file.coordinators.port;
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the host's address if it is given as one, and otherwise all IPv4 addresses.
fn listen_address(plan: &ClusterPlan) -> SocketAddr {
    let host = host_name(plan);
    let fallback = if host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    SocketAddr::new(host.parse().unwrap_or(IpAddr::V4(fallback)), plan.file.coordinators.port)
}

fn state_directory(plan: &ClusterPlan) -> PathBuf {
    plan.home.directory.join("state")
}

fn format_autoscale_file(plan: &ClusterPlan) -> Result<String, ProviderError> {
    let mut file = plan.file.clone();
    file.join = Some(format_address(plan));
    let ip = listen_address(plan).ip();
    // With TLS, a worker would listen on all addresses.
    if ip.is_loopback() && !file.workers.arguments.iter().any(|argument| argument.starts_with("--listen")) {
        file.workers.arguments.push(format!("--listen={}", SocketAddr::new(ip, 0)));
    }
    Ok(serde_json::to_string_pretty(&file)?)
}

#[async_trait]
impl ClusterDeployer for HostDeployer {
    fn validate(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        if plan.file.provider == ProviderKind::Command {
            require(&plan.file.coordinators.host, "coordinators.host", "the name under which workers reach this machine")?;
        }
        ensure(
            plan.file.coordinators.count == 1,
            "`coordinators.count` must be 1, because this provider's coordinator runs on this machine",
        )
    }

    fn describe(&self, plan: &ClusterPlan) -> Vec<String> {
        let machines = match plan.file.provider {
            ProviderKind::Command => format!("launches of `{}`", plan.file.command.launch.join(" ")),
            _ => "processes on this machine".to_owned(),
        };
        vec![format!("coordinator: a process on this machine, at {}", format_address(plan)), plan.describe_workers(&machines)]
    }

    /// Login nodes often share a home directory, but a PID file has a meaning on only one of them.
    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError> {
        // Other systems have no such file, and a laptop's name changes with its network.
        let name =
            std::fs::read_to_string("/proc/sys/kernel/hostname").ok().filter(|_| plan.file.provider == ProviderKind::Command);
        Ok(name.map_or_else(|| "this machine".to_owned(), |name| format!("the machine {}", name.trim())))
    }

    async fn check_access(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        if !plan.home.processes().is_running(PROCESS_NAME)? {
            let address = listen_address(plan);
            std::net::TcpListener::bind(address).map_err(|error| {
                ProviderError::Invalid(format!("cannot listen on {address}: {error}; set another `coordinators.port` or `host`"))
            })?;
        }
        let provider = open_provider(&plan.file, &state_directory(plan))?;
        provider.list().await.map(drop)
    }

    async fn prepare(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError> {
        let home = &plan.home;
        let path = home.directory.join("autoscale.yaml");
        let text = format_autoscale_file(plan)?;
        if home.processes().is_running(PROCESS_NAME)? && std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(format_address(plan));
        }
        progress("starting the coordinator");
        home.processes().stop(PROCESS_NAME).await?;
        write_atomically(&path, 0o600, &text)?;
        let tls = home.issue_certificate(PeerRole::Coordinator, PROCESS_NAME, vec![host_name(plan).to_owned()])?;
        let mut command = background_command(current_program()?);
        command.arg("coordinator").arg("--listen").arg(listen_address(plan).to_string()).arg("--autoscale").arg(path);
        command.arg("--state").arg(state_directory(plan)).arg("--pki").arg(home.pki_directory());
        command.arg("--tls-ca").arg(tls.ca).arg("--tls-cert").arg(tls.certificate).arg("--tls-key").arg(tls.key);
        command.args(plan.coordinator_arguments());
        home.start_server(PROCESS_NAME, command, "listening on ").await?;
        Ok(format_address(plan))
    }

    /// The coordinator has already been stopped with the other background processes.
    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError> {
        progress("terminating the workers");
        let provider = open_provider(&plan.file, &state_directory(plan))?;
        let mut timer = RetryTimer::new(TERMINATION_PERIOD);
        loop {
            let ids = provider.list().await?;
            if ids.is_empty() {
                return Ok(());
            }
            if !timer.has_time_left() {
                return Err(ProviderError::Transient(format!("these workers are still listed: {}", ids.join(", "))));
            }
            let terminations: Vec<_> = ids.iter().map(|id| provider.terminate(id)).collect();
            for result in futures::future::join_all(terminations).await {
                result?;
            }
            timer.pause().await;
        }
    }
}
