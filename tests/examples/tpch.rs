//! Compares DataFusion's TPC-H results at scale factor 1 with the specification, which validates the tests' queries
//! and tables. The arguments select queries, such as `q01`.

use std::process::ExitCode;

use sheaf_tests::queries::{DataFusionSettings, StockDataFusion, statements, tables, tpch_answers};

fn main() -> std::io::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let names: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let folder = tempfile::tempdir()?;
    tables::write(folder.path(), 1.0);
    Ok(check_against_specification(&StockDataFusion::open(folder.path(), DataFusionSettings::default()), &names))
}

/// Compares DataFusion's results with those in the TPC-H specification. If `names` is empty, all queries are checked.
fn check_against_specification(reference: &StockDataFusion, names: &[&str]) -> ExitCode {
    let judge = |(at, name, sql): (usize, String, String)| {
        let comparison = reference.run_query(&sql).and_then(|answer| tpch_answers::compare(at, &answer));
        comparison.err().map(|why| format!("{name}: {why}"))
    };
    let numbered = statements::tpch_queries().into_iter().zip(1..).map(|(s, number)| (number, s.name, s.sql));
    let wanted = |name: &str| names.is_empty() || names.contains(&name);
    report_failures(numbered.filter(|(_, name, _)| wanted(name)).filter_map(judge).collect())
}

fn report_failures(failures: Vec<String>) -> ExitCode {
    failures.iter().for_each(|failure| eprintln!("{failure}"));
    println!("{} results differ", failures.len());
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
