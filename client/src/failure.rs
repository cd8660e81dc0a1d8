//! Command errors: a message for the user and an exit code for scripts.

use sheaf_coordinator::consensus::ConsensusError;
use sheaf_dataflow::error::DataError;
use sheaf_records::exit::Exit;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::registry::RegistryError;
use sheaf_runtime::admin::AdminAddressError;
use sheaf_runtime::connect::{ConnectError, JoinError, ListenError};
use sheaf_runtime::pki::PkiError;
use sheaf_runtime::tls::TlsError;
use sheaf_worker::WorkerError;
use tonic::Status;

/// The error of a failed command.
#[derive(Debug)]
pub struct Failure {
    /// Exit code of the program.
    pub exit: Exit,
    /// The message printed after `error:`; empty if the error has already been printed.
    pub message: String,
}

impl Failure {
    /// Creates an error with the given exit code.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Creates an error for invalid arguments or an invalid job (exit code 2).
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let exit = exit_of_cause(&error);
        match error.downcast::<Fault>() {
            Ok(fault) => fault.into(),
            Err(error) => Self::new(exit, format!("{error:#}")),
        }
    }
}

/// Returns the exit code for the first error in the chain that implies one, such as a connection, certificate or
/// address error.
fn exit_of_cause(error: &anyhow::Error) -> Exit {
    let of = |cause: &(dyn std::error::Error + 'static)| {
        let connect = cause.downcast_ref::<ConnectError>().map(ConnectError::exit);
        let connect = connect.or_else(|| cause.downcast_ref::<WorkerError>().map(WorkerError::exit));
        let connect = connect.or_else(|| cause.downcast_ref::<ConsensusError>().map(exit_of_log));
        let ours =
            cause.is::<TlsError>() || cause.is::<ListenError>() || cause.is::<AdminAddressError>() || cause.is::<PkiError>();
        connect.or_else(|| ours.then_some(Exit::Usage))
    };
    error.chain().find_map(of).unwrap_or(Exit::Failed)
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Self {
        Self::new(error.exit(), error.to_string())
    }
}

/// Returns the exit code for a Raft log error. Storage errors get their own code, because a restart can succeed once
/// disk space is free.
fn exit_of_log(error: &ConsensusError) -> Exit {
    match error {
        ConsensusError::Stopped { .. } | ConsensusError::Storage { .. } => Exit::LogStopped,
        _ => Exit::Failed,
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Self::new(error.exit(), error.to_string())
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::new(exit_of(fault.kind), fault.message)
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        Fault::from(error).into()
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        Self::new(error.exit(), error.to_string())
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        let exit = match status.code() {
            tonic::Code::NotFound => Exit::NotFound,
            tonic::Code::Unauthenticated | tonic::Code::PermissionDenied => Exit::Denied,
            tonic::Code::InvalidArgument | tonic::Code::AlreadyExists | tonic::Code::FailedPrecondition => Exit::Usage,
            _ if is_transient(&status) => Exit::Unreachable,
            _ => Exit::Failed,
        };
        let message = match exit {
            Exit::Unreachable => format!("lost the connection to the coordinator: {}", status.message()),
            _ => status.message().to_owned(),
        };
        Self::new(exit, message)
    }
}

/// Returns the exit code for a kind of job failure.
pub fn exit_of(kind: Kind) -> Exit {
    match kind {
        Kind::Job => Exit::Usage,
        Kind::Data | Kind::Internal | Kind::Deadline => Exit::Failed,
        Kind::Limit => Exit::Limit,
    }
}

/// Returns whether the call may succeed on a new connection.
pub fn is_transient(status: &Status) -> bool {
    use tonic::Code;
    // Transport errors have a source error, but statuses that a service returns do not.
    let broken = std::error::Error::source(status).is_some();
    status.code() == Code::Unavailable || (broken && matches!(status.code(), Code::Unknown | Code::Cancelled | Code::Internal))
}
