//! `sheaf top`: a live terminal dashboard of a cluster, built with `ratatui`.
//!
//! The display is a pure function of a [`ClusterSnapshot`] and a [`ScreenState`]. Key presses change the screen state
//! and may produce commands. Only the event loop talks to the cluster and the terminal.
//!
//! | File | Purpose |
//! |---|---|
//! | `snapshot.rs` | The state of the cluster at one moment |
//! | `history.rs` | Losses and worker timings, accumulated across snapshots |
//! | `screen.rs` | Selection, dialogs and key bindings |
//! | `dashboard.rs`, `tables.rs` | Drawing |
//! | `queries.rs` | Ad-hoc SQL queries and query stages |
//! | `event_loop.rs` | Polling the cluster, reading keys and redrawing |

mod dashboard;
mod event_loop;
mod history;
mod queries;
mod screen;
mod snapshot;
mod tables;

pub use dashboard::draw;
pub use event_loop::run_dashboard;
pub use history::SnapshotHistory;
pub use screen::{FocusedPane, ScreenState, UserCommand};
pub use snapshot::{ActivityTimes, ClusterSnapshot, JobRow, LogRow, WorkerRow, fetch_snapshot};

#[cfg(test)]
mod tests;
