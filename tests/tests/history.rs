//! Point-in-time features (the `point_in_time` section), compared with plain loops: on one and three workers, and
//! when scoring new rows.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::{Value, json};
use sheaf_tests::SheafRunner;

const DAY: i64 = 86_400;

const JOB: &str = "version: 1
name: churn
seed: 3
shard_rows: 50
tables:
  months: {path: months.csv, time: as_of}
  sessions: {path: sessions.csv, time: at}
point_in_time:
  rows: months
  by: customer
  windows: [7d, 30d, all]
  sessions: {by: who, where: NOT failed, count: true, distinct: minutes, sum: minutes, mean: minutes, min: minutes, max: minutes, last: minutes, since: true, lag: {minutes: [1d, 168h]}}
columns: {key: [customer, as_of], target: churned}
split: {by: random, test: 0.3}
features: [{impute: {columns: \"*\", strategy: median}}]
train: {algorithm: logistic_regression, l2: 0.01}
write: {prepared: prepared/}
predict: {to: scored/}
";

/// A session: the customer, the time in seconds since January 1, 2026, the duration in minutes, and whether it failed.
struct Session(Option<usize>, i64, Option<f64>, bool);

/// Formats seconds since January 1, 2026 as a CSV timestamp.
fn format_time(seconds: i64) -> String {
    let (mut day, mut month) = (seconds / DAY, 1);
    for days in [31, 28, 31, 30, 31] {
        if day < days {
            break;
        }
        (day, month) = (day - days, month + 1);
    }
    let second = seconds % DAY;
    format!("2026-{month:02}-{:02} {:02}:{:02}:{:02}", day + 1, second / 3600, second / 60 % 60, second % 60)
}

fn sessions() -> Vec<Session> {
    let mut state = 7u64;
    let mut sample = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    (0..3000)
        .map(|i| {
            // Include sessions at midnight (the time of the rows), sessions with equal times, and sessions without a
            // customer.
            let at = if i % 9 == 0 { sample(120) as i64 * DAY } else { sample(120 * 24) as i64 * 3600 };
            let minutes = (i % 7 != 0).then(|| sample(4000) as f64 / 8.0);
            Session((i % 50 != 0).then(|| sample(45) as usize), at, minutes, i % 11 == 0)
        })
        .collect()
}

/// The first days of February, March and April, in days since January 1.
const MONTHS: [i64; 3] = [31, 59, 90];

fn write_tables(sheaf: &SheafRunner, sessions: &[Session]) {
    let (mut rows, mut events) = (String::from("customer,as_of,churned\n"), String::from("who,at,minutes,failed\n"));
    for customer in 0..40 {
        for (n, day) in MONTHS.iter().enumerate() {
            writeln!(rows, "c{customer},{},{}", &format_time(day * DAY)[..10], (customer * 7 + n) % 3 / 2).unwrap();
        }
    }
    for Session(who, at, minutes, failed) in sessions {
        let (who, minutes) = (who.map(|who| format!("c{who}")), minutes.map(|minutes| minutes.to_string()));
        writeln!(events, "{},{},{},{failed}", who.unwrap_or_default(), format_time(*at), minutes.unwrap_or_default()).unwrap();
    }
    sheaf.write("months.csv", &rows);
    sheaf.write("sessions.csv", &events);
    sheaf.write("job.yaml", JOB);
}

/// Computes the expected features of a customer at the time `now`, by column name.
fn expected_features(sessions: &[Session], customer: usize, now: i64) -> BTreeMap<String, Option<f64>> {
    let before: Vec<&Session> = sessions.iter().filter(|s| s.0 == Some(customer) && s.1 < now && !s.3).collect();
    let mut out = BTreeMap::new();
    for (name, days) in [("7d", 7), ("30d", 30), ("all", 1000)] {
        let seen: Vec<&&Session> = before.iter().filter(|s| s.1 >= now - days * DAY).collect();
        let minutes: Vec<f64> = seen.iter().filter_map(|s| s.2).collect();
        let sum = (!minutes.is_empty()).then(|| minutes.iter().sum::<f64>());
        out.insert(format!("sessions_count_{name}"), Some(seen.len() as f64));
        let different: BTreeSet<u64> = minutes.iter().map(|minutes| minutes.to_bits()).collect();
        out.insert(format!("sessions_distinct_minutes_{name}"), Some(different.len() as f64));
        out.insert(format!("sessions_sum_minutes_{name}"), sum);
        out.insert(format!("sessions_mean_minutes_{name}"), sum.map(|sum| sum / minutes.len() as f64));
        out.insert(format!("sessions_min_minutes_{name}"), minutes.iter().copied().reduce(f64::min));
        out.insert(format!("sessions_max_minutes_{name}"), minutes.iter().copied().reduce(f64::max));
    }
    for (name, days) in [("1d", 1), ("168h", 7)] {
        let then = before.iter().filter(|s| s.1 == now - days * DAY);
        out.insert(format!("sessions_lag_minutes_{name}"), then.filter_map(|s| s.2).reduce(f64::max));
    }
    let last = before.iter().filter_map(|s| Some((s.1, s.2?))).max_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
    out.insert("sessions_last_minutes".into(), last.map(|(_, minutes)| minutes));
    out.insert("sessions_days_since".into(), before.iter().map(|s| s.1).max().map(|at| (now - at) as f64 / DAY as f64));
    out
}

#[test]
#[ignore = "full tier"]
fn features_use_only_earlier_events() {
    let (sheaf, sessions) = (SheafRunner::new(crate::program()), sessions());
    write_tables(&sheaf, &sessions);
    let one = sheaf.run(&["run", "job.yaml", "--store", "one", "-o", "json", "--workers", "1"]).succeeded();
    assert!(one.stderr.contains("missing history values: sessions_lag_minutes_"), "{}", one.stderr);
    let one = one.sha256();
    let table =
        sheaf.run(&["sql", "--workers", "1", "--table", "rows=prepared/", "-o", "json", "SELECT * FROM rows"]).succeeded();
    let rows: Vec<Value> = table.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(rows.len(), 40 * MONTHS.len());
    for row in &rows {
        let customer: usize = row["customer"].as_str().unwrap()[1..].parse().unwrap();
        let now =
            MONTHS.iter().find(|day| row["as_of"].as_str().unwrap().starts_with(&format_time(*day * DAY)[..10])).unwrap() * DAY;
        for (name, want) in expected_features(&sessions, customer, now) {
            let found = row[&name].as_f64();
            let same = match (found, want) {
                (Some(found), Some(want)) => (found - want).abs() <= 1e-9 * want.abs(),
                (found, want) => found == want,
            };
            assert!(same, "{name} of {row}: {want:?}");
        }
    }
    let scored = sheaf.run(&["sql", "--workers", "1", "--table", "rows=scored/", "-o", "json", "SELECT count(*) AS n FROM rows"]);
    assert_eq!(scored.succeeded().stdout.trim(), format!("{{\"n\":{}}}", rows.len()));
    // The model depends neither on the number of workers nor on which name the section has.
    sheaf.write("job.yaml", &JOB.replace("point_in_time:", "history:"));
    assert_eq!(sheaf.run_job("job.yaml", "three", &["--workers", "3", "--threads", "2"]).sha256(), one);
}

/// A small history query runs as one task. With little memory per task, the same query is distributed and shuffled.
#[test]
fn one_task_and_many_give_the_same_model() {
    let sheaf = SheafRunner::new(crate::program());
    let more = sessions().into_iter().flat_map(|s| (0..3).map(move |n| Session(s.0, s.1 + n, s.2.map(|m| m / 7.0), s.3)));
    write_tables(&sheaf, &more.collect::<Vec<_>>());
    sheaf.write("job.yaml", &format!("{}checks: [{{no_look_ahead: 0}}]\n", JOB.replace("predict: {to: scored/}\n", "")));
    let run = |store: &str, memory: &str| {
        let outcome = sheaf.run_job("job.yaml", store, &["--workers", "2", "--threads", "8", "--memory", memory]);
        let job = sheaf.folder().join(store).join("jobs").join(outcome.json()["job"].as_str().unwrap());
        (outcome.sha256(), read_all_files(&job).contains("query stage 2"))
    };
    let (model, shuffled) = run("ample", "4GiB");
    assert!(!shuffled);
    assert_eq!(run("little", "8MiB"), (model, true));
}

/// Returns the concatenated content of all files under `path`.
fn read_all_files(path: &std::path::Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| read_all_files(&entry.unwrap().path())).collect(),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned(),
    }
}

#[test]
fn new_rows_get_the_history_that_pandas_gives_them() {
    let sheaf = SheafRunner::new(crate::program());
    write_tables(&sheaf, &sessions()[..600]);
    sheaf.write("july.csv", "customer,as_of\na,2026-07-10\nb,2026-07-10\nc,2026-07-10\na,2026-07-15\n");
    let events = [("a", "07-01", 3), ("a", "07-08", 9), ("a", "07-10", 5), ("b", "06-01", 7), ("b", "07-20", 1)];
    let events = events.map(|(who, day, minutes)| format!("{who},2026-{day} 00:00:00,{minutes}.0,false\n")).concat();
    sheaf.write("later.csv", &format!("who,at,minutes,failed\n{events}"));
    let columns = ["sessions_last_minutes", "sessions_min_minutes_all", "sessions_days_since"];
    let predict = format!("tables: {{months: july.csv, sessions: later.csv}}, keep: [{}], to: scored/", columns.join(", "));
    let job = JOB.replace("to: scored/", &predict).replace(", lag: {minutes: [1d, 168h]}", "").replace("7d, 30d, ", "");
    sheaf.write("job.yaml", &format!("{job}checks: [{{no_look_ahead: 0}}]\n"));
    let plan = sheaf.run(&["plan", "job.yaml"]).succeeded().stdout;
    assert!(
        plan.contains("Point-in-time features (the view `history`), as SQL") && plan.contains("OVER (PARTITION BY"),
        "{plan}"
    );
    assert!(plan.starts_with("Columns") && !plan.contains("\nSQL\n"), "{plan}");
    assert!(sheaf.run(&["plan", "job.yaml", "--sql"]).succeeded().stdout.contains("\nSQL\n"));
    let json_plan = sheaf.run(&["plan", "job.yaml", "-o", "json"]).succeeded().json();
    for (object, standard, deprecated) in
        [(&json_plan, "point_in_time_sql", "history"), (&json_plan["columns"][0], "reason", "why")]
    {
        assert!(object[standard].is_string() && object[standard] == object[deprecated], "{standard}: {object}");
    }
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    let all = "SELECT * FROM s ORDER BY as_of, customer";
    let scored = sheaf.run(&["sql", "--workers", "1", "--table", "s=scored/", "-o", "json", all]).succeeded().stdout;
    let rows = scored.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let found: Vec<_> = rows.map(|row| columns.map(|name| row[name].as_f64())).collect();
    // The expected values come from pandas 3.1: `merge_asof(rows, events, left_on="as_of", right_on="at", by="who",
    // allow_exact_matches=False)`, after adding `cummin()` to the events.
    assert_eq!(json!(found), json!([[9.0, 3.0, 2.0], [7.0, 7.0, 39.0], [null, null, null], [5.0, 3.0, 5.0]]));
}

#[test]
fn row_with_a_null_time_gets_null_features() {
    let sheaf = SheafRunner::new(crate::program());
    write_tables(&sheaf, &sessions());
    sheaf.write("months.csv", "customer,as_of\nc1,\nc1,\nc1,2026-03-01\n");
    sheaf.write("job.yaml", &format!("{}write: {{prepared: prepared/}}\n", JOB.split("columns:").next().unwrap()));
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    let all = "SELECT * EXCLUDE (customer) FROM rows ORDER BY as_of";
    let table = sheaf.run(&["sql", "--workers", "1", "--table", "rows=prepared/", "-o", "json", all]).succeeded().stdout;
    let known =
        |line: &str| serde_json::from_str::<BTreeMap<String, Value>>(line).unwrap().values().filter(|v| !v.is_null()).count();
    let known: Vec<usize> = table.lines().map(known).collect();
    assert!(known.len() == 3 && known[0] > 10 && known[1..] == [0, 0], "{table}");
}

#[test]
fn window_frames_that_end_before_the_current_row_run_on_workers() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("v.csv", "who,at,n\na,2026-01-02,1\na,2026-01-30,2\na,2026-02-01,4\na,2026-02-10,8\nb,2026-01-01,16\n");
    let statement = "SELECT sum(n) OVER (PARTITION BY who ORDER BY at RANGE BETWEEN INTERVAL '30 days' PRECEDING AND INTERVAL '1 day' PRECEDING) AS days,
        sum(n) OVER (ORDER BY n RANGE BETWEEN 6 PRECEDING AND 2 PRECEDING) AS numbers,
        count(n) OVER (ORDER BY n GROUPS BETWEEN 2 PRECEDING AND 1 PRECEDING) AS groups FROM v ORDER BY n";
    let found = sheaf.run(&["sql", "--workers", "2", "--table", "v=v.csv", "-o", "csv", statement]).succeeded();
    assert_eq!(found.stdout.replace('\r', ""), "days,numbers,groups\n,,0\n1,,1\n3,3,2\n6,6,2\n,,2\n");
}
