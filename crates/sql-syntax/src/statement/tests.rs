//! Tests of statements, and of the facts that are taken from their trees. Most cases run in both dialects.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use sheaf_errors::{ErrorCode, ErrorKind};
use sheaf_sql_spec::error::SqlError;
use sheaf_sql_spec::sql_models::{SqlModel, SqlModels};
use sheaf_table_spec::{JobParam, TableSpec};

use super::catalog::{GrantStatement, ObjectKind, ShowStatement, TableMaintenance};
use super::*;
use crate::model_calls::ModelCallScope;
use crate::references::{list_references, qualify_references};
use crate::script::{find_paths, parse_script};
use crate::{MAX_SQL_BYTES, time_travel};

const DIALECTS: [SqlDialect; 2] = [SqlDialect::Sheaf, SqlDialect::Spark];

fn parse(dialect: SqlDialect, sql: &str) -> SqlStatement {
    SqlStatement::parse(&SqlQuery::new(dialect, sql)).unwrap_or_else(|error| panic!("{dialect:?}: {sql}: {}", error.message))
}

fn parse_catalog(dialect: SqlDialect, sql: &str) -> CatalogStatement {
    let StatementKind::Catalog(statement) = parse(dialect, sql).kind else { panic!("{dialect:?}: {sql}") };
    *statement
}

fn find_error(dialect: SqlDialect, sql: &str) -> SqlError {
    SqlStatement::parse(&SqlQuery::new(dialect, sql)).err().unwrap_or_else(|| panic!("{dialect:?} accepts {sql:.200}"))
}

/// Returns the names of the references, of which a target has a `!`.
fn list_tables(dialect: SqlDialect, sql: &str) -> String {
    let references = list_references(&parse(dialect, sql).tree, dialect);
    let names: Vec<String> = references.into_iter().map(|table| table.name + if table.is_target { "!" } else { "" }).collect();
    names.join(" ")
}

#[test]
fn a_cte_hides_a_table_only_where_it_is_in_scope() {
    for dialect in DIALECTS {
        for (sql, expected) in [
            ("WITH t AS (SELECT * FROM t) SELECT * FROM t, u", "t u"),
            ("WITH a AS (SELECT * FROM b), b AS (SELECT * FROM a) SELECT * FROM b", "b"),
            ("WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r) SELECT * FROM r", ""),
            ("SELECT * FROM (WITH t AS (SELECT 1) SELECT * FROM t) AS x JOIN t ON true", "t"),
            ("WITH t AS (SELECT 1) SELECT (SELECT max(a) FROM t) FROM db.t WHERE a IN (SELECT a FROM `u v`)", "db.t u v"),
            ("WITH t AS (SELECT * FROM u) INSERT INTO t SELECT * FROM t", "u t!"),
            ("WITH s AS (SELECT * FROM u) DELETE FROM t WHERE a IN (SELECT a FROM s)", "u t!"),
            ("WITH s AS (SELECT * FROM u) MERGE INTO t USING s ON t.a = s.a WHEN MATCHED THEN DELETE", "u t!"),
            ("WITH s AS (SELECT * FROM u) INSERT INTO t SELECT * FROM s, v", "u t! v"),
            ("UPDATE t SET a = (SELECT max(a) FROM u) WHERE EXISTS (SELECT 1 FROM v)", "t! u v"),
        ] {
            assert_eq!(list_tables(dialect, sql), expected, "{dialect:?}: {sql}");
        }
    }
    let sql = "WITH T AS (SELECT 1) SELECT * FROM t";
    assert_eq!(DIALECTS.map(|dialect| list_tables(dialect, sql)), ["t", ""]);
}

#[test]
fn only_a_name_at_the_position_of_a_table_is_a_reference() {
    for dialect in DIALECTS {
        for (sql, expected) in [
            ("SELECT extract(year FROM day), substring(a FROM 2), a IS DISTINCT FROM b FROM t", "t"),
            ("SELECT 'FROM a', `from` /* FROM b */ FROM t -- JOIN c", "t"),
            ("SELECT * FROM range(3), (t JOIN u ON a = b), v ORDER BY a, b", "t u v"),
            ("SELECT * FROM ML.PREDICT(MODEL m, TABLE db.t)", "db.t"),
            ("SELECT predict('m', (SELECT max(a) FROM u) AS a) FROM t VERSION AS OF 3 AS x", "u t"),
            ("CREATE TABLE copy AS SELECT * FROM t", "t"),
            ("DESCRIBE HISTORY db.t", "db.t!"),
        ] {
            assert_eq!(list_tables(dialect, sql), expected, "{dialect:?}: {sql}");
        }
    }
}

#[test]
fn a_rewrite_keeps_the_text_around_a_name() {
    let sql = SqlQuery::plain("WITH u AS (SELECT 'é' FROM t /* t */)\n  SELECT t.a FROM u, \"t\"");
    let qualified = qualify_references(&sql, |_| Some("db".to_owned()));
    assert_eq!(qualified.text(), "WITH u AS (SELECT 'é' FROM \"db\".\"t\" /* t */)\n  SELECT t.a FROM u, \"db\".\"t\"");
}

#[test]
fn keywords_can_be_names() {
    for dialect in DIALECTS {
        let table = ShowStatement::Table("history".to_owned(), false);
        assert!(matches!(parse_catalog(dialect, "DESCRIBE history"), CatalogStatement::Show(listing) if listing == table));
        assert!(matches!(
            parse_catalog(dialect, "/* a */ restore TABLE `to` -- b\n TO VERSION AS OF 3;"),
            CatalogStatement::Maintain(name, TableMaintenance::RestoreVersion(3)) if name == "to"
        ));

        let sql = "MERGE INTO t USING s ON t.matched = s.`when` \
                   WHEN MATCHED AND CASE WHEN s.a THEN t.a END THEN UPDATE SET t.set = s.using, b = 1";
        let statement = parse(dialect, sql);
        let change = statement.as_change().unwrap();
        assert_eq!(change.matched[0].condition.as_ref().unwrap().text(), "CASE WHEN s.a THEN t.a END");
        let table_change::ChangeAction::Assign(values) = &change.matched[0].action else { panic!("{sql}") };
        let values: Vec<String> = values.iter().map(|(path, value)| format!("{}: {}", path.join("."), value.text())).collect();
        assert_eq!(values, ["set: s.using", "b: 1"]);
    }
}

#[test]
fn the_ctes_before_an_insert_become_part_of_its_query() {
    for dialect in DIALECTS {
        for (rows, expected) in [
            ("SELECT * FROM c", "WITH c AS (SELECT 1) SELECT * FROM c"),
            (
                "WITH d AS (SELECT 2) SELECT * FROM c, d",
                "WITH c AS (SELECT 1) SELECT * FROM (WITH d AS (SELECT 2) SELECT * FROM c, d) AS inserted_rows",
            ),
        ] {
            let CatalogStatement::Insert(insert) = parse_catalog(dialect, &format!("WITH c AS (SELECT 1) INSERT INTO t {rows}"))
            else {
                panic!("{rows}")
            };
            assert_eq!(insert.query.unwrap().text(), expected);
        }
    }
}

#[test]
fn join_keys_are_found_in_parentheses_but_not_in_alternatives_or_subqueries() {
    for dialect in DIALECTS {
        let list_keys = |condition: &str| {
            let statement = parse(dialect, &format!("MERGE INTO t USING s ON {condition} WHEN MATCHED THEN DELETE"));
            statement.as_change().unwrap().list_join_keys().concat().join(" ")
        };
        assert_eq!(list_keys("((t.a = `s`.b) AND (s.c = t.d AND t.e > 1))"), "a b d c");
        assert_eq!(list_keys("t.x BETWEEN 1 AND 2 AND t.a = s.a"), "a a");
        for condition in [
            "t.a = s.a OR t.b = s.b",
            "NOT (t.a = s.a)",
            "t.a = s.a + 1",
            "t.a = t.b",
            "(t.a = s.a) = (t.b = s.b)",
            "CASE WHEN true AND t.a = s.a AND true THEN false ELSE true END",
            "EXISTS (SELECT 1 FROM u WHERE true AND t.a = s.a AND true)",
        ] {
            assert_eq!(list_keys(condition), "", "{dialect:?}: {condition}");
        }
    }
}

/// Delta Lake rejects these with `DELTA_NON_DETERMINISTIC_FUNCTION_NOT_SUPPORTED`.
#[test]
fn a_condition_is_deterministic_however_a_function_is_spelled() {
    for dialect in DIALECTS {
        for sql in [
            "DELETE FROM t WHERE `rand`() < 0.1",
            "DELETE FROM t WHERE RAND /* seed */ (1) < 0.1",
            "UPDATE t SET a = 1 WHERE a IN (SELECT a FROM u WHERE `RandN`() < 0)",
            "WITH u AS (SELECT rand() AS a), v AS (SELECT * FROM u) DELETE FROM t WHERE a IN (SELECT a FROM v)",
            "MERGE INTO t USING s ON t.a = s.a WHEN NOT MATCHED AND `uuid`() < 'a' THEN INSERT *",
        ] {
            assert!(find_error(dialect, sql).message.ends_with("is nondeterministic"), "{dialect:?}: {sql}");
        }
        parse(dialect, "UPDATE t SET a = rand() WHERE rand < 1 AND b = 'rand()'");
    }
}

#[test]
fn time_travel_reads_a_copy_of_the_table() {
    let params = BTreeMap::from([("v".to_owned(), JobParam::Int(2))]);
    for (dialect, quote) in DIALECTS.into_iter().zip(["\"", "`"]) {
        let sql = "SELECT version AS of FROM t VERSION AS OF\n$v JOIN t FOR SYSTEM_TIME AS OF '2026-05-01' old USING (a)";
        let mut stored = SqlQuery::new(dialect, sql).encode();
        let mut tables = vec![TableSpec::from_path("t", "/t")];
        time_travel::expand(&mut tables, vec![&mut stored], &params, "sql").unwrap();

        let copies: Vec<_> = tables.iter().map(|table| (table.version, table.as_of.as_deref())).collect();
        assert_eq!(copies, [(Some(2), None), (None, Some("2026-05-01"))]);
        let expected = "SELECT version AS of FROM `t@2` AS t \n JOIN `t@2026-05-01` old USING (a)".replace('`', quote);
        assert_eq!(SqlQuery::decode(&stored), SqlQuery::new(dialect, expected));
    }
}

#[test]
fn the_arguments_of_a_model_call_are_ordered_by_name() {
    let column = |name: &str| (name.to_owned(), "float64".to_owned());
    let model = SqlModel {
        version: "m@1".to_owned(),
        sha256: "00".to_owned(),
        artifact: String::new(),
        blobs: Vec::new(),
        inputs: vec![column("a"), column("b")],
        outputs: vec![column("prediction")],
        target: None,
        classes: Vec::new(),
    };
    let models = SqlModels::from([("m".to_owned(), model)]);
    let scope = ModelCallScope { params: &BTreeMap::new(), functions: &BTreeMap::new() };
    for dialect in DIALECTS {
        let sql = "SELECT 'predict(''m'')', PREDICT /* c */ ('m', predict('m', t.b, a => f(1, 2)) AS b, a) + 1 FROM t";
        let expanded = scope.expand(&SqlQuery::new(dialect, sql).encode(), &models, "sql").unwrap();
        let expected = "SELECT 'predict(''m'')', predict_00(a, predict_00(f(1, 2), t.b)) + 1 FROM t";
        assert_eq!(SqlQuery::decode(&expanded), SqlQuery::new(dialect, expected));
    }
}

#[test]
fn a_script_with_an_unclosed_comment_is_rejected() {
    for dialect in DIALECTS {
        for script in
            ["SELECT 1; DELETE FROM e /* oops WHERE a = 1; SELECT 2", "SELECT 1; /* open", "SELECT 1; SELECT 2 /* /* */"]
        {
            let error = parse_script(&SqlQuery::new(dialect, script)).unwrap_err();
            assert!(error.to_string().contains("comment"), "{dialect:?}: {script}: {error}");
        }
    }
}

#[test]
fn comments_hide_no_clause_and_add_none() {
    let find_tables = |dialect, sql: &str| -> Vec<String> {
        let statements = parse_script(&SqlQuery::new(dialect, sql)).unwrap();
        statements.iter().flat_map(|statement| list_references(&statement.tree, dialect)).map(|table| table.name).collect()
    };
    for dialect in DIALECTS {
        assert_eq!(find_tables(dialect, "SELECT 1 -- é\rFROM a; SELECT 'x -- y\r' -- c\r\nFROM b"), ["a", "b"], "{dialect:?}");
        assert_eq!(find_tables(dialect, "SELECT 'a'||/* é */'b' FROM a /*! , b\n */, c"), ["a", "c"], "{dialect:?}");
    }

    let hidden_filter = "DELETE FROM t -- C:\\data\\\nWHERE id IN (SELECT id FROM u)";
    assert!(find_tables(SqlDialect::Sheaf, hidden_filter).contains(&"u".to_owned()));
    for script in [hidden_filter.to_owned(), format!("{hidden_filter}\n; SELECT 1")] {
        assert_eq!(parse_script(&SqlQuery::new(SqlDialect::Spark, script)).unwrap_err().path, "sql[1:15]");
    }
}

#[test]
fn a_stray_semicolon_or_an_unknown_statement_rejects_the_script() {
    for dialect in DIALECTS {
        for rest in ["WHERE id = 1", "AND id < 3", "SELEC 1", "DROP TABEL t", "ROLLBACK"] {
            assert!(parse_script(&SqlQuery::new(dialect, format!("DELETE FROM t; {rest}"))).is_err(), "{dialect:?}: {rest}");
        }
    }
}

#[test]
fn a_session_hint_that_a_change_would_ignore_is_rejected() {
    let parse =
        |sql: &str| SqlStatement::parse(&SqlQuery::new(SqlDialect::Spark, sql.replace('@', "/*+ SESSION(ansi = false) */")));
    for sql in ["UPDATE t SET a = @ f(1)", "UPDATE @ t SET a = 1", "DELETE FROM t WHERE @ f(1)"] {
        assert!(parse(sql).is_err(), "{sql}");
    }
    let merge = "MERGE INTO t USING (@ SELECT 1 AS a) s ON t.a = s.a WHEN MATCHED THEN UPDATE SET a = (@ f(1))";
    for sql in ["@ UPDATE t SET a = 1", "UPDATE t SET a = (@ f(1)), b = 1 + @ f(1)", merge] {
        assert!(parse(sql).is_ok(), "{sql}");
    }
}

#[test]
fn an_error_in_a_script_has_its_line_and_column() {
    let script = "SELECT ';' FROM 'a.csv'; -- ;\n  DELETE FROM t WHERE a = 1; DROP TABLE t u";
    assert_eq!(parse_script(&SqlQuery::plain(script)).unwrap_err().path, "sql[2:43]");

    let statements = parse_script(&SqlQuery::plain(script.trim_end_matches("DROP TABLE t u"))).unwrap();
    assert_eq!(statements.iter().map(SqlStatement::is_query).collect::<Vec<_>>(), [true, false]);
    assert_eq!(Vec::from_iter(find_paths(&statements)), ["a.csv"]);

    for dialect in DIALECTS {
        for sql in ["DELETE FROM t WHERE a +", "UPDATE t SET a = 1 2", "MERGE INTO t USING s ON a b"] {
            assert_eq!(find_error(dialect, sql).kind, ErrorKind::Coded(ErrorCode::SyntaxError), "{dialect:?}: {sql}");
        }
    }
}

/// Without the limits, these overflow the stack of a test's thread, or do not end.
#[test]
fn the_limits_protect_every_part_of_a_statement() {
    let nest = |open: &str, inner: &str, close: &str| format!("{}{inner}{}", open.repeat(5_000), close.repeat(5_000));
    for dialect in DIALECTS {
        for sql in [
            format!("DELETE FROM t WHERE {}", nest("(", "a", ")")),
            format!("UPDATE t SET a = {}", nest("", "a", " + 1")),
            format!("UPDATE t SET a = {}", nest("predict('m', ", "a", " AS a)")),
            format!("DELETE FROM t WHERE {}", "CAST(".repeat(40)),
            format!("MERGE INTO t USING {} ON true WHEN MATCHED THEN DELETE", nest("(", "s", ")")),
            format!("{} DELETE FROM t", nest("WITH c AS (", "SELECT 1", ") SELECT 1").trim_end_matches("SELECT 1")),
            format!("INSERT INTO t {}", nest("(", "SELECT 1", ")")),
            format!("CREATE TABLE t (a {})", nest("ARRAY<", "INT", ">")),
            format!("SELECT * FROM {}", nest("ML.PREDICT(MODEL m, TABLE ", "t", ")")),
            format!("SELECT * FROM {}", nest("t VERSION AS OF (SELECT 1 FROM ", "t", ")")),
            format!("SELECT * FROM {}", "t VERSION AS OF (SELECT 1 FROM ".repeat(20)),
            format!("SELECT * FROM t{}", nest("", "", " VERSION AS OF 1")),
            format!("DROP TABLE t{}", " ".repeat(MAX_SQL_BYTES)),
        ] {
            find_error(dialect, &sql);
        }
    }
}

#[test]
fn a_grant_names_an_object_and_a_namespace() {
    use ObjectKind::{Database, Table, View};
    for dialect in DIALECTS {
        for (sql, is_granted, kind, name, grantee) in [
            ("GRANT SELECT ON db.t TO blue", true, Table, "db.t", "blue"),
            ("grant select on view v to namespace `team-a`", true, View, "v", "team-a"),
            ("REVOKE SELECT ON SCHEMA db FROM namespace", false, Database, "db", "namespace"),
        ] {
            let CatalogStatement::Grant(grant) = parse_catalog(dialect, sql) else { panic!("{dialect:?}: {sql}") };
            assert_eq!(grant, GrantStatement { is_granted, kind, name: name.to_owned(), grantee: grantee.to_owned() });
        }
        for (sql, object) in [("SHOW GRANTS", None), ("SHOW GRANTS ON DATABASE db", Some((Database, "db".to_owned())))] {
            let CatalogStatement::Show(listing) = parse_catalog(dialect, sql) else { panic!("{dialect:?}: {sql}") };
            assert_eq!(listing, ShowStatement::Grants(object));
        }
        for sql in [
            "GRANT INSERT ON t TO blue",
            "GRANT SELECT ON t FROM blue",
            "GRANT SELECT ON t TO team-a",
            "GRANT SELECT ON t TO blue, green",
            "GRANT SELECT ON t TO blue WITH GRANT OPTION",
        ] {
            find_error(dialect, sql);
        }
    }
}

#[test]
fn a_dropped_table_can_be_purged_listed_and_restored() {
    for dialect in DIALECTS {
        for (sql, expected) in [
            ("DROP TABLE t", (false, false)),
            ("DROP TABLE IF EXISTS t PURGE", (false, true)),
            ("DROP DATABASE db CASCADE", (true, false)),
            ("DROP DATABASE db CASCADE PURGE", (true, true)),
            ("DROP DATABASE db RESTRICT PURGE", (false, true)),
        ] {
            let CatalogStatement::Drop(removal) = parse_catalog(dialect, sql) else { panic!("{dialect:?}: {sql}") };
            assert_eq!((removal.cascades, removal.purges), expected, "{dialect:?}: {sql}");
        }
        for (sql, expected) in [("UNDROP TABLE db.t", None), ("UNDROP TABLE db.t AS u", Some("u"))] {
            let CatalogStatement::Undrop(name, new_name) = parse_catalog(dialect, sql) else { panic!("{dialect:?}: {sql}") };
            assert_eq!((name.as_str(), new_name.as_deref()), ("db.t", expected));
        }
        assert!(matches!(parse_catalog(dialect, "SHOW TABLES DROPPED"), CatalogStatement::Show(ShowStatement::DroppedTables)));

        let retain = |period: &str| format!("ALTER CATALOG SET RETAIN DROPPED TO {period}");
        assert!(matches!(parse_catalog(dialect, &retain("0 DAYS")), CatalogStatement::RetainDropped(0)));
        assert!(matches!(parse_catalog(dialect, &retain("1 DAY")), CatalogStatement::RetainDropped(1)));
        for period in ["366 DAYS", "-1 DAYS", "1.5 DAYS", "7 HOURS", "7"] {
            find_error(dialect, &retain(period));
        }
    }
}
