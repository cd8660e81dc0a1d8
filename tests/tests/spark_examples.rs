//! The examples of Spark's MLlib guide (<https://spark.apache.org/docs/latest/ml-features.html> and
//! `ml-statistics.html`), written as job files and queries.
//!
//! The expected values come from the guide. Where it gives none, or where other rows replace its data files, they come
//! from scikit-learn and SciPy: `python tests/reference/make_spark_examples.py`.
#![expect(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use sheaf_tests::SheafRunner;

fn sheaf() -> SheafRunner {
    SheafRunner::new(crate::program())
}

/// Applies feature steps to a table and returns the rows. `more` holds further sections of the job.
fn features(table: &str, steps: &str, more: &str) -> Vec<Value> {
    let sheaf = sheaf();
    sheaf.write("t.csv", table);
    sheaf.write("job.yaml", &format!("version: 1\nname: guide\ntables: {{t: t.csv}}\nfeatures: {steps}\n{more}"));
    let shown = sheaf.run(&["data", "head", "job.yaml", "--after", "features", "-n", "20", "-o", "json"]).succeeded();
    shown.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Runs a query over CSV tables, and returns each row as an array of values.
fn query(tables: &[(&str, &str)], sql: &str) -> Vec<Value> {
    let sheaf = sheaf();
    let mut arguments = vec!["sql".to_owned(), "--workers".into(), "1".into(), "-o".into(), "json".into(), sql.into()];
    for (name, text) in tables {
        sheaf.write(&format!("{name}.csv"), text);
        arguments.extend(["--table".to_owned(), format!("{name}={name}.csv")]);
    }
    let shown = sheaf.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).succeeded();
    let values =
        |line: &str| serde_json::from_str::<serde_json::Map<String, Value>>(line).unwrap().into_iter().map(|(_, v)| v).collect();
    shown.stdout.lines().map(values).collect()
}

fn column(rows: &[Value], name: &str) -> Vec<f64> {
    rows.iter().map(|row| row[name].as_f64().unwrap_or_else(|| panic!("{name} of {row}"))).collect()
}

fn assert_close(found: &[f64], expected: &[f64]) {
    assert_within(1e-9, found, expected);
}

fn assert_within(tolerance: f64, found: &[f64], expected: &[f64]) {
    let same = found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| (a - b).abs() < tolerance);
    assert!(same, "{found:?} is not {expected:?}");
}

#[test]
fn tokenizer_ngrams_and_stop_words() {
    let sentences = "id,text\n0,Hi I heard about Spark\n1,\"Logistic,regression,models,are,neat\"\n";
    let sql = r"SELECT tokenize(text, '\S+') AS a, tokenize(text, '\w+') AS b, ngrams(string_to_array(text, ' '), 2) AS c FROM t ORDER BY id";
    let expected = json!([
        [
            ["hi", "i", "heard", "about", "spark"],
            ["hi", "i", "heard", "about", "spark"],
            ["Hi I", "I heard", "heard about", "about Spark"]
        ],
        [["logistic,regression,models,are,neat"], ["logistic", "regression", "models", "are", "neat"], []]
    ]);
    assert_eq!(json!(query(&[("t", sentences)], sql)), expected);

    let raw = "id,raw\n0,I saw the red balloon\n1,Mary had a little lamb\n";
    let sql = "SELECT remove_stop_words(string_to_array(raw, ' '), 'english') FROM t ORDER BY id";
    assert_eq!(json!(query(&[("t", raw)], sql)), json!([[["saw", "red", "balloon"]], [["Mary", "little", "lamb"]]]));
}

#[test]
fn count_vectorizer() {
    let rows = features("text\na b c\na b b c a\n", r"[{count_words: {columns: text, pattern: '\w+'}}]", "");
    let counts = |row: &Value| {
        let words = row["text"].as_array().unwrap().iter();
        words.map(|word| (word["word"].as_str().unwrap().to_owned(), word["value"].as_f64().unwrap())).collect::<Vec<_>>()
    };
    let expected = |counts: [f64; 3]| ["a", "b", "c"].map(String::from).into_iter().zip(counts).collect::<Vec<_>>();
    assert_eq!(rows.iter().map(counts).collect::<Vec<_>>(), [expected([1.0, 1.0, 1.0]), expected([2.0, 2.0, 1.0])]);
}

#[test]
fn feature_selectors() {
    // All values of `c` and of `d` are distinct, so both have the same score, and the tie goes to the first column.
    // Spark's example selects that one too: 18, 12, 15.
    let table = "clicked,a,b,c,d\n1,s0,s0,s18,s1.0\n0,s0,s1,s12,s0.0\n0,s1,s0,s15,s0.1\n";
    let classes = "columns: {target: clicked}\ntrain: {algorithm: logistic_regression}\n";
    let selected = |rows: &[Value]| rows[0].as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let rows = features(table, "[{select: {columns: '*', top: 1}}, {one_hot: '*'}]", classes);
    assert_eq!(selected(&rows), ["c", "clicked"]);

    let table = "label,f1,f2,f3,f4,f5,f6\n3,1.7,4.4,7.6,5.8,9.6,2.3\n2,8.8,7.3,5.7,7.3,2.2,4.1\n3,1.2,9.5,2.5,3.1,8.7,2.5\n\
                 2,3.7,9.2,6.1,4.1,7.5,3.8\n4,8.9,5.2,7.8,8.3,5.2,3.0\n4,7.9,8.5,9.2,4.0,9.4,2.1\n";
    let rows = features(
        table,
        "[{select: {columns: '*', top: 1}}]",
        &classes.replace("clicked", "label").replace("regression}", "regression, task: multiclass}"),
    );
    assert_eq!(selected(&rows), ["f6", "label"]);

    let table = "f1,f2,f3,f4,f5,f6\n6,7,0,7,6,0\n0,9,6,0,5,9\n0,9,3,0,5,5\n0,9,8,5,6,4\n8,9,6,5,4,4\n8,9,6,0,0,0\n";
    // Spark divides the variance by n - 1, and this step by n as scikit-learn does, so Spark's threshold of 8.0 becomes
    // 8.0 * 5 / 6.
    let rows = features(table, "[{select: {columns: '*', by: variance, above: 6.6667}}]", "");
    assert_eq!(selected(&rows), ["f1", "f3", "f4", "f6"]);
}

#[test]
fn max_abs_scaler_and_quantile_discretizer() {
    let rows = features("a,b,c\n1,0.1,-8\n2,1,-4\n4,10,8\n", "[{max_abs: '*'}]", "");
    assert_close(&column(&rows, "a"), &[0.25, 0.5, 1.0]);
    assert_close(&column(&rows, "b"), &[0.01, 0.1, 1.0]);
    assert_close(&column(&rows, "c"), &[-1.0, -0.5, 1.0]);
    let rows = features("hour\n18\n19\n8\n5\n2.2\n", "[{quantile_bins: {columns: hour, bins: 3}}]", "");
    // The bins are those of scikit-learn's `KBinsDiscretizer`. Spark uses data values as edges, which puts 5 in the
    // next bin.
    assert_close(&column(&rows, "hour"), &[2.0, 2.0, 1.0, 0.0, 0.0]);
}

#[test]
fn string_indexer_and_index_to_string() {
    for step in ["[{ordinal: {columns: category, order: frequency}}]", "[{ordinal: {columns: category, order: [a, c, b]}}]"] {
        assert_close(&column(&features("category\na\nb\nc\na\na\nc\n", step, ""), "category"), &[0.0, 2.0, 1.0, 0.0, 0.0, 1.0]);
    }
    let back = "SELECT (make_array('a', 'c', 'b'))[i + 1] FROM t";
    let labels = query(&[("t", "i\n0\n2\n1\n0\n0\n1\n")], back);
    assert_eq!(json!(labels), json!([["a"], ["b"], ["c"], ["a"], ["a"], ["c"]]));
}

#[test]
fn pca_matches_spark() {
    let rows = features("a,b,c,d,e\n0,1,0,7,0\n2,0,3,4,5\n4,0,0,6,7\n", "[{pca: {columns: '*', components: 2}}]", "");
    // Spark does not center the data, and the sign of a component is arbitrary, so compare differences between rows up
    // to the sign.
    let spark = [
        [1.6485728230883807, -4.645104331781534, -6.428880535676489],
        [-4.013282700516296, -1.1167972663619026, -5.337951427775355],
    ];
    for (name, theirs) in ["pca_1", "pca_2"].into_iter().zip(spark) {
        let ours = column(&rows, name);
        let sign = ((theirs[0] - theirs[1]) * (ours[0] - ours[1])).signum();
        assert_close(&[sign * (ours[0] - ours[1]), sign * (ours[0] - ours[2])], &[theirs[0] - theirs[1], theirs[0] - theirs[2]]);
    }
}

#[test]
fn chi_squared_test() {
    let table = "label,f1,f2\n0,0.5,10\n0,1.5,20\n1,1.5,30\n0,3.5,30\n0,3.5,40\n1,3.5,40\n";
    let sql = "SELECT chi_squared(label, f1), chi_squared(label, f2), chi_squared_p(label, f1), chi_squared_p(label, f2) FROM t";
    let found: Vec<f64> = query(&[("t", table)], sql)[0].as_array().unwrap().iter().filter_map(Value::as_f64).collect();
    assert_close(&found, &[0.75, 1.5, 0.6872892787909721, 0.6822703303362126]);
}

#[test]
fn euclidean_and_jaccard_similarity_joins() {
    // Compute exactly the pairs that Spark's locality-sensitive hashing approximates.
    let (a, b) = ("id,v\n0,1 1\n1,1 -1\n2,-1 -1\n3,-1 1\n", "id,v\n4,1 0\n5,-1 0\n6,0 1\n7,0 -1\n");
    let near = "SELECT t.id, u.id AS other FROM t CROSS JOIN u WHERE array_distance(
        CAST(string_to_array(t.v, ' ') AS DOUBLE[]), CAST(string_to_array(u.v, ' ') AS DOUBLE[])) < 1.5 ORDER BY t.id, u.id";
    let expected = json!([[0, 4], [0, 6], [1, 4], [1, 7], [2, 5], [2, 7], [3, 5], [3, 6]]);
    assert_eq!(json!(query(&[("t", a), ("u", b)], near)), expected);

    let (a, b) = ("id,v\n0,0 1 2\n1,2 3 4\n2,0 2 4\n", "id,v\n3,1 3 5\n4,2 3 5\n5,1 2 4\n");
    let alike = "SELECT a.id, b.id AS other FROM (SELECT id, string_to_array(v, ' ') AS v FROM t) a
        CROSS JOIN (SELECT id, string_to_array(v, ' ') AS v FROM u) b
        WHERE 1 - CAST(array_length(array_intersect(a.v, b.v)) AS DOUBLE) / array_length(array_union(a.v, b.v)) < 0.6 ORDER BY a.id, b.id";
    assert_eq!(json!(query(&[("t", a), ("u", b)], alike)), json!([[0, 5], [1, 4], [1, 5], [2, 5]]));
}

#[test]
fn text_classification_pipeline() {
    let sheaf = sheaf();
    sheaf.write("t.csv", "id,text,label\n0,a b c d e spark,1\n1,b d,0\n2,spark f g h,1\n3,hadoop mapreduce,0\n");
    sheaf.write("new.csv", "id,text\n4,spark i j k\n5,l m n\n6,spark hadoop spark\n7,apache hadoop\n");
    sheaf.write(
        "job.yaml",
        r"version: 1
name: pipeline
tables: {t: t.csv}
columns: {key: id, target: label}
features: [{count_words: {columns: text, pattern: '\S+'}}]
train: {algorithm: logistic_regression, l2: 0.001, standardization: false, tolerance: 1e-12}
predict: {tables: {t: new.csv}, to: scored/}
",
    );
    sheaf.run_job("job.yaml", "store", &["--workers", "1"]);
    let scored = "SELECT probability FROM s ORDER BY id";
    let shown = sheaf.run(&["sql", "--workers", "1", "--table", "s=scored/", "-o", "json", scored]).succeeded();
    let found: Vec<Value> = shown.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    // Spark stops after ten iterations, before the optimum. The expected values are the optimum from scikit-learn's
    // `CountVectorizer` and `LogisticRegression(C=250)`.
    let expected = [0.5410073801862678, 0.03202398793018841, 0.9370920541560132, 0.011599423472506665];
    let near = column(&found, "probability").iter().zip(expected).all(|(a, b): (&f64, f64)| (a - b).abs() < 1e-5);
    assert!(near, "{found:?}");
}

/// Runs a job with these sections over `t.csv`, scores `new.csv`, and returns the result. The search examples are from
/// `ml-tuning.html`.
fn train_and_score(sheaf: &SheafRunner, sections: &str) -> Value {
    let head = "version: 1\nname: guide\ntables: {t: t.csv}\ncolumns: {target: label, key: id}\npredict: {tables: {t: new.csv}, \
         to: out/}";
    sheaf.write("job.yaml", &format!("{head}\n{sections}"));
    sheaf.run_job("job.yaml", "store", &[]).json()
}

fn read_predictions(sheaf: &SheafRunner) -> Vec<f64> {
    let shown = sheaf
        .run(&["sql", "SELECT prediction FROM t ORDER BY id", "--table", "t=out", "--workers", "1", "-o", "json"])
        .succeeded();
    column(&shown.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<_>>(), "prediction")
}

/// Uses the guide's grid, over texts in which one word determines the class, as in the guide's data.
#[test]
fn cross_validator() {
    let sheaf = sheaf();
    let row = |id: usize| format!("{id},{} w{} v{},{}\n", ["hadoop", "spark", "pig", "spark"][id % 4], id % 3, id % 5, id % 2);
    sheaf.write("t.csv", &format!("id,text,label\n{}", (0..12).map(row).collect::<String>()));
    sheaf.write("new.csv", "id,text\n0,spark i j k\n1,mapreduce spark\n2,apache hadoop\n");
    let sections =
        "split: {by: stratified}\nfeatures: [{hash_words: text}]\ntrain: {algorithm: logistic_regression, max_iterations: 10}
tune: {folds: 2, metric: auc, space: {features.hash_words.numFeatures: [10, 100, 1000], train.l2: [0.1, 0.01]}}";
    assert_eq!(train_and_score(&sheaf, sections)["tune"]["trials"].as_array().unwrap().len(), 6);
    assert_eq!(read_predictions(&sheaf), [1.0, 1.0, 0.0]);
}

/// Runs a grid of twelve settings on validation rows, and a random search over penalties. The data is exactly linear,
/// so the smallest penalty must win.
#[test]
#[ignore = "full tier"]
fn train_validation_split_and_random_hyperparameters() {
    let sheaf = sheaf();
    sheaf.write(
        "t.csv",
        &format!("id,x,label\n{}", (0..200).map(|id| format!("{id},{},{}\n", id % 17, 5 + 2 * (id % 17))).collect::<String>()),
    );
    sheaf.write("new.csv", "id,x\n0,8\n");
    let grid = "split: {test: 0.1, validation: 0.18}\ntrain: {algorithm: linear_regression, max_iterations: 10}
tune: {space: {train.l2: [0.1, 0.01], train.fitIntercept: [false, true], train.l1: [0, 0.05, 0.1]}}";
    let trials = train_and_score(&sheaf, grid)["tune"]["trials"].take();
    let best = json!({"train.l2": 0.01, "train.fit_intercept": true, "train.l1": 0});
    assert_eq!((trials.as_array().unwrap().len(), &trials[0]["settings"]), (12, &best));
    let random_search =
        "train: {algorithm: linear_regression}\ntune: {search: random, trials: 5, folds: 3, space: {train.l2: {log: [0.01, 1]}}}";
    let trials = train_and_score(&sheaf, random_search)["tune"]["trials"].take();
    let penalties: Vec<f64> =
        trials.as_array().unwrap().iter().map(|trial| trial["settings"]["train.l2"].as_f64().unwrap()).collect();
    assert!(penalties.len() == 5 && penalties.is_sorted(), "{penalties:?}");
    assert_within(1e-6, &read_predictions(&sheaf), &[20.996894149729766]);
}

/// Spark's scalers do not center by default. The expected values come from scikit-learn 1.9:
/// `RobustScaler(with_centering=False)` and `StandardScaler(with_mean=False)`.
#[test]
fn robust_scaler_and_standard_scaler() {
    let steps = "[{robust: {columns: a, center: false}}, {standardize: {columns: b, center: false}}]";
    let rows = features("a,b\n1,1\n2,2\n4,4\n8,8\n35,35\n", steps, "");
    assert_close(
        &column(&rows, "a"),
        &[0.16666666666666666, 0.3333333333333333, 0.6666666666666666, 1.3333333333333333, 5.833333333333333],
    );
    assert_close(
        &column(&rows, "b"),
        &[0.07856742013183861, 0.15713484026367722, 0.31426968052735443, 0.6285393610547089, 2.7498597046143516],
    );
}

/// Test rows get the mean training target of their category, or the overall mean if the category is new.
#[test]
fn target_encoder() {
    let table = "kind,label,part\na,0,test\nb,0,test\nc,0,test\na,1,train\na,2,train\na,6,train\nb,7,train\nb,9,train\n";
    let more = "columns: {target: label}\nsplit: {column: part}\ntrain: {algorithm: linear_regression}\n";
    let rows = features(table, "[{target_encode: {columns: kind, smoothing: 0}}]", more);
    assert_close(&column(&rows[..3], "kind"), &[3.0, 8.0, 5.0]);
}

/// Uses Spark's IDF, ln((n + 1) / (d + 1)), but without the collisions of the example's twenty hash buckets.
#[test]
fn tf_idf() {
    let table =
        "id,text\n0,Hi I heard about Spark\n1,I wish Java could use case classes\n2,Logistic regression models are neat\n";
    let rows = features(table, r"[{tf_idf: {columns: text, pattern: '\S+', idf: spark, norm: none}}]", "");
    let (once, twice) = (std::f64::consts::LN_2, 0.28768207245178085);
    // The terms are: about, heard, hi, i, spark.
    assert_within(1e-6, &column(rows[0]["text"].as_array().unwrap(), "value"), &[once, once, once, twice, once]);
}

/// Generates sixty rows that replace Spark's data files. They have an ID, two numbers, and the columns that `more`
/// computes from those.
fn sixty_rows(names: &str, more: impl Fn(u32, u32, u32) -> String) -> String {
    let row = |id: u32| {
        let x = id * 7 % 23;
        let y = id * 5 % 13 + x / 4;
        format!("{id},{x},{y},{}\n", more(id, x, y))
    };
    format!("id,x,y,{names}\n{}", (0..60).map(row).collect::<String>())
}

fn class(id: u32, x: u32, y: u32) -> u32 {
    (x + 2 * y + id % 11) / 14 % 3
}

const NEW_ROWS: &str = "id,x,y\n0,2,3\n1,10,8\n2,20,16\n3,12,1\n";

/// Runs a query over the outputs of earlier jobs, and returns its rows.
fn query_outputs(sheaf: &SheafRunner, tables: &[&str], sql: &str) -> Vec<Value> {
    let mut arguments = vec!["sql", "--workers", "1", "-o", "json", sql];
    arguments.extend(tables.iter().flat_map(|table| ["--table", *table]));
    sheaf.run(&arguments).succeeded().stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Uses `regParam` 0.3 and `elasticNetParam` 0.8. The expected values come from scikit-learn 1.9:
/// `LogisticRegression(C=1/18, l1_ratio=0.8, solver="saga", tol=1e-13)`.
#[test]
fn multiclass_logistic_regression_with_elastic_net() {
    let sheaf = sheaf();
    sheaf.write("t.csv", &sixty_rows("label", |id, x, y| class(id, x, y).to_string()));
    sheaf.write("new.csv", NEW_ROWS);
    let sections = "train: {algorithm: logistic_regression, task: multiclass, l1: 0.24, l2: 0.06, standardization: false}
evaluate: {metrics: [log_loss]}";
    assert_within(
        1e-5,
        &[train_and_score(&sheaf, sections)["metrics"]["train"]["log_loss"].as_f64().unwrap()],
        &[0.8313912001101295],
    );
    assert_eq!(read_predictions(&sheaf), [1.0, 1.0, 2.0, 2.0]);
}

/// Trains one job per class and picks the most likely class in SQL. The expected values come from scikit-learn 1.9:
/// `OneVsRestClassifier(LogisticRegression(C=inf, tol=1e-12))`.
#[test]
#[ignore = "full tier"]
fn one_vs_rest() {
    let sheaf = sheaf();
    sheaf.write("new.csv", NEW_ROWS);
    for one in 0..3 {
        sheaf.write("t.csv", &sixty_rows("label", |id, x, y| (class(id, x, y) == one).to_string()));
        train_and_score(&sheaf, "train: {algorithm: logistic_regression}");
        std::fs::rename(sheaf.folder().join("out"), sheaf.folder().join(format!("of{one}"))).unwrap();
    }
    let sql = "SELECT CASE greatest(p, q, r) WHEN p THEN 0 WHEN q THEN 1 ELSE 2 END AS label, greatest(p, q, r) AS best
        FROM (SELECT a.id, a.probability AS p, b.probability AS q, c.probability AS r FROM a JOIN b ON a.id = b.id JOIN c ON a.id = c.id)
        ORDER BY id";
    let rows = query_outputs(&sheaf, &["a=of0", "b=of1", "c=of2"], sql);
    assert_eq!(column(&rows, "label"), [1.0, 1.0, 0.0, 1.0]);
    assert_within(
        1e-6,
        &column(&rows, "best"),
        &[0.8960546221882199, 0.3877140599128623, 0.6918469076133018, 0.6343343171166582],
    );
}

/// Fits the Gaussian family with one feature, and computes the summary statistics in SQL. The expected values come from
/// SciPy 1.17: `linregress(x, y)`, and `norm.logpdf` for the AIC.
#[test]
fn generalized_linear_regression() {
    let (sheaf, table) = (sheaf(), sixty_rows("label", |_, _, y| y.to_string()));
    sheaf.write("t.csv", &table);
    sheaf.write("new.csv", &table);
    train_and_score(&sheaf, "features: [{keep: [x]}]\ntrain: {algorithm: linear_regression}");
    let sql = "SELECT slope, sqrt(deviance / (n - 2) / sxx) AS se, slope / sqrt(deviance / (n - 2) / sxx) AS ratio, p, deviance,
            n * (ln(2 * pi() * deviance / n) + 1) + 6 AS aic
        FROM (SELECT count(*) AS n, regr_slope(prediction, x) AS slope, regr_sxx(y, x) AS sxx, corr_p(x, y) AS p,
            sum((y - prediction) * (y - prediction)) AS deviance FROM t JOIN s ON t.id = s.id)";
    let rows = query_outputs(&sheaf, &["t=t.csv", "s=out"], sql);
    let found = ["slope", "se", "ratio", "p", "deviance", "aic"].map(|name| column(&rows, name)[0]);
    assert_within(
        1e-6,
        &found,
        &[0.1133186166298749, 0.07148146984221558, 1.58528660476636, 0.11833893650474256, 805.4978660779988, 332.09958345668633],
    );
}

/// For x, y, u and v, scikit-learn 1.9's `f_classif` gives the p-values 1e-16, 0.129, 0.091 and 1, and
/// `mutual_info_classif` gives 0.549, 0.115, 0.032 and 0.
#[test]
fn feature_selection_by_mutual_information_share_and_p_value() {
    let table = sixty_rows("u,v,label", |id, x, _| format!("{},{},{}", id % 9, id % 2, x + id % 9 > 14));
    let more = "columns: {key: id, target: label}\ntrain: {algorithm: logistic_regression}\n";
    let by_p = [("fpr: 0.1", "ux"), ("fdr: 0.2", "uxy"), ("fwe: 0.2", "x")];
    for (how, expected) in [("by: mutual_information, top: 2", "xy"), ("share: 0.75", "uxy")].into_iter().chain(by_p) {
        let rows = features(&table, &format!("[{{select: {{columns: '*', {how}}}}}]"), more);
        let found: String = ["u", "v", "x", "y"].into_iter().filter(|name| rows[0].get(*name).is_some()).collect();
        assert_eq!(found, expected, "{how}");
    }
}

/// The expected values come from SciPy 1.17 and scikit-learn 1.9; see `tests/reference/make_spark_examples.py`.
#[test]
fn statistical_tests_in_sql_match_scipy() {
    let cases = [
        ("corr_p(x, y)", 0.11833893650474277),
        ("spearman(x, y)", 0.15579614382535137),
        ("spearman_p(x, y)", 0.23456546433746886),
        ("kendall(x, y)", 0.045665165317140294),
        ("kendall_p(x, y)", 0.6214553262715119),
        ("anova(c, x)", 2.069163843747213),
        ("anova_p(c, x)", 0.1356741345352825),
        ("ks(g, y)", 0.1875),
        ("ks_p(g, y)", 0.6700416225892298),
        ("mutual_information(g, c)", 0.007150716991654454),
        ("mutual_information_p(g, c)", 0.6511319172094618),
        ("chi_squared_fit(y + 9, c + 9)", 47.61692789968653),
        ("chi_squared_fit_p(y + 9, c + 9)", 0.855790990910565),
        ("ks_normal((x - 10) / 8.0)", 0.10564977366685535),
        ("ks_normal_p((x - 10) / 8.0)", 0.5145807357797103),
        ("ks_uniform(y / 16.0)", 0.16666666666666669),
        ("ks_uniform_p(y / 16.0)", 0.07134474750110725),
    ];
    let table = sixty_rows("g,c", |id, x, y| format!("{},{}", x + id % 9 > 14, y % 3));
    let calls: Vec<String> = cases.iter().enumerate().map(|(at, (call, _))| format!("{call} AS v{at:02}")).collect();
    let rows = query(&[("t", table.as_str())], &format!("SELECT {} FROM t", calls.join(", ")));
    let found: Vec<f64> = rows[0].as_array().unwrap().iter().filter_map(Value::as_f64).collect();
    assert_close(&found, &cases.map(|(_, value)| value));
}

/// Covers both parts of the example: the binomial family, and the multinomial family over the same two classes.
#[test]
fn logistic_regression_with_elastic_net() {
    let sheaf = sheaf();
    sheaf.write("t.csv", &sixty_rows("label", |id, x, _| u8::from(x + id % 9 > 14).to_string()));
    sheaf.write("new.csv", NEW_ROWS);
    let losses = ["binary", "multiclass"].map(|task| {
        let train =
            format!("train: {{algorithm: logistic_regression, task: {task}, l1: 0.24, l2: 0.06, standardization: false}}");
        let result = train_and_score(&sheaf, &format!("{train}\nevaluate: {{metrics: [log_loss]}}"));
        result["metrics"]["train"]["log_loss"].as_f64().unwrap()
    });
    assert_within(1e-5, &losses, &[0.20772573443296938, 0.20556881609881306]);
}

/// Checks the best setting of the guide's grid on the last fifth of the rows, and its predictions after refitting on
/// all rows.
#[test]
fn train_validation_split() {
    let sheaf = sheaf();
    let part = |id: u32| if id < 48 { "train" } else { "validation" };
    sheaf.write("t.csv", &sixty_rows("label,part", |id, x, y| format!("{},{}", x + 2 * y + id % 11, part(id))));
    sheaf.write("new.csv", NEW_ROWS);
    let grid = "split: {column: part}\ntrain: {algorithm: linear_regression, standardization: false}
tune: {metric: rmse, space: {train.l2: [0.1, 0.01], train.fitIntercept: [false, true], train.l1: [0, 0.05, 0.1]}}";
    assert_within(
        1e-5,
        &[train_and_score(&sheaf, grid)["metrics"]["validation"]["rmse"].as_f64().unwrap()],
        &[3.056525938959955],
    );
    assert_within(
        1e-5,
        &read_predictions(&sheaf),
        &[12.736480843247382, 30.749567201705712, 56.775281789324225, 18.70872891917674],
    );
}

/// Of the columns with 23, 10 and 11 distinct values, only the second becomes categorical. Categories are shown as
/// strings.
#[test]
fn vector_indexer() {
    let table = sixty_rows("ten,eleven", |id, _, _| format!("{},{}", f64::from(id % 10) / 2.0, id % 11));
    let rows = features(&table, "[{VectorIndexer: {inputCols: [x, ten, eleven], maxCategories: 10}}]", "");
    assert_eq!(
        (rows[3]["x"].as_f64(), rows[3]["ten"].as_str(), rows[3]["eleven"].as_f64()),
        (Some(21.0), Some("1.5"), Some(3.0))
    );
}

/// Spark's values are random, so check its documented properties: a vector has three components and is the mean over
/// the words, with unknown words counting as zeros.
#[test]
fn word2vec() {
    let table = "text,label,part\nHi I heard about Spark,1,train\nI wish Java could use case classes,1,train\n\
                 Logistic regression models are neat,1,train\nHi,0,test\nI,0,test\nheard,0,test\nabout,0,test\nSpark,0,test\n\
                 Hi stranger,0,test\n?,0,test\n,0,test\n";
    let more = "columns: {target: label}\nsplit: {column: part}\ntrain: {algorithm: linear_regression}\n";
    let rows = features(table, "[{Word2Vec: {inputCol: text, vectorSize: 3, minCount: 0}}]", more);
    assert!(rows[0].get("text_4").is_none());
    for name in ["text_1", "text_2", "text_3"] {
        let found = column(&rows, name);
        assert!(found[..8].iter().all(|x| *x != 0.0), "{found:?}");
        assert_close(&found[..1], &[found[3..8].iter().sum::<f64>() / 5.0]);
        assert_close(&found[8..], &[found[3] / 2.0, 0.0, 0.0]);
    }
}
