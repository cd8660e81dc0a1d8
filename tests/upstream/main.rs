//! Reproductions of the DataFusion and Ballista defects that Sheaf works around.
//!
//! Each test asserts the *faulty* behaviour of the unmodified library, so it fails when an upgrade fixes the defect.
//! The failure names the workaround to remove. docs/internals/upstream-workarounds.md has the upgrade procedure.
//!
//! The defects that SQL can show are in `cases/`, in the format that [`case_file`] describes. The others are in
//! [`library_api`].

mod ballista_cluster;
mod case_file;
mod library_api;
mod runner;

use runner::check_case_file;

#[test]
fn sql_planner_defects_remain() {
    check_case_file("sql_planner.sql");
}

#[test]
fn function_defects_remain() {
    check_case_file("functions.sql");
}

#[test]
fn subquery_defects_remain() {
    check_case_file("subqueries.sql");
}

#[test]
fn logical_optimizer_defects_remain() {
    check_case_file("logical_optimizer.sql");
}

#[test]
fn physical_plan_defects_remain() {
    check_case_file("physical_plans.sql");
}

#[test]
fn plan_serialization_defects_remain() {
    check_case_file("plan_serialization.sql");
}

#[test]
fn ballista_defects_remain() {
    check_case_file("ballista.sql");
}
