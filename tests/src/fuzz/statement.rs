//! Fuzz target: scripts in both dialects, through the parser of statements and everything that reads its trees.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::{SqlModel, SqlModels};
use sheaf_sql_syntax::model_calls::ModelCallScope;
use sheaf_sql_syntax::references::qualify_references;
use sheaf_sql_syntax::script::{find_paths, parse_script};
use sheaf_sql_syntax::{spark_connect, time_travel};
use sheaf_table_spec::{JobParam, SqlDialect, TableSpec};

use super::{FuzzTarget, InputParser, copy_seeds};

pub(super) const TARGET: FuzzTarget = FuzzTarget { name: "statement", seeds: || copy_seeds(SEEDS), tokens: TOKENS, open };

const SEEDS: &[&[u8]] = &[
    b"WITH s AS (SELECT * FROM u) MERGE INTO t USING s ON t.id = s.id AND s.x > 0 WHEN MATCHED AND s.x < 1 THEN DELETE \
      WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED THEN INSERT (id, x) VALUES (s.id, 1.5)",
    b"UPDATE db.t AS a SET a.x = CASE WHEN x > 0 THEN 1 END, g = 'a' WHERE id IN (SELECT id FROM u); OPTIMIZE t WHERE g = 'a'",
    b"WITH RECURSIVE r (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) DELETE FROM `t` WHERE id IN (SELECT n FROM r)",
    b"WITH c AS (SELECT 1) INSERT OVERWRITE t PARTITION (day = 2026-05-01, g) (id, x) (SELECT 1, * FROM c) UNION VALUES (1, 2)",
    b"INSERT INTO t BY NAME REPLACE WHERE g = 'a' SELECT DISTINCT x AS y FROM 'a.csv' ORDER BY 1; TRUNCATE TABLE t",
    b"CREATE OR REPLACE TABLE t (id INT NOT NULL COMMENT 'a', v ARRAY<DECIMAL(5, 2)>) USING delta PARTITIONED BY (id) \
      LOCATION '/t' TBLPROPERTIES ('a' = 1, b.c true)",
    b"CREATE DATABASE IF NOT EXISTS db; USE db; CREATE TEMPORARY VIEW v AS SELECT * FROM t; DROP VIEW IF EXISTS v",
    b"ALTER TABLE t UNSET TBLPROPERTIES (a); VACUUM t RETAIN 1.5 HOURS DRY RUN; RESTORE t TO TIMESTAMP AS OF '2026-05-01'",
    b"SHOW TABLES IN db LIKE 'a*'; DESCRIBE EXTENDED t; EXPLAIN DESCRIBE HISTORY t LIMIT 1; EXPLAIN ANALYZE SELECT 1",
    b"SET a.b = c d; RESET a; CACHE LAZY TABLE c AS SELECT 1; REFRESH TABLE t; ANALYZE TABLE t COMPUTE STATISTICS",
    b"# a comment\nCREATE MODEL `db.m` OPTIONS (model_type = 'kmeans', k = -2, cols = ['a', $v]) AS SELECT * FROM t;",
    b"SELECT * FROM t VERSION AS OF $v AS a JOIN t FOR SYSTEM_TIME AS OF TIMESTAMP '2026-05-01 00:00:00' USING (id)",
    b"SELECT predict('m', t.*, x => predict_details('m', id AS x)), :a, ? FROM t",
    b"SELECT centroid_id FROM ML.EXPLAIN_PREDICT(MODEL m, (SELECT * FROM ML.PREDICT(MODEL m, TABLE t)), STRUCT(2 AS top_k_features))",
    b"SET dialect = spark; /*+ SESSION(ansi = false, time_zone = 'Asia/Tokyo') */ DELETE FROM delta.`/t` WHERE `abs`(x) < 0.1",
    b"-- sheaf history: {}\nSELECT 1\n/* sheaf: exact decimals */",
];

const TOKENS: &[&str] = &[
    "(",
    ")",
    ", ",
    ".",
    ";",
    "'",
    "\"",
    "`",
    "\\",
    "\n",
    "\0",
    "é",
    "#",
    "--",
    "/*",
    "/*! 1 */",
    "/*+ SESSION(ansi = true) */",
    "$v",
    "${v}",
    " x -> ",
    " IS DISTINCT FROM ",
    " ASOF JOIN t ",
    " AS ",
    " NOT ",
    " CAST(",
    " WITH c AS (",
    " SELECT ",
    " FROM ",
    " VALUES ",
    " TABLE ",
    " VERSION AS OF ",
    " predict('m', ",
    " ML.PREDICT(MODEL m, ",
];

fn open() -> InputParser {
    let column = |name: &str| (name.to_owned(), "float64".to_owned());
    let model = SqlModel {
        version: "m@1".to_owned(),
        sha256: String::new(),
        artifact: String::new(),
        blobs: Vec::new(),
        inputs: vec![column("x")],
        outputs: vec![column("cluster"), column("distance")],
        target: None,
        classes: vec!["a".to_owned(), "b".to_owned()],
    };
    let models = SqlModels::from([("m".to_owned(), model)]);
    Box::new(move |input| {
        let text = String::from_utf8_lossy(input);
        spark_connect::find_parameters(&text);
        let for_server = spark_connect::analyze_statement(&SqlQuery::new(SqlDialect::Spark, &text));
        let in_spark = read_script(&SqlQuery::from_input(&text, SqlDialect::Spark), &models);
        let in_default = read_script(&SqlQuery::from_input(&text, SqlDialect::Sheaf), &models);
        for_server.map(drop).or(in_spark).or(in_default).map_err(|error| error.to_string())
    })
}

fn read_script(script: &SqlQuery, models: &SqlModels) -> Result<(), JobError> {
    let params = BTreeMap::from([("v".to_owned(), JobParam::Int(1))]);
    let statements = parse_script(script)?;
    find_paths(&statements);
    for statement in statements {
        if let Some(change) = statement.as_change() {
            change.list_join_keys();
        }
        let mut stored = qualify_references(&statement.sql, |name| (name == "u").then(|| "db".to_owned())).encode();
        time_travel::expand(&mut vec![TableSpec::from_path("t", "/t")], vec![&mut stored], &params, "sql")?;
        ModelCallScope { params: &params, functions: &BTreeMap::new() }.expand(&stored, models, "sql")?;
    }
    Ok(())
}
