//! Progress events in JSON Lines format, written when `SHEAF_PROGRESS=json`.
//!
//! A phase event looks like `{"phase": "train", "state": "running", "seconds": 1.2, "done": 3, "total": 31, "unit":
//! "shards", "rows": 800000, "workers": 2, "step": 12, "loss": 0.01}`. Fields whose value is not known are omitted. A
//! message is written as `{"note": "..."}`.

use serde_json::{Map, Value, json};

use super::{PhaseInfo, PhaseState};

/// Returns the event for a running phase.
pub(super) fn running(phase: &PhaseInfo, state: &PhaseState) -> String {
    phase_event(phase, state, "running")
}

/// Returns the event for a finished phase.
pub(super) fn finished(phase: &PhaseInfo, state: &PhaseState) -> String {
    phase_event(phase, state, "finished")
}

/// Returns the event for a phase that stopped before it finished. Its state is named `broken_off` for compatibility.
pub(super) fn interrupted(phase: &PhaseInfo, state: &PhaseState) -> String {
    phase_event(phase, state, "broken_off")
}

/// Returns the event for a message.
pub(super) fn note(text: &str) -> String {
    json!({"note": text}).to_string()
}

fn phase_event(phase: &PhaseInfo, state: &PhaseState, status: &str) -> String {
    let nonzero = |n: u64| (n > 0).then(|| json!(n));
    let step = state.shown_step().map(|(step, _)| json!(step));
    let loss = state.shown_step().map(|(_, loss)| json!(loss));
    let (done, total, unit) = state.measure_work(phase);
    let training = state.training.unwrap_or_default();
    let fields = [
        ("phase", Some(json!(phase.name))),
        ("state", Some(json!(status))),
        ("seconds", Some(json!(phase.started.elapsed().as_secs_f64()))),
        ("done", Some(json!(done))),
        ("total", total.and_then(nonzero)),
        ("unit", Some(json!(unit))),
        ("rows", nonzero(state.rows)),
        ("workers", nonzero(u64::from(state.workers))),
        ("step", step),
        ("loss", loss),
        ("steps_per_second", training.steps_per_second.map(Value::from)),
        ("rows_per_second", training.rows_per_second.map(Value::from)),
    ];
    let rounds = state.rounds.map(|(count, unit)| (unit, Some(json!(count))));
    let present_fields = fields.into_iter().chain(rounds).filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Value::Object(present_fields.collect::<Map<_, _>>()).to_string()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::super::ProgressReporter;
    use super::super::capture::CapturedOutput;
    use super::*;

    #[test]
    fn phases_emit_start_and_end_events() {
        let captured = CapturedOutput::default();
        let progress = ProgressReporter::json_lines(Box::new(captured.clone()));
        let train = progress.phase("train", Some(31), "shards");
        train.step(12, 0.5, Some((3, "trees")));
        train.set_rows(800, 2);
        train.finish();
        drop(progress.phase("score", None, "rows"));
        progress.note("a \"note\"");
        let events: Vec<Value> = captured.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let states: Vec<_> = events.iter().map(|event| event["state"].as_str().unwrap_or("note")).collect();
        assert_eq!(states.first(), Some(&"running"));
        assert_eq!(states[states.len() - 4..], ["finished", "running", "broken_off", "note"]);
        let end = &events[events.len() - 4];
        let expected = json!({"phase": "train", "total": 31, "step": 12, "trees": 3, "loss": 0.5, "rows": 800, "workers": 2});
        assert!(expected.as_object().unwrap().iter().all(|(name, value)| end[name] == *value), "{end}");
        assert_eq!(events.last().unwrap()["note"], "a \"note\"");
    }
}
