//! Triggers and alerts across coordinator crashes: no run is duplicated or silently skipped.

use std::sync::atomic::Ordering;

use serde_json::Value;
use sheaf_records::{now_ns, written_time};
use sheaf_tests::cluster::PATIENCE;
use sheaf_tests::{Cluster, Rows, write_table};

use super::{CRASHES, Hook, cluster, job, words};

fn light(name: &str, more: &str) -> String {
    format!("version: 1\nname: {name}\ntables: {{rows: data/}}\nchecks: [{{not_null: id}}]\n{more}\n")
}

/// Waits until `count` firings of a trigger have finished, and returns all of its firings.
#[track_caller]
fn firings(cluster: &mut Cluster, name: &str, count: usize) -> Vec<Value> {
    cluster.until("firings", |cluster| {
        let all =
            cluster.run(&["triggers", "show", name, "-o", "json"]).succeeded().json()["firings"].as_array().unwrap().clone();
        (all.iter().filter(|firing| firing["state"] != "due" && firing["state"] != "started").count() >= count).then_some(all)
    })
}

fn each<'a>(values: &'a [Value], key: &str) -> Vec<&'a Value> {
    values.iter().map(|value| &value[key]).collect()
}

/// Returns the arguments of a daily schedule that has been due `days` times and is not due again soon, together with
/// those times.
fn past_days(days: i64) -> ([String; 4], Vec<i64>) {
    const HOUR: i64 = 3_600_000;
    let last = now_ns() / 1_000_000 / HOUR - 1;
    let times: Vec<i64> = (0..days).rev().map(|back| (last - 24 * back) * HOUR).collect();
    (["--cron".into(), format!("0 {} * * *", last % 24), "--from".into(), written_time(times[0] * 1_000_000)], times)
}

#[test]
fn every_time_runs_once_with_its_own_now_wherever_the_coordinator_ends() {
    let mut cluster = cluster(&[]);
    cluster.announce(CRASHES);
    cluster.write("daily.yaml", &light("daily", "write: {prepared: more/$now}"));
    cluster.write("then.yaml", &light("then", ""));
    cluster.run(&words("triggers add then then.yaml --after daily")).succeeded();
    let (when, times) = past_days(4);
    let add = [words("triggers add daily daily.yaml"), when.iter().map(String::as_str).collect()].concat();
    cluster.kill_coordinator();
    for point in ["after-firing#2", "after-submit-logged", "before-end", "after-firing"] {
        cluster.start_coordinator_with(&[("SHEAF_CRASH_AT", point)]);
        if point.ends_with('2') {
            cluster.run(&add).succeeded();
        }
        cluster.coordinator().wait(PATIENCE);
    }
    cluster.start_coordinator();
    // Adding the same trigger again, as every deployment does, must not repeat its runs.
    cluster.run(&add).succeeded();
    for name in ["daily", "then"] {
        let all = firings(&mut cluster, name, 4);
        assert_eq!(each(&all, "now_ms"), times);
        assert_eq!(each(&all, "state"), ["succeeded"; 4]);
    }
    assert_eq!(cluster.list().len(), 8);
    assert!(times.iter().all(|ms| cluster.folder().join("more").join(written_time(ms * 1_000_000)).is_dir()));
    cluster.finish();
}

#[test]
fn files_that_come_while_nobody_looks_are_found_and_an_alert_waits_for_its_webhook() {
    let hook = Hook::start();
    let mut cluster = cluster(&["--alerts", &hook.url, "--admin", "127.0.0.1:0", "--admin-file", "admin"]);
    cluster.announce(&[CRASHES, &["alerts do not arrive"]].concat());
    cluster
        .write("job.yaml", &job("m", "monitor: {drift: {metric: max, max: 0, columns: amount}}\npublish: {alias: production}"));
    cluster.write("look.yaml", "version: 1\nname: look\nmodel: m@production\ntables: {rows: more/}\nmonitor: true\n");
    cluster.run(&words("submit job.yaml --wait")).succeeded();
    cluster.run(&words("triggers add look look.yaml --on-files more --settle 200ms")).succeeded();
    hook.is_down.store(true, Ordering::SeqCst);
    cluster.kill_coordinator();
    for name in ["a", "b", "_hidden"] {
        write_table(&cluster.folder().join(format!("more/{name}.parquet")), &Rows::new(9).batch(200), &[200]);
    }
    cluster.start_coordinator();
    assert_eq!(each(&firings(&mut cluster, "look", 1), "cause"), ["new file a.parquet, and 1 more"]);
    cluster.until("a delivery attempt", |_| (hook.refused.load(Ordering::SeqCst) > 0).then_some(()));
    cluster.kill_coordinator();
    hook.is_down.store(false, Ordering::SeqCst);
    cluster.start_coordinator();
    let (alert, _) = cluster.until("the alerts", |_| hook.alert("limit_broken").zip(hook.alert("job_failed")));
    assert_eq!([&alert["subject"], &alert["limits"][0]["name"]], ["m@1", "amount.max"]);
    assert!(
        alert["limits"][0]["value"].as_f64() > Some(0.0) && alert["since"].is_string() && alert["advice"].is_string(),
        "{alert}"
    );
    cluster.until("the drift metrics to be exported", |cluster| {
        let page = sheaf_tests::pages::shell(cluster.folder(), "curl -sf --noproxy 127.0.0.1 http://$(cat admin)/metrics")
            .output()
            .unwrap();
        let wanted = [
            r#"sheaf_monitor_limits_broken{model="m"} 1"#,
            r#"{model="m",column="amount",metric="psi"}"#,
            r#"sheaf_alerts_total{outcome="sent"} 2"#,
        ];
        wanted.iter().all(|line| String::from_utf8_lossy(&page.stdout).contains(line)).then_some(())
    });
    assert_eq!(cluster.list().len(), 2);
    // An active violation fires a new trigger, even though another version was monitored more recently.
    cluster.run(&words("submit job.yaml --wait --set train.trees=4 --set publish.alias=candidate")).succeeded();
    assert_eq!(cluster.run(&words("predict m@2 --store store --table rows=data --to out")).code, 8);
    cluster.write("then.yaml", &light("then", ""));
    cluster.run(&words("triggers add late then.yaml --on-limit m")).succeeded();
    assert!(firings(&mut cluster, "late", 1)[0]["cause"].as_str().unwrap().starts_with("m@1 has broken"));
    assert!(!cluster.log().contains("s3cret"));
    cluster.finish();
}

#[test]
fn a_rejected_alert_is_dropped_and_the_next_one_is_delivered() {
    let hook = Hook::start();
    hook.rejects_next.store(true, Ordering::SeqCst);
    let mut cluster = cluster(&["--alerts", &hook.url]);
    cluster.announce(&["an alert was dropped"]);
    cluster.write("bad.yaml", &light("bad", "prepare: SELECT nothing FROM rows"));
    let (when, _) = past_days(1);
    for name in ["first", "second"] {
        let add = [vec!["triggers", "add", name, "bad.yaml"], when.iter().map(String::as_str).collect()].concat();
        cluster.run(&add).succeeded();
        firings(&mut cluster, name, 1);
    }
    let delivered = cluster.until("an alert", |_| hook.taken.lock().unwrap().first().cloned());
    assert_eq!(delivered["subject"], "second");
    assert!(cluster.log().contains("rejected the alert with 400"));
    cluster.finish();
}

#[test]
fn what_is_skipped_or_refused_is_said() {
    let hook = Hook::start();
    let mut cluster = cluster(&["--alerts", &hook.url]);
    cluster.write("a.yaml", &light("a", "prepare: SELECT nothing FROM rows\nwrite: {prepared: more/out}"));
    cluster.write("b.yaml", &light("b", ""));
    let (when, times) = past_days(5);
    cluster.run(&[words("triggers add a a.yaml --only-latest"), when.iter().map(String::as_str).collect()].concat()).succeeded();
    let all = firings(&mut cluster, "a", 2);
    assert_eq!(each(&all, "state"), ["skipped", "refused"]);
    assert_eq!(each(&all, "now_ms"), [times[0], times[4]]);
    cluster.until("an alert of each", |_| (hook.taken.lock().unwrap().len() == 2).then_some(()));
    cluster.run(&words("triggers add b b.yaml --after a")).succeeded();
    for (cause, why) in [
        ("--after b", "would start itself"),
        ("--on-files more", "would start itself"),
        ("--cron often", "is no schedule"),
        ("--cron @daily --zone Mars", "is no zone"),
        ("--after c --zone UTC", "cannot be used with"),
        ("--on-limit nobody", "not found"),
        ("--on-files state", "outside the allowed"),
    ] {
        let refused = cluster.run(&words(&format!("triggers add c a.yaml {cause}")));
        assert!(refused.code == 2 && refused.stderr.contains(why), "{refused:?}");
    }
    assert_eq!([(); 2].map(|()| cluster.run(&words("triggers remove a")).code), [0, 3]);
    assert_eq!(each(cluster.run(&words("triggers list -o json")).json().as_array().unwrap(), "name"), ["b"]);
    cluster.finish();
}
