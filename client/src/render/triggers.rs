//! Renders the output of `sheaf triggers`: the list of triggers, and the details and firing history of one trigger.
//!
//! A trigger submits a job whenever its condition is met. Each such occasion is a firing.

use sheaf_cluster_requests::trigger::{TriggerFiring, TriggerStatus};
use sheaf_model_report::table::ColumnAlign::{Left, NoWrap, Right};
use sheaf_model_report::table::TitledTable;

use super::{OutputStyle, key_value_list, titled_table};

/// Formats milliseconds since the Unix epoch as an RFC 3339 timestamp.
fn format_time(ms: i64) -> String {
    sheaf_data_storage::timestamp::format_rfc3339(ms.saturating_mul(1_000_000))
}

fn firing_state(firing: &TriggerFiring) -> String {
    firing.state.name().to_owned()
}

/// Renders a list of triggers.
pub fn trigger_table(triggers: &[TriggerStatus], style: &OutputStyle) -> String {
    let row = |status: &TriggerStatus| {
        let last = status.firings.last();
        let state = status.error.as_ref().map(|_| "error".to_owned()).or(last.map(firing_state));
        let [next, last] =
            [status.next_ms, last.map(|last| last.now_ms)].map(|ms| ms.map_or_else(|| "-".to_owned(), format_time));
        vec![status.trigger.name.clone(), status.trigger.condition.to_string(), next, last, state.unwrap_or_default()]
    };
    let headers = [("trigger", Left), ("when", Left), ("next", NoWrap), ("last", NoWrap), ("state", Left)];
    titled_table::render_all(
        &TitledTable::with_columns("triggers", &headers, triggers.iter().map(row).collect()),
        style,
        "no triggers; create one with `sheaf triggers add`",
    )
}

/// Renders the details of a trigger and its firings, newest first.
pub fn trigger_card(status: &TriggerStatus, style: &OutputStyle) -> String {
    let TriggerStatus { trigger, created_by: creator, next_ms, error: error_message, firings } = status.clone();
    let properties = [
        ("when", Some(trigger.condition.to_string())),
        ("next", next_ms.map(format_time)),
        ("namespace", Some(trigger.namespace)),
        ("added by", Some(creator)),
        ("error", error_message),
    ];
    let properties: Vec<_> = properties.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?))).collect();
    let row = |firing: &TriggerFiring| {
        let details =
            [Some(firing.cause.clone()), firing.job.as_ref().map(|job| format!("job {job}")), Some(firing.message.clone())];
        vec![
            firing.number.to_string(),
            format_time(firing.now_ms),
            firing_state(firing),
            details.into_iter().flatten().filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; "),
        ]
    };
    let firings = TitledTable::with_columns(
        "firings",
        &[("", Right), ("$now", NoWrap), ("state", NoWrap), ("details", Left)],
        firings.iter().rev().map(row).collect(),
    );
    format!(
        "{}\n{}\n{}",
        style.bold(&format!("trigger {}", trigger.name)),
        key_value_list(&properties, style),
        titled_table::render_all(&firings, style, "")
    )
}
