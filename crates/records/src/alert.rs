//! What a webhook is told: what, since when, by how much, and what to do.

use serde::{Deserialize, Serialize};

use crate::observation::{Observation, Verdict};
use crate::registry::name_of;

/// Limits that an alert lists.
const LISTED: usize = 20;

/// The body of a call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    /// The same when it is sent again.
    pub id: String,
    /// `limit_broken`, `limits_kept`, `promoted`, `not_promoted`, `job_failed` or `trigger_failed`.
    pub event: String,
    /// The model or trigger.
    pub subject: String,
    /// Since when, RFC 3339 UTC.
    pub since: String,
    /// The limits that are broken.
    pub limits: Vec<Verdict>,
    /// What to do.
    pub advice: String,
    /// All of it for people, under the key that chat programs show.
    pub text: String,
}

impl Alert {
    /// One that is about no limit.
    pub fn new(id: String, event: &str, subject: &str, since: String, what: &str, advice: String) -> Self {
        let text = format!("{what}\nWhat to do: {advice}");
        Self { id, event: event.to_owned(), subject: subject.to_owned(), since, limits: Vec::new(), advice, text }
    }

    /// Of an observation that breaks a limit which was not broken, or keeps the last one that was.
    pub fn of(seen: &Observation) -> Option<Self> {
        let (id, model, name) = (seen.id.clone(), &seen.model, name_of(&seen.model));
        if seen.standing.is_empty() && !seen.cleared.is_empty() {
            return Some(Self::new(
                id,
                "limits_kept",
                model,
                seen.at.clone(),
                &format!("{model} keeps all its limits again"),
                "nothing".into(),
            ));
        }
        let what = seen.complaint().filter(|_| !seen.raised.is_empty())?;
        let advice = format!(
            "`sheaf monitor {name} --history` shows the course. If the source of these columns is at fault, mend it; if the world has \
             changed, train on newer rows; if it began with this version, `sheaf models rollback {name}`"
        );
        let alert = Self::new(id, "limit_broken", model, seen.standing.values().min()?.clone(), &what, advice);
        Some(Self { limits: seen.broken().take(LISTED).cloned().collect(), ..alert })
    }
}
