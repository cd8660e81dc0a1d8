//! An unmodified Ballista cluster in this process: one scheduler and one executor, on loopback ports that the system
//! picks.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use arrow_flight::flight_service_server::FlightServiceServer;
use ballista_core::BALLISTA_PROTOCOL_VERSION;
use ballista_core::extension::SessionStateExt;
use ballista_core::registry::BallistaFunctionRegistry;
use ballista_core::serde::BallistaCodec;
use ballista_core::serde::protobuf::ExecutorRegistration;
use ballista_core::serde::protobuf::scheduler_grpc_client::SchedulerGrpcClient;
use ballista_core::serde::scheduler::{ExecutorOperatingSystemSpecification, ExecutorSpecification};
use ballista_core::utils::default_config_producer;
use ballista_executor::execution_loop::poll_loop;
use ballista_executor::executor::Executor;
use ballista_executor::flight_service::BallistaFlightService;
use ballista_executor::health::ExecutorHealth;
use ballista_executor::metrics::LoggingMetricsCollector;
use ballista_scheduler::standalone::new_standalone_scheduler;
use datafusion::execution::SessionState;
use datafusion::execution::runtime_env::RuntimeEnv;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Endpoint, Server};

/// The number of tasks that the executor runs at once.
const TASK_SLOTS: u32 = 4;

/// The options with which Sheaf selects Ballista's static planner and runs one task per partition.
const STATIC_PLANNER_OPTIONS: [(&str, &str); 3] = [
    ("ballista.planner.adaptive.enabled", "false"),
    ("ballista.scheduler.max_partitions_per_task", "1"),
    ("datafusion.execution.enable_file_stream_work_stealing", "false"),
];

/// Starts a cluster that lives as long as the current runtime, and returns a session that sends its queries there.
pub async fn start_cluster(shuffle_directory: &Path) -> Result<SessionState> {
    let scheduler_url = format!("http://{}", new_standalone_scheduler().await?);
    start_executor(&scheduler_url, &shuffle_directory.to_string_lossy()).await?;
    let mut state = SessionState::new_ballista_state(scheduler_url)?;
    for (name, value) in STATIC_PLANNER_OPTIONS {
        state.config_mut().options_mut().set(name, value)?;
    }
    Ok(state)
}

/// Starts an executor. Ballista's own standalone executor advertises a fixed port that it does not listen on, and
/// leaves its shuffle files behind.
async fn start_executor(scheduler_url: &str, shuffle_directory: &str) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = u32::from(listener.local_addr()?.port());
    let shuffle_service = FlightServiceServer::new(BallistaFlightService::new(shuffle_directory.to_owned()));
    tokio::spawn(Server::builder().add_service(shuffle_service).serve_with_incoming(TcpListenerStream::new(listener)));

    let registration = ExecutorRegistration {
        id: "executor".to_owned(),
        host: Some("127.0.0.1".to_owned()),
        port,
        grpc_port: port,
        specification: Some(ExecutorSpecification::default().with_vcores(TASK_SLOTS).into()),
        os_info: Some(ExecutorOperatingSystemSpecification::default().into()),
        ballista_protocol_version: BALLISTA_PROTOCOL_VERSION,
    };
    let executor = Executor::with_default_execution_engine(
        registration,
        shuffle_directory,
        Arc::new(|_| Ok(Arc::new(RuntimeEnv::default()))),
        Arc::new(default_config_producer),
        Arc::new(BallistaFunctionRegistry::default()),
        Arc::new(LoggingMetricsCollector::default()),
        TASK_SLOTS as usize,
    );
    let scheduler = SchedulerGrpcClient::new(Endpoint::from_shared(scheduler_url.to_owned())?.connect().await?);
    let codec: BallistaCodec = BallistaCodec::default();
    tokio::spawn(poll_loop(scheduler, Arc::new(executor), codec, None, None, ExecutorHealth::new()));
    Ok(())
}
