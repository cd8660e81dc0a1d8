//! Tests of the `sheaf top` display at fixed terminal sizes, and of its key bindings.
#![expect(clippy::unwrap_used, reason = "tests")]

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use sheaf_proto::v1;

use super::screen::ModalDialog;
use super::*;

fn snapshot() -> ClusterSnapshot {
    let job = |id: &str, name: &str, state: &str| JobRow {
        job: id.into(),
        name: name.into(),
        namespace: "default".into(),
        state: state.into(),
        ..JobRow::default()
    };
    let worker = |number: u64, compute_ns: u64| WorkerRow {
        worker: number,
        name: format!("node-{number}"),
        state: "ready".into(),
        threads: 4,
        memory_bytes: 1 << 30,
        cache_bytes: 300 << 20,
        spilled_bytes: 0,
        assigned_shards: number - 1,
        query_tasks: 0,
        rows_per_second: 1_234_567.0,
        activity_times: ActivityTimes { read_ns: 100, compute_ns, merge_ns: 50, wait_ns: 150 },
        exclusion_reason: String::new(),
    };
    ClusterSnapshot {
        address: "127.0.0.1:7433".into(),
        version: "0.1.0".into(),
        term: 3,
        store: "/srv/sheaf".into(),
        jobs: vec![
            JobRow {
                phase: "train".into(),
                done: 12,
                total: 31,
                rows_per_second: 4_800_000.0,
                step: Some(12),
                loss: Some(0.0123),
                ..job("01KM3F0000A", "card-fraud", "running")
            },
            JobRow {
                status_message: "waits for its turn: 4 jobs run, 0 are ahead".into(),
                ..job("01KM3F0000B", "churn", "queued")
            },
            JobRow { status_message: "shard 7 failed 3 times".into(), ..job("01KM3F0000C", "prices", "failed") },
        ],
        queued_jobs: 1,
        running_jobs: 1,
        workers: vec![worker(1, 300), worker(2, 700)],
        log: vec![
            LogRow { time_ms: 1_000, level: "info".into(), phase: "train".into(), text: "phase started".into() },
            LogRow { time_ms: 61_000, level: "warn".into(), phase: "train".into(), text: "worker 3\nlost".into() },
        ],
        ..ClusterSnapshot::default()
    }
}

fn screen(snapshot: &ClusterSnapshot) -> ScreenState {
    let mut screen = ScreenState::default();
    let mut then = snapshot.clone();
    for step in 1..=8 {
        then.jobs[0].step = Some(step);
        then.jobs[0].loss = Some(1.0 / step as f64);
        then.workers.iter_mut().for_each(|worker| worker.activity_times = ActivityTimes::default());
        screen.history.record(&then);
    }
    screen.history.record(snapshot);
    screen
}

fn render_to_string(width: u16, height: u16, snapshot: &ClusterSnapshot, screen: &ScreenState) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| draw(frame, snapshot, screen)).unwrap();
    let buffer = terminal.backend().buffer();
    let line = |y: u16| (0..width).map(|x| buffer[(x, y)].symbol()).collect::<String>().trim_end().to_owned() + "\n";
    (0..height).map(line).collect()
}

fn press(screen: &mut ScreenState, snapshot: &ClusterSnapshot, code: KeyCode) -> Option<UserCommand> {
    screen.handle_key(KeyEvent::new(code, KeyModifiers::NONE), snapshot)
}

#[test]
fn renders_standard_and_narrow_terminals() {
    let (snapshot, mut screen) = (snapshot(), ScreenState::default());
    screen.history = self::screen(&snapshot).history;
    let usual = render_to_string(80, 24, &snapshot, &screen);
    crate::golden::assert_golden(&usual, "top/texts/80x24.txt");
    let narrow = render_to_string(40, 12, &snapshot, &screen);
    crate::golden::assert_golden(&narrow, "top/texts/40x12.txt");
}

#[test]
fn renders_tiny_terminals_and_empty_clusters() {
    let (full, empty) = (snapshot(), ClusterSnapshot::default());
    for (width, height) in [(1, 1), (3, 2), (10, 5), (20, 8), (200, 60)] {
        for snapshot in [&full, &empty] {
            for dialog in
                [ModalDialog::None, ModalDialog::Help, ModalDialog::Confirm(UserCommand::Quit, "a question ".repeat(20))]
            {
                render_to_string(width, height, snapshot, &ScreenState { dialog, disconnected: true, ..ScreenState::default() });
            }
        }
    }
    let text = render_to_string(80, 24, &empty, &ScreenState { disconnected: true, ..ScreenState::default() });
    assert!(text.contains("reconnecting") && text.contains("no jobs") && text.contains("no workers"), "{text}");
}

#[test]
fn disconnection_is_shown_at_every_width() {
    let away = ScreenState { disconnected: true, message: "connection refused".into(), ..ScreenState::default() };
    for width in [30, 40, 80] {
        let text = render_to_string(width, 12, &snapshot(), &away);
        assert!(text.lines().next().unwrap().ends_with("reconnecting"), "{text}");
        assert!(text.lines().last().unwrap().starts_with("connection refused"), "{text}");
    }
}

#[test]
fn commands_require_confirmation() {
    let (snapshot, mut screen) = (snapshot(), ScreenState::default());
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('c')), None);
    assert!(render_to_string(80, 24, &snapshot, &screen).contains("Cancel job card-fraud (01KM3F0000A)?"));
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('n')), None);
    assert_eq!(screen.dialog, ModalDialog::None);
    press(&mut screen, &snapshot, KeyCode::Char('c'));
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('y')), Some(UserCommand::Cancel("01KM3F0000A".into())));
    // A finished job cannot be cancelled, so no dialog opens.
    press(&mut screen, &snapshot, KeyCode::End);
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('c')), None);
    assert!(screen.dialog == ModalDialog::None && screen.message.contains("already finished (failed)"), "{}", screen.message);
    press(&mut screen, &snapshot, KeyCode::Tab);
    press(&mut screen, &snapshot, KeyCode::Down);
    press(&mut screen, &snapshot, KeyCode::Char('d'));
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('y')), Some(UserCommand::Drain(2)));
    press(&mut screen, &snapshot, KeyCode::Char('?'));
    assert!(render_to_string(80, 24, &snapshot, &screen).contains("drain the worker"));
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('q')), None, "a key closes the help first");
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('q')), Some(UserCommand::Quit));
    let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
    assert_eq!(screen.handle_key(interrupt, &snapshot), Some(UserCommand::Quit));
}

#[test]
fn selection_follows_the_job_when_rows_move() {
    let (mut snapshot, mut screen) = (snapshot(), ScreenState::default());
    press(&mut screen, &snapshot, KeyCode::Down);
    assert_eq!(screen.selected_job(&snapshot).unwrap().name, "churn");
    snapshot.jobs.swap(0, 1);
    assert_eq!(screen.selected_job(&snapshot).unwrap().name, "churn");
    snapshot.jobs.remove(0);
    assert_eq!(screen.selected_job(&snapshot).unwrap().name, "card-fraud");
    for _ in 0..9 {
        press(&mut screen, &snapshot, KeyCode::Down);
    }
    assert_eq!(screen.selected_job_index(&snapshot), snapshot.jobs.len() - 1);
}

#[test]
fn history_is_bounded() {
    let (mut snapshot, mut history) = (snapshot(), SnapshotHistory::default());
    for step in 0..5_000 {
        snapshot.jobs[0].step = Some(step);
        snapshot.jobs[0].loss = Some(f64::from(5_000 - step as u32));
        history.record(&snapshot);
    }
    let losses = history.losses("01KM3F0000A");
    assert!(losses.len() <= 240 && losses.windows(2).all(|pair| pair[0] > pair[1]), "{}", losses.len());
    history.record(&ClusterSnapshot::default());
    assert!(history.losses("01KM3F0000A").is_empty());
}

#[test]
fn query_shows_running_stages_and_can_be_cancelled() {
    let (mut snapshot, mut screen) = (snapshot(), ScreenState::default());
    let stage = |state: &str, does: &str| v1::QueryStage { state: state.into(), does: does.into(), ..Default::default() };
    snapshot.queries.push(v1::QuestionSummary {
        question: "Q1".into(),
        asker: "ada".into(),
        sql: "SELECT\n  1".into(),
        state: "running".into(),
        stages: [vec![stage("done", "read id"); 20], vec![stage("running", &("sort; ".repeat(20) + "join on id"))]].concat(),
        ..Default::default()
    });
    snapshot.workers[0].query_tasks = 1;
    let text = render_to_string(80, 24, &snapshot, &screen);
    assert!(text.contains("Q1 by ada, 0 s: SELECT 1") && text.contains("join on id") && !text.contains("idle"), "{text}");
    assert!(!text.contains("read id") && render_to_string(80, 60, &snapshot, &screen).contains("read id"), "{text}");
    (1..20).for_each(|size| drop(render_to_string(size, size, &snapshot, &screen)));
    press(&mut screen, &snapshot, KeyCode::Down);
    press(&mut screen, &snapshot, KeyCode::Char('c'));
    assert_eq!(press(&mut screen, &snapshot, KeyCode::Char('y')), Some(UserCommand::Cancel("Q1".into())));
}

#[test]
fn excluded_worker_is_not_shown_as_idle() {
    let mut snapshot = snapshot();
    snapshot.workers[0].exclusion_reason = "worker 1 is excluded: no space left on device".into();
    let text = render_to_string(80, 24, &snapshot, &ScreenState::default());
    assert!(text.contains("node-1       excluded") && !text.contains("idle"), "{text}");
}
