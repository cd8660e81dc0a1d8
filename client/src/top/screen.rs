//! The UI state of `sheaf top` (focus, selection and dialogs) and its key bindings.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::history::History;
use super::snapshot::{JobRow, Snapshot, WorkerRow};

/// The table that has the keyboard focus.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pane {
    /// The jobs table.
    #[default]
    Jobs,
    /// The workers table.
    Workers,
}

/// An action that the user requested with a key and that the event loop must carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Quit the dashboard.
    Quit,
    /// Cancel a job.
    Cancel(String),
    /// Drain a worker.
    Drain(u64),
}

/// The dialog that is shown on top of the tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Dialog {
    /// No dialog is open.
    #[default]
    None,
    /// The list of key bindings.
    Help,
    /// A command that awaits confirmation, and the prompt to show.
    Confirm(Order, String),
}

/// The UI state of the dashboard.
#[derive(Debug, Clone, Default)]
pub struct Screen {
    /// The table that has the keyboard focus.
    pub pane: Pane,
    /// The ID of the selected job. The first job is selected if no job has this ID.
    pub job: Option<String>,
    /// The number of the selected worker. The first worker is selected if no worker has this number.
    pub worker: Option<u64>,
    /// The dialog that is shown on top of the tables.
    pub dialog: Dialog,
    /// The status line: the outcome of the last command, or a connection error.
    pub message: String,
    /// Whether the coordinator is unreachable.
    pub away: bool,
    /// Values accumulated from earlier snapshots.
    pub history: History,
}

impl Screen {
    /// Returns the row index of the selected job.
    pub fn job_at(&self, snapshot: &Snapshot) -> usize {
        let at = |id: &String| snapshot.rows().iter().position(|job| job.job == *id);
        self.job.as_ref().and_then(at).unwrap_or(0)
    }

    /// Returns the row index of the selected worker.
    pub fn worker_at(&self, snapshot: &Snapshot) -> usize {
        let at = |number: u64| snapshot.workers.iter().position(|worker| worker.worker == number);
        self.worker.and_then(at).unwrap_or(0)
    }

    /// Returns the selected job or ad-hoc query.
    pub fn selected(&self, snapshot: &Snapshot) -> Option<JobRow> {
        snapshot.rows().into_iter().nth(self.job_at(snapshot))
    }

    fn selected_worker<'s>(&self, snapshot: &'s Snapshot) -> Option<&'s WorkerRow> {
        snapshot.workers.get(self.worker_at(snapshot))
    }

    /// Handles a key press and returns the command that it triggers, if any.
    pub fn key(&mut self, key: KeyEvent, snapshot: &Snapshot) -> Option<Order> {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return matches!(key.code, KeyCode::Char('c' | 'd')).then_some(Order::Quit);
        }
        match std::mem::take(&mut self.dialog) {
            Dialog::Confirm(order, _) => return matches!(key.code, KeyCode::Char('y' | 'Y')).then_some(order),
            // Any key closes the help.
            Dialog::Help => return None,
            Dialog::None => {}
        }
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Some(Order::Quit),
            KeyCode::Tab | KeyCode::BackTab | KeyCode::Left | KeyCode::Right => {
                self.pane = if self.pane == Pane::Jobs { Pane::Workers } else { Pane::Jobs };
            }
            KeyCode::Up | KeyCode::Char('k') => self.step(snapshot, |at, _| at.saturating_sub(1)),
            KeyCode::Down | KeyCode::Char('j') => self.step(snapshot, |at, last| (at + 1).min(last)),
            KeyCode::Home | KeyCode::Char('g') => self.step(snapshot, |_, _| 0),
            KeyCode::End | KeyCode::Char('G') => self.step(snapshot, |_, last| last),
            KeyCode::Char('?' | 'h') => self.dialog = Dialog::Help,
            KeyCode::Char('c') => self.ask_cancel(snapshot),
            KeyCode::Char('d') => self.ask_drain(snapshot),
            _ => {}
        }
        None
    }

    /// Moves the selection in the focused table. `to` maps the current and the last row index to the new index.
    fn step(&mut self, snapshot: &Snapshot, to: impl Fn(usize, usize) -> usize) {
        match self.pane {
            Pane::Jobs => {
                let at = to(self.job_at(snapshot), snapshot.rows().len().saturating_sub(1));
                self.job = snapshot.rows().get(at).map(|job| job.job.clone());
            }
            Pane::Workers => {
                let at = to(self.worker_at(snapshot), snapshot.workers.len().saturating_sub(1));
                self.worker = snapshot.workers.get(at).map(|worker| worker.worker);
            }
        }
    }

    fn ask_cancel(&mut self, snapshot: &Snapshot) {
        match self.selected(snapshot) {
            Some(job) if matches!(job.state.as_str(), "queued" | "running") => {
                let what = if snapshot.question(&job.job).is_some() { "the query by" } else { "job" };
                let question = format!("Cancel {what} {} ({})?", job.name, job.job);
                self.dialog = Dialog::Confirm(Order::Cancel(job.job.clone()), question);
            }
            Some(job) => self.message = format!("job {} has already finished ({})", job.name, job.state),
            None => self.message = "there is no job to cancel".to_owned(),
        }
    }

    fn ask_drain(&mut self, snapshot: &Snapshot) {
        match self.selected_worker(snapshot) {
            Some(worker) if worker.state != "draining" => {
                let question = format!("Drain worker {} {}? It will finish its assigned work and leave the cluster.", worker.worker, worker.name);
                self.dialog = Dialog::Confirm(Order::Drain(worker.worker), question);
            }
            Some(worker) => self.message = format!("worker {} is already draining", worker.worker),
            None => self.message = "there is no worker to drain".to_owned(),
        }
    }
}
