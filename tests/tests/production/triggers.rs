//! Triggers and alerts across coordinator crashes: no run is duplicated or silently skipped.

use std::sync::atomic::Ordering;

use serde_json::Value;
use sheaf_data_storage::timestamp::{format_rfc3339, now_ns};
use sheaf_errors::DiagnosticCode;
use sheaf_tests::cluster::DEFAULT_TIMEOUT;
use sheaf_tests::process::http_get;
use sheaf_tests::{TestCluster, TestRowGenerator, write_table};

use super::{MockWebhook, cluster, job, split_args};

fn check_only_job(name: &str, more: &str) -> String {
    format!("version: 1\nname: {name}\ntables: {{rows: data/}}\nchecks: [{{not_null: id}}]\n{more}\n")
}

/// Waits until `count` firings of a trigger have finished, and returns all of its firings.
#[track_caller]
fn firings(cluster: &mut TestCluster, name: &str, count: usize) -> Vec<Value> {
    cluster.wait_until("firings", |cluster| {
        let all =
            cluster.run(&["triggers", "show", name, "-o", "json"]).succeeded().json()["firings"].as_array().unwrap().clone();
        (all.iter().filter(|firing| firing["state"] != "due" && firing["state"] != "started").count() >= count).then_some(all)
    })
}

fn field_values<'a>(values: &'a [Value], key: &str) -> Vec<&'a Value> {
    values.iter().map(|value| &value[key]).collect()
}

/// Returns the arguments of a daily schedule that has been due `days` times and is not due again soon, together with
/// those times.
fn past_days(days: i64) -> ([String; 4], Vec<i64>) {
    const HOUR: i64 = 3_600_000;
    let last = now_ns() / 1_000_000 / HOUR - 1;
    let times: Vec<i64> = (0..days).rev().map(|back| (last - 24 * back) * HOUR).collect();
    (["--cron".into(), format!("0 {} * * *", last % 24), "--from".into(), format_rfc3339(times[0] * 1_000_000)], times)
}

#[test]
fn each_scheduled_time_runs_exactly_once_across_coordinator_crashes() {
    let mut cluster = cluster(&[]);
    cluster.write("daily.yaml", &check_only_job("daily", "write: {prepared: more/$now}"));
    cluster.write("then.yaml", &check_only_job("then", ""));
    cluster.run(&split_args("triggers add then then.yaml --after daily")).succeeded();
    let (when, times) = past_days(4);
    let add = [split_args("triggers add daily daily.yaml"), when.iter().map(String::as_str).collect()].concat();
    cluster.kill_coordinator();
    for point in ["after-firing#2", "after-submit-logged", "before-end", "after-firing"] {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        if point.ends_with('2') {
            cluster.run(&add).succeeded();
        }
        cluster.coordinator().wait(DEFAULT_TIMEOUT);
    }
    cluster.start_coordinator();
    // Adding the same trigger again, as every deployment does, must not repeat its runs.
    cluster.run(&add).succeeded();
    for name in ["daily", "then"] {
        let all = firings(&mut cluster, name, 4);
        assert_eq!(field_values(&all, "now_ms"), times);
        assert_eq!(field_values(&all, "state"), ["succeeded"; 4]);
    }
    assert_eq!(cluster.list_jobs().len(), 8);
    assert!(times.iter().all(|ms| cluster.folder().join("more").join(format_rfc3339(ms * 1_000_000)).is_dir()));
    cluster.finish();
}

#[test]
fn a_restore_repeats_no_firing() {
    let mut cluster = cluster(&[]);
    let (when, times) = past_days(3);
    let add_file = |cluster: &TestCluster, name: &str| {
        write_table(&cluster.folder().join(format!("more/{name}.parquet")), &TestRowGenerator::new(9).batch(9), &[9]);
    };
    // Without a worker, the first scheduled job is unfinished in the backup.
    cluster.kill_worker(1);
    let schedule = when.iter().map(String::as_str).collect();
    for (name, condition) in
        [("then", split_args("--after daily")), ("files", split_args("--on-files more --settle 200ms")), ("daily", schedule)]
    {
        cluster.write("job.yaml", &check_only_job(name, ""));
        cluster.run(&[vec!["triggers", "add", name, "job.yaml"], condition].concat()).succeeded();
    }
    cluster.wait_until("the first job", |cluster| cluster.list_jobs().pop());
    cluster.run(&split_args("cluster backup backup")).succeeded();
    cluster.start_worker(1);
    add_file(&cluster, "a");
    let before = [("daily", 3), ("then", 3), ("files", 1)].map(|(name, count)| firings(&mut cluster, name, count));
    assert_eq!(field_values(&before[1], "now_ms"), times);

    // The second file's job is lost with the log.
    cluster.kill_worker(1);
    add_file(&cluster, "b");
    cluster.wait_until("the second file's job", |cluster| (cluster.list_jobs().len() == 8).then_some(()));
    cluster.kill_coordinator();
    std::fs::remove_dir_all(cluster.folder().join("state")).unwrap();
    cluster.run(&split_args("cluster restore backup --state state")).succeeded();
    add_file(&cluster, "c");
    cluster.start_coordinator();
    cluster.start_worker(1);

    let files = firings(&mut cluster, "files", 3);
    assert_eq!(field_values(&files, "cause"), ["new file a.parquet", "new file b.parquet", "new file c.parquet"]);
    assert_eq!(field_values(&files, "state"), ["succeeded", "skipped", "succeeded"]);
    assert_eq!(["daily", "then"].map(|name| firings(&mut cluster, name, 3)), before[..2]);
    assert_eq!(cluster.list_jobs().len(), 2, "only the job in the backup, and that of the third file");
    cluster.finish();
}

#[test]
fn files_added_during_an_outage_fire_a_trigger_and_alerts_are_retried() {
    let hook = MockWebhook::start();
    let mut cluster = cluster(&["--alerts", &hook.url, "--admin", "127.0.0.1:0", "--admin-file", "admin"]);
    cluster.allow_warnings(&[DiagnosticCode::AlertNotDelivered]);
    cluster
        .write("job.yaml", &job("m", "monitor: {drift: {metric: max, max: 0, columns: amount}}\npublish: {alias: production}"));
    cluster.write("look.yaml", "version: 1\nname: look\nmodel: m@production\ntables: {rows: more/}\nmonitor: true\n");
    cluster.run(&split_args("submit job.yaml --wait")).succeeded();
    cluster.run(&split_args("triggers add look look.yaml --on-files more --settle 200ms")).succeeded();
    hook.is_down.store(true, Ordering::SeqCst);
    cluster.kill_coordinator();
    for name in ["a", "b", "_hidden"] {
        write_table(&cluster.folder().join(format!("more/{name}.parquet")), &TestRowGenerator::new(9).batch(200), &[200]);
    }
    cluster.start_coordinator();
    assert_eq!(field_values(&firings(&mut cluster, "look", 1), "cause"), ["new file a.parquet, and 1 more"]);
    cluster.wait_until("a delivery attempt", |_| (hook.failed_requests.load(Ordering::SeqCst) > 0).then_some(()));
    cluster.kill_coordinator();
    hook.is_down.store(false, Ordering::SeqCst);
    cluster.start_coordinator();
    let (alert, _) = cluster.wait_until("the alerts", |_| hook.alert("limit_broken").zip(hook.alert("job_failed")));
    assert_eq!([&alert["subject"], &alert["limits"][0]["name"]], ["m@1", "amount.max"]);
    assert!(
        alert["limits"][0]["value"].as_f64() > Some(0.0) && alert["since"].is_string() && alert["advice"].is_string(),
        "{alert}"
    );
    cluster.wait_until("the drift metrics to be exported", |cluster| {
        let address = std::fs::read_to_string(cluster.folder().join("admin")).ok()?;
        let (_, page) = http_get(address.trim(), "/metrics")?;
        let wanted = [
            r#"sheaf_monitor_limits_broken{model="m"} 1"#,
            r#"{model="m",column="amount",metric="psi"}"#,
            r#"sheaf_alerts_total{outcome="sent"} 2"#,
        ];
        wanted.iter().all(|line| page.contains(line)).then_some(())
    });
    assert_eq!(cluster.list_jobs().len(), 2);
    // An active violation fires a new trigger, even though another version was monitored more recently.
    cluster.run(&split_args("submit job.yaml --wait --set train.trees=4 --set publish.alias=candidate")).succeeded();
    assert_eq!(cluster.run(&split_args("predict m@2 --store store --table rows=data --to out")).code, 8);
    cluster.write("then.yaml", &check_only_job("then", ""));
    cluster.run(&split_args("triggers add late then.yaml --on-limit m")).succeeded();
    assert!(firings(&mut cluster, "late", 1)[0]["cause"].as_str().unwrap().starts_with("m@1 violated a limit"));
    assert!(!cluster.log().contains("s3cret"));
    cluster.finish();
}

#[test]
fn a_rejected_alert_is_dropped_and_the_next_one_is_delivered() {
    let hook = MockWebhook::start();
    hook.rejects_next.store(true, Ordering::SeqCst);
    let mut cluster = cluster(&["--alerts", &hook.url]);
    cluster.allow_warnings(&[DiagnosticCode::AlertNotDelivered]);
    cluster.write("bad.yaml", &check_only_job("bad", "prepare: SELECT nothing FROM rows"));
    let (when, _) = past_days(1);
    for name in ["first", "second"] {
        let add = [vec!["triggers", "add", name, "bad.yaml"], when.iter().map(String::as_str).collect()].concat();
        cluster.run(&add).succeeded();
        firings(&mut cluster, name, 1);
    }
    let delivered = cluster.wait_until("an alert", |_| hook.received.lock().unwrap().first().cloned());
    assert_eq!(delivered["subject"], "second");
    assert!(cluster.log().contains("rejected the alert with 400"));
    cluster.finish();
}

#[test]
fn skipped_runs_and_invalid_triggers_are_reported() {
    let hook = MockWebhook::start();
    let mut cluster = cluster(&["--alerts", &hook.url]);
    cluster.write("a.yaml", &check_only_job("a", "prepare: SELECT nothing FROM rows\nwrite: {prepared: more/out}"));
    cluster.write("b.yaml", &check_only_job("b", ""));
    let (when, times) = past_days(5);
    cluster
        .run(&[split_args("triggers add a a.yaml --only-latest"), when.iter().map(String::as_str).collect()].concat())
        .succeeded();
    let all = firings(&mut cluster, "a", 2);
    assert_eq!(field_values(&all, "state"), ["skipped", "refused"]);
    assert_eq!(field_values(&all, "now_ms"), [times[0], times[4]]);
    cluster.wait_until("an alert of each", |_| (hook.received.lock().unwrap().len() == 2).then_some(()));
    cluster.run(&split_args("triggers add b b.yaml --after a")).succeeded();
    for (cause, why) in [
        ("--after b", "the job triggers itself"),
        ("--on-files more", "would trigger itself"),
        ("--cron often", "invalid cron schedule"),
        ("--cron @daily --zone Mars", "unknown time zone"),
        ("--after c --zone UTC", "cannot be used with"),
        ("--on-limit nobody", "not found"),
        ("--on-files state", "outside the allowed"),
    ] {
        let rejected = cluster.run(&split_args(&format!("triggers add c a.yaml {cause}")));
        assert!(rejected.code == 2 && rejected.stderr.contains(why), "{rejected:?}");
    }
    assert_eq!([(); 2].map(|()| cluster.run(&split_args("triggers remove a")).code), [0, 3]);
    assert_eq!(field_values(cluster.run(&split_args("triggers list -o json")).json().as_array().unwrap(), "name"), ["b"]);
    cluster.finish();
}
