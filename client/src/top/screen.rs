//! The UI state of `sheaf top` (focus, selection and dialogs) and its key bindings.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::history::SnapshotHistory;
use super::snapshot::{ClusterSnapshot, JobRow, WorkerRow};

/// The table that has the keyboard focus.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FocusedPane {
    /// The jobs table.
    #[default]
    Jobs,
    /// The workers table.
    Workers,
}

/// An action that the user requested with a key and that the event loop must carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserCommand {
    /// Quit the dashboard.
    Quit,
    /// Cancel a job.
    Cancel(String),
    /// Drain a worker.
    Drain(u64),
}

/// The dialog that is shown on top of the tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ModalDialog {
    /// No dialog is open.
    #[default]
    None,
    /// The list of key bindings.
    Help,
    /// A command that awaits confirmation, and the prompt to show.
    Confirm(UserCommand, String),
}

/// The UI state of the dashboard.
#[derive(Debug, Clone, Default)]
pub struct ScreenState {
    /// The table that has the keyboard focus.
    pub focused_pane: FocusedPane,
    /// The ID of the selected job. The first job is selected if no job has this ID.
    pub job: Option<String>,
    /// The number of the selected worker. The first worker is selected if no worker has this number.
    pub worker: Option<u64>,
    /// The dialog that is shown on top of the tables.
    pub dialog: ModalDialog,
    /// The status line: the outcome of the last command, or a connection error.
    pub message: String,
    /// Whether the coordinator is unreachable.
    pub disconnected: bool,
    /// Values accumulated from earlier snapshots.
    pub history: SnapshotHistory,
}

impl ScreenState {
    /// Returns the row index of the selected job.
    pub fn selected_job_index(&self, snapshot: &ClusterSnapshot) -> usize {
        let index_of = |id: &String| snapshot.job_table_rows().iter().position(|job| job.job == *id);
        self.job.as_ref().and_then(index_of).unwrap_or(0)
    }

    /// Returns the row index of the selected worker.
    pub fn selected_worker_index(&self, snapshot: &ClusterSnapshot) -> usize {
        let index_of = |number: u64| snapshot.workers.iter().position(|worker| worker.worker == number);
        self.worker.and_then(index_of).unwrap_or(0)
    }

    /// Returns the selected job or ad-hoc query.
    pub fn selected_job(&self, snapshot: &ClusterSnapshot) -> Option<JobRow> {
        snapshot.job_table_rows().into_iter().nth(self.selected_job_index(snapshot))
    }

    fn selected_worker<'s>(&self, snapshot: &'s ClusterSnapshot) -> Option<&'s WorkerRow> {
        snapshot.workers.get(self.selected_worker_index(snapshot))
    }

    /// Handles a key press and returns the command that it triggers, if any.
    pub fn handle_key(&mut self, key: KeyEvent, snapshot: &ClusterSnapshot) -> Option<UserCommand> {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return matches!(key.code, KeyCode::Char('c' | 'd')).then_some(UserCommand::Quit);
        }
        match std::mem::take(&mut self.dialog) {
            ModalDialog::Confirm(command, _) => return matches!(key.code, KeyCode::Char('y' | 'Y')).then_some(command),
            // Any key closes the help.
            ModalDialog::Help => return None,
            ModalDialog::None => {}
        }
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Some(UserCommand::Quit),
            KeyCode::Tab | KeyCode::BackTab | KeyCode::Left | KeyCode::Right => {
                self.focused_pane = if self.focused_pane == FocusedPane::Jobs { FocusedPane::Workers } else { FocusedPane::Jobs };
            }
            KeyCode::Up | KeyCode::Char('k') => self.move_selection(snapshot, |index, _| index.saturating_sub(1)),
            KeyCode::Down | KeyCode::Char('j') => self.move_selection(snapshot, |index, last| (index + 1).min(last)),
            KeyCode::Home | KeyCode::Char('g') => self.move_selection(snapshot, |_, _| 0),
            KeyCode::End | KeyCode::Char('G') => self.move_selection(snapshot, |_, last| last),
            KeyCode::Char('?' | 'h') => self.dialog = ModalDialog::Help,
            KeyCode::Char('c') => self.prompt_cancel(snapshot),
            KeyCode::Char('d') => self.prompt_drain(snapshot),
            _ => {}
        }
        None
    }

    /// Moves the selection in the focused table. `next_index` maps the current and the last row index to the new index.
    fn move_selection(&mut self, snapshot: &ClusterSnapshot, next_index: impl Fn(usize, usize) -> usize) {
        match self.focused_pane {
            FocusedPane::Jobs => {
                let index = next_index(self.selected_job_index(snapshot), snapshot.job_table_rows().len().saturating_sub(1));
                self.job = snapshot.job_table_rows().get(index).map(|job| job.job.clone());
            }
            FocusedPane::Workers => {
                let index = next_index(self.selected_worker_index(snapshot), snapshot.workers.len().saturating_sub(1));
                self.worker = snapshot.workers.get(index).map(|worker| worker.worker);
            }
        }
    }

    fn prompt_cancel(&mut self, snapshot: &ClusterSnapshot) {
        match self.selected_job(snapshot) {
            Some(job) if matches!(job.state.as_str(), "queued" | "running") => {
                let kind = if snapshot.find_query(&job.job).is_some() { "the query by" } else { "job" };
                let prompt = format!("Cancel {kind} {} ({})?", job.name, job.job);
                self.dialog = ModalDialog::Confirm(UserCommand::Cancel(job.job.clone()), prompt);
            }
            Some(job) => self.message = format!("job {} has already finished ({})", job.name, job.state),
            None => self.message = "there is no job to cancel".to_owned(),
        }
    }

    fn prompt_drain(&mut self, snapshot: &ClusterSnapshot) {
        match self.selected_worker(snapshot) {
            Some(worker) if worker.state != "draining" => {
                let prompt = format!(
                    "Drain worker {} {}? It will finish its assigned work and leave the cluster.",
                    worker.worker, worker.name
                );
                self.dialog = ModalDialog::Confirm(UserCommand::Drain(worker.worker), prompt);
            }
            Some(worker) => self.message = format!("worker {} is already draining", worker.worker),
            None => self.message = "there is no worker to drain".to_owned(),
        }
    }
}
