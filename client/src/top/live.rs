//! The event loop of `sheaf top`: polls the cluster twice a second, handles key presses and redraws.
//!
//! If the coordinator becomes unreachable, the loop keeps reconnecting and the last snapshot stays on the screen.

use std::pin::Pin;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use sheaf_proto::v1;
use sheaf_records::exit::Exit;
use tokio::sync::mpsc;

use super::screen::{Order, Screen};
use super::snapshot::{Snapshot, take};
use super::view::draw;
use crate::embedded::Client;
use crate::failure::Failure;

/// Interval between two snapshots of the cluster.
const EVERY: Duration = Duration::from_millis(500);

/// Timeout for connecting to the coordinator and for fetching a snapshot.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a connection to the cluster. It is called again after every connection failure.
pub type Connect = Box<dyn Fn() -> Pin<Box<dyn Future<Output = Result<Client, Failure>> + Send>> + Send + Sync>;

/// A request from the UI to the poller.
enum Ask {
    /// Selects the job whose log is fetched.
    Select(Option<String>),
    /// Sends a user's command to the coordinator.
    Order(Order),
}

/// An update from the poller to the UI.
enum Heard {
    Snapshot(Box<Snapshot>),
    Away(String),
    Done(String),
}

/// Runs the dashboard until the user quits.
pub async fn live(address: String, connect: Connect) -> Result<(), Failure> {
    // Connect before taking over the terminal, so that a failure is reported as in any other command.
    let client = connect().await?;
    let mut terminal = ratatui::try_init().map_err(|e| Failure::new(Exit::Failed, format!("failed to initialize the terminal: {e}")))?;
    let (asks, asked) = mpsc::channel(16);
    let (heard, hearing) = mpsc::channel(16);
    let asker = tokio::spawn(Asker { address, connect, client: Some(client), selected: None, heard }.run(asked));
    let shown = show(&mut terminal, keys(), asks, hearing).await;
    asker.abort();
    let restored = ratatui::try_restore();
    shown.and(restored).map_err(|e| Failure::new(Exit::Failed, format!("failed to draw to the terminal: {e}")))
}

/// Spawns a thread that forwards key and resize events. The thread exits when the receiver is dropped.
fn keys() -> mpsc::Receiver<std::io::Result<Event>> {
    let (send, receive) = mpsc::channel(64);
    std::thread::spawn(move || {
        while !send.is_closed() {
            let event = match event::poll(Duration::from_millis(100)) {
                Ok(false) => continue,
                Ok(true) => event::read(),
                Err(error) => Err(error),
            };
            let failed = event.is_err();
            if send.blocking_send(event).is_err() || failed {
                return;
            }
        }
    });
    receive
}

async fn show(
    terminal: &mut DefaultTerminal,
    mut keys: mpsc::Receiver<std::io::Result<Event>>,
    asks: mpsc::Sender<Ask>,
    mut hearing: mpsc::Receiver<Heard>,
) -> std::io::Result<()> {
    let (mut snapshot, mut screen) = (Snapshot::default(), Screen::default());
    loop {
        terminal.draw(|frame| draw(frame, &snapshot, &screen))?;
        tokio::select! {
            key = keys.recv() => match key {
                Some(Ok(Event::Key(key))) if key.kind == KeyEventKind::Press => {
                    let before = screen.job.clone();
                    match screen.key(key, &snapshot) {
                        Some(Order::Quit) => return Ok(()),
                        Some(order) => {
                            let sent = asks.try_send(Ask::Order(order));
                            if sent.is_err() {
                                // A full queue means that the coordinator is not responding, so the command would
                                // arrive too late.
                                screen.message = "the coordinator is unreachable; the command was not sent".to_owned();
                            }
                        }
                        None => {}
                    }
                    if screen.job != before {
                        // If the queue is full, the next change of selection sends a new request.
                        let _ = asks.try_send(Ask::Select(screen.job.clone()));
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error),
                None => return Ok(()),
            },
            heard = hearing.recv() => match heard {
                Some(Heard::Snapshot(new)) => {
                    if screen.away {
                        screen.message = "reconnected to the coordinator".to_owned();
                    }
                    screen.away = false;
                    screen.history.add(&new);
                    snapshot = *new;
                }
                Some(Heard::Away(why)) => {
                    screen.away = true;
                    screen.message = why;
                }
                Some(Heard::Done(what)) => screen.message = what,
                None => return Ok(()),
            },
        }
    }
}

/// Talks to the cluster in a separate task, so that the UI stays responsive during a request.
struct Asker {
    address: String,
    connect: Connect,
    client: Option<Client>,
    selected: Option<String>,
    heard: mpsc::Sender<Heard>,
}

impl Asker {
    async fn run(mut self, mut asked: mpsc::Receiver<Ask>) {
        let mut ticks = tokio::time::interval(EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let heard = tokio::select! {
                _ = ticks.tick() => self.look().await,
                ask = asked.recv() => match ask {
                    Some(Ask::Select(job)) => {
                        self.selected = job;
                        self.look().await
                    }
                    Some(Ask::Order(order)) => self.obey(order).await,
                    None => return,
                },
            };
            if self.heard.send(heard).await.is_err() {
                return;
            }
        }
    }

    async fn look(&mut self) -> Heard {
        if self.client.is_none() {
            match tokio::time::timeout(ANSWER_TIMEOUT, (self.connect)()).await {
                Ok(Ok(client)) => self.client = Some(client),
                Ok(Err(failure)) => return Heard::Away(failure.message),
                Err(_) => return Heard::Away(late()),
            }
        }
        let Some(client) = &mut self.client else { return Heard::Away(late()) };
        match tokio::time::timeout(ANSWER_TIMEOUT, take(client, &self.address, self.selected.as_deref())).await {
            Ok(Ok(snapshot)) => Heard::Snapshot(Box::new(snapshot)),
            Ok(Err(status)) => {
                self.client = None;
                Heard::Away(format!("the coordinator is not responding: {}", status.message()))
            }
            Err(_) => {
                self.client = None;
                Heard::Away(late())
            }
        }
    }

    async fn obey(&mut self, order: Order) -> Heard {
        let Some(client) = &mut self.client else { return Heard::Done("the coordinator is unreachable; the command was not sent".to_owned()) };
        let (done, result) = match order {
            Order::Cancel(job) => {
                let result = client.cancel_job(v1::CancelJobRequest { job: job.clone() }).await.map(drop);
                (format!("{job} is being cancelled"), result)
            }
            Order::Drain(worker) => {
                let result = client.drain_worker(v1::DrainWorkerRequest { worker }).await.map(drop);
                (format!("worker {worker} is draining"), result)
            }
            Order::Quit => return Heard::Done(String::new()),
        };
        Heard::Done(result.map_or_else(|status| status.message().to_owned(), |()| done))
    }
}

fn late() -> String {
    format!("no response from the coordinator within {} s", ANSWER_TIMEOUT.as_secs())
}
