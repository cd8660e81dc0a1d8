//! The event loop of `sheaf top`: polls the cluster twice a second, handles key presses and redraws.
//!
//! While no leader answers, the loop keeps polling and the last snapshot stays on the screen.

use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use sheaf_errors::ExitReason;
use sheaf_proto::v1;
use tokio::sync::mpsc;

use super::dashboard::draw;
use super::screen::{ScreenState, UserCommand};
use super::snapshot::{ClusterSnapshot, fetch_snapshot};
use crate::embedded::JobClient;
use crate::error::CommandError;

/// Interval between two snapshots of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for fetching a snapshot and for sending a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A request from the UI to the poller.
enum PollerRequest {
    /// Selects the job whose log is fetched.
    Select(Option<String>),
    /// Sends a user's command to the coordinator.
    Execute(UserCommand),
}

/// An update from the poller to the UI.
enum PollerEvent {
    Snapshot(Box<ClusterSnapshot>),
    /// The coordinator is unreachable, for the given reason.
    Disconnected(String),
    /// A user's command has completed, with this message for the status line.
    CommandFinished(String),
}

/// Runs the dashboard until the user quits.
pub async fn run_dashboard(address: String, client: JobClient) -> Result<(), CommandError> {
    let mut terminal = ratatui::try_init()
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to initialize the terminal: {e}")))?;
    let (request_sender, request_receiver) = mpsc::channel(16);
    let (event_sender, event_receiver) = mpsc::channel(16);
    let poller = tokio::spawn(
        ClusterPoller { address, client, is_connected: true, selected_job: None, events: event_sender }.run(request_receiver),
    );
    let result = run_ui(&mut terminal, spawn_input_thread(), request_sender, event_receiver).await;
    poller.abort();
    let restored = ratatui::try_restore();
    result.and(restored).map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to draw to the terminal: {e}")))
}

/// Spawns a thread that forwards key and resize events. The thread exits when the receiver is dropped.
fn spawn_input_thread() -> mpsc::Receiver<std::io::Result<Event>> {
    let (sender, receiver) = mpsc::channel(64);
    std::thread::spawn(move || {
        while !sender.is_closed() {
            let event = match event::poll(Duration::from_millis(100)) {
                Ok(false) => continue,
                Ok(true) => event::read(),
                Err(error) => Err(error),
            };
            let failed = event.is_err();
            if sender.blocking_send(event).is_err() || failed {
                return;
            }
        }
    });
    receiver
}

/// Redraws after every key press and poller event, until the user quits or a channel closes.
async fn run_ui(
    terminal: &mut DefaultTerminal,
    mut keys: mpsc::Receiver<std::io::Result<Event>>,
    requests: mpsc::Sender<PollerRequest>,
    mut events: mpsc::Receiver<PollerEvent>,
) -> std::io::Result<()> {
    let (mut snapshot, mut screen) = (ClusterSnapshot::default(), ScreenState::default());
    loop {
        terminal.draw(|frame| draw(frame, &snapshot, &screen))?;
        tokio::select! {
            key = keys.recv() => match key {
                Some(Ok(Event::Key(key))) if key.kind == KeyEventKind::Press => {
                    let previous_job = screen.job.clone();
                    match screen.handle_key(key, &snapshot) {
                        Some(UserCommand::Quit) => return Ok(()),
                        Some(command) => {
                            let sent = requests.try_send(PollerRequest::Execute(command));
                            if sent.is_err() {
                                // A full queue means that the coordinator is not responding, so the command would
                                // arrive too late.
                                screen.message = "the coordinator is unreachable; the command was not sent".to_owned();
                            }
                        }
                        None => {}
                    }
                    if screen.job != previous_job {
                        // If the queue is full, the next change of selection sends a new request.
                        let _ = requests.try_send(PollerRequest::Select(screen.job.clone()));
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error),
                None => return Ok(()),
            },
            event = events.recv() => match event {
                Some(PollerEvent::Snapshot(latest)) => {
                    if screen.disconnected {
                        screen.message = "reconnected to the coordinator".to_owned();
                    }
                    screen.disconnected = false;
                    screen.history.record(&latest);
                    snapshot = *latest;
                }
                Some(PollerEvent::Disconnected(reason)) => {
                    screen.disconnected = true;
                    screen.message = reason;
                }
                Some(PollerEvent::CommandFinished(message)) => screen.message = message,
                None => return Ok(()),
            },
        }
    }
}

/// Talks to the cluster in a separate task, so that the UI stays responsive during a request.
struct ClusterPoller {
    address: String,
    /// A client that follows the leader.
    client: JobClient,
    /// Whether the last poll succeeded.
    is_connected: bool,
    /// The ID of the job whose log is fetched.
    selected_job: Option<String>,
    events: mpsc::Sender<PollerEvent>,
}

impl ClusterPoller {
    async fn run(mut self, mut requests: mpsc::Receiver<PollerRequest>) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                _ = ticks.tick() => self.poll_snapshot().await,
                request = requests.recv() => match request {
                    Some(PollerRequest::Select(job)) => {
                        self.selected_job = job;
                        self.poll_snapshot().await
                    }
                    Some(PollerRequest::Execute(command)) => self.execute(command).await,
                    None => return,
                },
            };
            if self.events.send(event).await.is_err() {
                return;
            }
        }
    }

    async fn poll_snapshot(&mut self) -> PollerEvent {
        let snapshot = fetch_snapshot(&mut self.client, &self.address, self.selected_job.as_deref());
        let event = match tokio::time::timeout(RESPONSE_TIMEOUT, snapshot).await {
            Ok(Ok(snapshot)) => PollerEvent::Snapshot(Box::new(snapshot)),
            Ok(Err(status)) => PollerEvent::Disconnected(format!("the coordinator is not responding: {}", status.message())),
            Err(_) => PollerEvent::Disconnected(timeout_message()),
        };
        self.is_connected = matches!(event, PollerEvent::Snapshot(_));
        event
    }

    async fn execute(&mut self, command: UserCommand) -> PollerEvent {
        if !self.is_connected {
            return PollerEvent::CommandFinished("the coordinator is unreachable; the command was not sent".to_owned());
        }
        let send = async {
            Ok::<_, tonic::Status>(match command {
                UserCommand::Cancel(job) => {
                    self.client.cancel_job(v1::CancelJobRequest { job: job.clone() }).await?;
                    format!("{job} is being cancelled")
                }
                UserCommand::Drain(worker) => {
                    self.client.drain_worker(v1::DrainWorkerRequest { worker }).await?;
                    format!("worker {worker} is draining")
                }
                UserCommand::Quit => String::new(),
            })
        };
        PollerEvent::CommandFinished(match tokio::time::timeout(RESPONSE_TIMEOUT, send).await {
            Ok(result) => result.unwrap_or_else(|status| status.message().to_owned()),
            Err(_) => timeout_message(),
        })
    }
}

fn timeout_message() -> String {
    format!("no response from the coordinator within {} s", RESPONSE_TIMEOUT.as_secs())
}
