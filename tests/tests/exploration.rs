//! Data exploration and reporting: `sheaf data profile`, ad-hoc SQL, error locations, and HTML reports.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use serde_json::{Value, json};
use sheaf_tests::SheafRunner;

/// Writes a table of orders with some duplicate rows, and a column (`refund`) that leaks the target.
fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    let mut rows = String::from("id,day,amount,city,refund,returned,note\n");
    for i in 0..600_u32 {
        let row = if i < 590 { i } else { i - 10 };
        let returned = row * 7 % 10 < 3;
        let amount = if row % 20 == 0 { String::new() } else { format!("{}.5", row % 97) };
        let refund = if returned { f64::from(row % 5) + 5.0 } else { 0.0 };
        let city = ["Oslo", "Rome", "Lima"][(row % 3) as usize];
        writeln!(rows, "{row},2026-01-{:02},{amount},{city},{refund},{returned},same", row % 28 + 1).unwrap();
    }
    sheaf.write("orders.csv", &rows);
    sheaf
}

#[test]
fn profile_warns_about_constants_duplicates_and_leaks() {
    let sheaf = sheaf();
    let profile =
        sheaf.run(&["data", "profile", "orders.csv", "--target", "returned", "--duplicates", "-o", "json"]).succeeded().json();
    assert_eq!((&profile["rows"], &profile["duplicates"], &profile["conflicts"]), (&600.into(), &10.into(), &0.into()));
    let column = |name: &str| profile["columns"].as_array().unwrap().iter().find(|c| c["name"] == name).unwrap().clone();
    assert_eq!((column("amount")["missing"].clone(), column("city")["distinct"].clone()), (31.into(), 3.into()));
    let warnings = profile["warnings"].to_string();
    for part in ["`note` is constant", "`id` is distinct in almost every row", "10 duplicate rows"] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
    assert!(warnings.contains("`refund` alone separates the classes of `returned`"), "{warnings}");
    assert_eq!(warnings.matches(" alone ").count(), 1, "{warnings}");
    assert_eq!(profile["target"][0]["column"], "refund");
    let text =
        sheaf.run(&["data", "profile", "SELECT city, amount FROM o WHERE amount > 50", "--table", "o=orders.csv"]).succeeded();
    assert!(text.stdout.contains("Oslo") && text.stdout.contains("amount"), "{}", text.stdout);
    let by = sheaf.run(&["data", "profile", "orders.csv", "--by", "city", "-o", "json"]).succeeded().json();
    let rows: Vec<u64> = by["groups"].as_array().unwrap().iter().map(|group| group["rows"]["rows"].as_u64().unwrap()).collect();
    assert!(rows.len() > 1 && rows.iter().sum::<u64>() <= 600 && rows[0] >= rows[1], "{rows:?}");
    let missing = sheaf.run(&["data", "profile", "orders.csv", "--target", "retuned"]);
    assert!(missing.code != 0 && missing.stderr.contains("target column `retuned` not found"), "{}", missing.stderr);
}

#[test]
fn null_target_does_not_suppress_warnings() {
    let sheaf = sheaf();
    let rows: String = (0..500).map(|i| format!("{i},{}\n", u8::from(i > 495))).collect();
    sheaf.write("rare.csv", &format!("x,y\n{rows}7,\n"));
    let profile = sheaf.run(&["data", "profile", "rare.csv", "--target", "y", "--duplicates", "-o", "json"]).succeeded().json();
    let warnings = profile["warnings"].to_string();
    for part in [
        "is missing in 1 of 501 rows",
        "`y` has the rare class 1: 4 of 500 rows",
        "`x` alone separates",
        "2 rows have conflicting labels: they are identical except for `y`",
    ] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
    assert_eq!(profile["target"][0]["column"], "x");
}

#[test]
fn profile_options_add_histograms_weights_and_time_checks() {
    let sheaf = sheaf();
    let rows = "x,w,y,day,paid
0,1,0,2026-01-02,2026-01-01T10:00:00Z
1,2,0,2026-01-02,2026-01-02T10:00:00Z
2,4,1,2026-01-02,2026-01-03T00:00:00Z
4,1,1,2026-01-03,
";
    sheaf.write("few.csv", rows);
    let profile = |more: &str| sheaf.run(&format!("data profile few.csv {more}").split(' ').collect::<Vec<_>>());
    // With so few rows, a feature can separate the classes by chance, so no leak is reported.
    let plain = profile("--target y -o json").succeeded().stdout;
    assert!(["histograms", "weighted", "is after", "alone separates"].iter().all(|part| !plain.contains(part)), "{plain}");
    let found = profile("--histogram 2 --weight w --time day -o json").succeeded().json();
    // NumPy: histogram(x, 2, weights=w), average(x, weights=w), cov(x, aweights=w, ddof=0)
    assert_eq!(found["histograms"][0], json!({"column": "x", "edges": [0.0, 2.0, 4.0], "counts": [3.0, 5.0]}));
    for (key, expected) in [("mean", 1.75), ("variance", 1.1875)] {
        assert!((found["weighted"][0][key].as_f64().unwrap() - expected).abs() < 1e-12, "{found}");
    }
    assert!(found["warnings"].to_string().contains("`paid` is after `day` in 1 of 4 rows"), "{found}");
    let text = profile("--histogram 2 --weight w").succeeded().stdout;
    assert!(text.contains("Histogram of x") && text.contains("Weighted statistics"), "{text}");
    for (more, message) in [("--weight day", "must contain numbers"), ("--time dya", "unknown column `dya`")] {
        let failed = profile(more);
        assert!(failed.code != 0 && failed.stderr.contains(message), "{}", failed.stderr);
    }
}

fn rows(sheaf: &SheafRunner, statement: &str) -> Vec<Value> {
    let output = sheaf.run(&["sql", "--workers", "2", "--table", "o=orders.csv", "-o", "json", statement]).succeeded();
    output.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn sql_supports_common_date_and_statistical_functions() {
    let sheaf = sheaf();
    assert_eq!(rows(&sheaf, "SELECT * FROM o LIMIT 5").len(), 5);
    let found = rows(
        &sheaf,
        "SELECT date_diff('month', DATE '2026-01-31', DATE '2026-02-01') AS m, datediff(DATE '2026-03-01', DATE '2026-02-01') AS d,
            datediff(week, DATE '2026-01-04', DATE '2026-01-05') AS w, months_between(DATE '2026-03-31', DATE '2026-02-28') AS b,
            add_months(DATE '2026-01-31', 1) AS a, last_day(DATE '2028-02-03') AS l, year(DATE '2026-05-06') AS y,
            if(1 > 2, 'x', 'z') AS i, date_add(DATE '2026-12-31', 1) AS n, date_sub(DATE '2026-03-01', INTERVAL '1' DAY) AS s,
            date_sub(DATE '2028-03-01', 1) AS t",
    );
    let expected = r#"{"m":1,"d":28,"w":1,"b":1.0,"a":"2026-02-28","l":"2028-02-29","y":2026,"i":"z","n":"2027-01-01","#;
    assert!(
        found[0].to_string().len() > expected.len()
            && (&found[0]["m"], &found[0]["d"], &found[0]["w"]) == (&1.into(), &28.into(), &1.into()),
        "{found:?}"
    );
    assert_eq!((&found[0]["a"], &found[0]["l"], &found[0]["i"]), (&"2026-02-28".into(), &"2028-02-29".into(), &"z".into()));
    assert_eq!((&found[0]["b"], &found[0]["y"], &found[0]["n"]), (&1.0.into(), &2026.into(), &"2027-01-01".into()));
    assert_eq!((&found[0]["s"], &found[0]["t"]), (&json!("2026-02-28"), &json!("2028-02-29")));
    // Run the statistical tests on the whole table, and then on three groups.
    let test = "chi_squared(city, returned) AS c, chi_squared_p(city, returned) AS p, spearman(id, refund) AS s, anova_p(city, \
         refund) AS a";
    let overall = rows(&sheaf, &format!("SELECT {test} FROM o"));
    assert!(overall[0]["p"].as_f64().unwrap() > 0.01 && overall[0]["c"].as_f64().unwrap() > 0.0, "{overall:?}");
    assert_eq!(rows(&sheaf, &format!("SELECT id % 3 AS k, {test} FROM o GROUP BY id % 3")).len(), 3);
    let csv = sheaf.run(&["sql", "--functions", "date", "-o", "csv"]).succeeded().stdout;
    assert!(csv.starts_with("function,kind,description\n") && csv.contains("date_trunc("), "{csv}");
    let listed = sheaf.run(&["sql", "--functions", "date"]).succeeded().stdout;
    assert!(listed.contains("date_diff('day', from, to)") && !listed.contains("regr_slope"), "{listed}");
}

const JOB: &str = "version: 1
name: orders
tables: {orders: orders.csv}
prepare: |
  SELECT o.id, o.amount, o.city,
    o.returned
  FROM orders AS o
columns: {key: id, target: returned}
split: {by: random, test: 0.3}
features: [{impute: {columns: amount}}, {one_hot: {columns: city}}]
train: {algorithm: logistic_regression, l2: 0.01}
evaluate: {metrics: [auc, accuracy]}
";

#[test]
fn errors_in_sql_are_shown_at_their_line_and_column() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &JOB.replace("o.returned\n", "o.retuned\n"));
    let failed = sheaf.run(&["plan", "job.yaml"]);
    assert_eq!(failed.code, 2);
    assert!(failed.stderr.contains("job.yaml:6:7") && failed.stderr.contains("did you mean `returned`?"), "{}", failed.stderr);
    sheaf.write("job.yaml", &JOB.replace("o.amount, ", "daet_diff('day', o.day, o.day) AS amount, "));
    let failed = sheaf.run(&["plan", "job.yaml"]);
    assert!(failed.stderr.contains("job.yaml:5:16") && failed.stderr.contains("did you mean `date_diff`?"), "{}", failed.stderr);
}

#[test]
fn a_report_is_one_page_with_a_chart_for_everything() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &JOB.replace("o.id, o.amount", "o.id % 100000 AS id, o.amount"));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "1", "--report", "report.html"]).json();
    let page = std::fs::read_to_string(sheaf.folder().join("report.html")).unwrap();
    // ROC, precision and recall, calibration, coefficients, loss, time.
    assert_eq!(page.matches("<svg").count(), 6, "{page}");
    assert!(page.matches("<circle").count() >= 3 && page.matches("<polyline").count() > 20);
    assert!(page.contains("city=Oslo") && page.contains("accuracy") && !page.contains("<script"));
    for chart in page.split("<svg").skip(1).map(|rest| rest.split_once("</svg>").unwrap().0) {
        // Axes and grids use other colors. A legend entry has two points, and a bar or a dot counts as one.
        let marks = chart.split('<').filter(|tag| tag.contains("var(--first)") || tag.contains("var(--second)"));
        assert!(marks.map(|tag| tag.matches(',').count().max(1)).sum::<usize>() > 2, "{chart}");
    }
    for part in ["Data and split", "<td>at random</td>", "<td>impute</td>", "<td>one_hot</td>", "columns: city"] {
        assert!(page.contains(part), "{part}");
    }
    assert_eq!(page.matches("<td class=\"cell\"").count(), 4);
    assert!(!result["warnings"].to_string().contains("sheaf data profile"), "{}", result["warnings"]);
    let confusion = &result["confusion"]["test"];
    let [[true_negatives, false_positives], [false_negatives, true_positives]]: [[f64; 2]; 2] =
        serde_json::from_value(confusion["counts"].clone()).unwrap();
    let all = true_negatives + false_positives + false_negatives + true_positives;
    assert_eq!((&confusion["classes"], Some(all)), (&json!(["false", "true"]), result["rows"]["test"].as_f64()));
    assert_eq!(Some((true_negatives + true_positives) / all), result["metrics"]["test"]["accuracy"].as_f64());
    assert!(false_negatives > false_positives, "30% of orders are returned, and no feature predicts which: {confusion}");
}

/// Runs a job over a table with five orders per customer, and returns its warnings and its report.
fn run_customer_job(sections: &str) -> (Vec<String>, String) {
    let sheaf = SheafRunner::new(crate::program());
    let mut rows = String::from("id,customer_id,amount,refund,returned\n");
    for row in 0..1000_u32 {
        let returned = row * 7 % 10 < 3;
        writeln!(rows, "{row},{},{}.5,{},{returned}", row / 5, row % 97, if returned { row % 5 + 5 } else { 0 }).unwrap();
    }
    sheaf.write("orders.csv", &rows);
    sheaf.write("job.yaml", &format!("version: 1\nname: orders\ntables: {{t: orders.csv}}\n{sections}\n"));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "1", "--report", "report.html"]).json();
    let page = std::fs::read_to_string(sheaf.folder().join("report.html")).unwrap();
    (serde_json::from_value(result["warnings"].clone()).unwrap(), page)
}

#[test]
fn run_warns_about_target_leakage_but_not_about_the_name_of_a_column() {
    let (warnings, _) = run_customer_job(
        "columns: {key: id, target: returned, ignore: customer_id}\nsplit: {by: random, test: 0.3}\n\
         train: {algorithm: gradient_boosting, objective: binary, trees: 3}",
    );
    // Customers recur in the test rows, but say nothing about the target.
    assert!(warnings.len() == 1 && warnings[0].contains("sheaf data profile"), "{warnings:?}");
    assert!(
        warnings[0].starts_with("possible target leakage: test.auc is 1.0000; most of the split gain comes from `refund`"),
        "{warnings:?}"
    );
}

#[test]
fn regression_without_leakage_has_no_warnings_and_populated_charts() {
    let (warnings, page) = run_customer_job(
        "columns: {key: id, target: amount}\nsplit: {by: group, column: customer_id, test: 0.3}\n\
         train: {algorithm: linear_regression}",
    );
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(page.contains("Actual vs. predicted values") && page.contains("Residuals (actual minus predicted)"));
    let charts = page.split("<svg").skip(1).map(|rest| rest.split_once("</svg>").unwrap().0);
    let is_mark = |tag: &&str| tag.contains("var(--first)") || tag.contains("var(--second)");
    let marks: Vec<usize> = charts.map(|chart| chart.split('<').filter(is_mark).count()).collect();
    // Expect a dot for each test row, then bars for the residuals, the coefficients and the phases.
    assert!(matches!(marks[..], [200..=400, 10..=100, 2, 3..=20]), "{marks:?}");
}
