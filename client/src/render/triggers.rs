//! Trigger listings, and the details and firing history of one trigger.

use sheaf_records::trigger::{Firing, Standing};

use super::findings::Sheet;
use super::tables::Align::{Left, Right, Whole};
use super::{Look, facts};

fn time(ms: i64) -> String {
    sheaf_records::written_time(ms.saturating_mul(1_000_000))
}

fn state(firing: &Firing) -> String {
    format!("{:?}", firing.state).to_lowercase()
}

/// Renders a list of triggers.
pub fn list(all: &[Standing], look: &Look) -> String {
    let row = |one: &Standing| {
        let last = one.firings.last();
        let state = one.trouble.as_ref().map(|_| "error".to_owned()).or(last.map(state));
        let [next, last] = [one.next_ms, last.map(|last| last.now_ms)].map(|ms| ms.map_or_else(|| "-".to_owned(), time));
        vec![one.trigger.name.clone(), one.trigger.cause.to_string(), next, last, state.unwrap_or_default()]
    };
    let heads = [("trigger", Left), ("when", Left), ("next", Whole), ("last", Whole), ("state", Left)];
    Sheet::of("triggers", &heads, all.iter().map(row).collect()).whole(look, "no triggers; create one with `sheaf triggers add`")
}

/// Renders the details of a trigger and its firings, newest first.
pub fn card(one: &Standing, look: &Look) -> String {
    let Standing { trigger, by, next_ms, trouble, firings } = one.clone();
    let said = [
        ("when", Some(trigger.cause.to_string())),
        ("next", next_ms.map(time)),
        ("namespace", Some(trigger.namespace)),
        ("added by", Some(by)),
        ("error", trouble),
    ];
    let said: Vec<_> = said.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?))).collect();
    let row = |firing: &Firing| {
        let lines =
            [Some(firing.cause.clone()), firing.job.as_ref().map(|job| format!("job {job}")), Some(firing.message.clone())];
        vec![
            firing.number.to_string(),
            time(firing.now_ms),
            state(firing),
            lines.into_iter().flatten().filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; "),
        ]
    };
    let firings = Sheet::of(
        "firings",
        &[("", Right), ("$now", Whole), ("state", Whole), ("details", Left)],
        firings.iter().rev().map(row).collect(),
    );
    format!("{}\n{}\n{}", look.bold(&format!("trigger {}", trigger.name)), facts(&said, look), firings.whole(look, ""))
}
