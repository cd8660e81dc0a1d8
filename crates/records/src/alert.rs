//! Webhook alerts for monitoring, promotion and failure events.

use serde::{Deserialize, Serialize};

use crate::observation::{Observation, Verdict};
use crate::registry::name_of;

/// Maximum number of violated thresholds in one alert.
const LISTED: usize = 20;

/// The JSON body of a webhook request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    /// An idempotency key, which stays the same when the alert is sent again.
    pub id: String,
    /// `limit_broken`, `limits_kept`, `promoted`, `not_promoted`, `job_failed` or `trigger_failed`.
    pub event: String,
    /// The model or trigger that the alert is about.
    pub subject: String,
    /// The time at which the condition began, as RFC 3339 in UTC.
    pub since: String,
    /// The violated thresholds.
    pub limits: Vec<Verdict>,
    /// The recommended action.
    pub advice: String,
    /// The whole alert in readable form. Chat tools display the `text` key.
    pub text: String,
}

impl Alert {
    /// Creates an alert that lists no thresholds.
    pub fn new(id: String, event: &str, subject: &str, since: String, what: &str, advice: String) -> Self {
        let text = format!("{what}\nRecommended action: {advice}");
        Self { id, event: event.to_owned(), subject: subject.to_owned(), since, limits: Vec::new(), advice, text }
    }

    /// Returns an alert if the observation violates a new threshold or resolves the last active violation.
    pub fn of(seen: &Observation) -> Option<Self> {
        let (id, model, name) = (seen.id.clone(), &seen.model, name_of(&seen.model));
        if seen.standing.is_empty() && !seen.cleared.is_empty() {
            return Some(Self::new(
                id,
                "limits_kept",
                model,
                seen.at.clone(),
                &format!("{model} is within all of its monitoring thresholds again"),
                "none".into(),
            ));
        }
        let what = seen.complaint().filter(|_| !seen.raised.is_empty())?;
        let advice = format!(
            "Run `sheaf monitor {name} --history` to see the trend. If the data source of these columns is faulty, fix it. If the data has really changed, retrain on newer rows. If the problem began with this version, run `sheaf models rollback {name}`"
        );
        let alert = Self::new(id, "limit_broken", model, seen.standing.values().min()?.clone(), &what, advice);
        Some(Self { limits: seen.broken().take(LISTED).cloned().collect(), ..alert })
    }
}
