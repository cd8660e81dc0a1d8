//! `no_look_ahead`: no feature knows what came later. Prepared rows are made again from tables as they stood at some dates: a value that is another
//! with all data has seen the future. Sums are exact here, so that nothing else makes a difference.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{About, Arguments, Asks, Kind, PREPARED, Plan, Scope, Test, Verdict, planned, quoted};
use crate::features::Type;
use crate::features::frame::Col;
use crate::features::step::as_written;
use crate::history::{self, HistorySpec};
use crate::{Job, JobError, Table};

/// What the check is called.
pub const NAME: &str = "no_look_ahead";

/// The same from what was known at a date.
const KNOWN: &str = "__known";

pub(super) const KIND: Kind = Kind {
    name: NAME,
    doc: "no feature of a row changes with what came after the row's time, as the `time` of tables has it",
    keys: &[
        row("dates", Range::Whole(0, 100), Unsaid::Is("2"), "how many dates are looked at; 0: none"),
        row(
            "time",
            Range::Text("a column"),
            Unsaid::Depends("`columns.time`, or the `time` of a table"),
            "the prepared column with a row's time",
        ),
    ],
    same: &["no_leakage", "point_in_time"],
    keep: as_written,
    about: |args, _| Past::deserialize(args).map_or(About::Rows, About::Past),
    plan: planned::<Past>,
};

/// What is looked at.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Past {
    /// How many dates.
    pub dates: u32,
    time: Option<String>,
}

impl Past {
    /// The prepared column that says when a row is.
    ///
    /// # Errors
    /// There is none, or several may be it.
    pub fn time<'a>(&'a self, job: &'a Job, columns: &[(String, Type)]) -> Result<&'a str, JobError> {
        let there = |name: &str| columns.iter().any(|(column, _)| column == name);
        let said = self.time.as_ref().or(job.columns.time.as_ref());
        let mut found: Vec<&String> = match said {
            Some(name) => vec![name],
            None => job.tables.iter().filter_map(|table| table.time.as_ref()).collect(),
        };
        found.retain(|name| there(name));
        found.dedup();
        let is_time =
            |name: &str| columns.iter().any(|(column, ty)| column == name && matches!(ty, Type::Date | Type::Timestamp));
        match found.as_slice() {
            [name] if is_time(name) => Ok(name),
            [name] => {
                let message = format!("`{name}` says when a row is, and is no date or time");
                Err(JobError::at("columns.time", message).hint("make one in `prepare`: CAST(… AS TIMESTAMP)"))
            }
            _ => {
                let message = match said {
                    Some(name) => format!("`{name}`, which says when a row is, is not in the prepared rows"),
                    None => "nothing says when a prepared row is".to_owned(),
                };
                let hint =
                    "keep the column in `prepare` and name it, `columns: {time: …}`; `- {no_look_ahead: 0}` looks at nothing";
                Err(JobError::at("columns.time", message).hint(hint))
            }
        }
    }

    /// Tables and a query for the rows of which some columns changed: keys, time, and each feature with its value then and now where these differ.
    /// `dates` are nanoseconds since 1970.
    ///
    /// # Errors
    /// Rows have no key or time, or no table says when its rows were known.
    pub fn question(&self, job: &Job, columns: &[(String, Type)], dates: &[i64]) -> Result<(Vec<Table>, String), JobError> {
        let time = self.time(job, columns)?;
        if job.columns.key.is_empty() {
            let error = JobError::at("columns.key", format!("`{NAME}` compares rows by their key, and there is none"));
            return Err(error.hint("name the columns that tell rows apart: `columns: {key: [customer_id, as_of]}`"));
        }
        if job.tables.iter().all(|table| table.time.is_none()) {
            let error = JobError::at("tables", "no table says when its rows were known");
            return Err(error.hint("name the column: `tables: {payments: {path: …, time: paid_on}}`"));
        }
        let roles = &job.columns;
        let beside = [&roles.target, &roles.time, &roles.group, &roles.query, &roles.weight, &roles.offset];
        let is_feature = |name: &String| {
            name != time && !roles.key.contains(name) && !roles.ignore.contains(name) && !beside.contains(&&Some(name.clone()))
        };
        let features: Vec<String> =
            columns.iter().map(|(name, _)| name).filter(|name| is_feature(name)).map(|name| quoted(name)).collect();
        let mut by: Vec<String> = roles.key.iter().map(|name| quoted(name)).collect();
        if !roles.key.iter().any(|name| name == time) {
            by.push(quoted(time));
        }
        // In a history, a row with a date stands at the start of that day in the section's time zone.
        let has_dates = columns.iter().any(|(name, ty)| name == time && *ty == Type::Date);
        let view = job.tables.iter().find(|table| table.name == history::NAME).and_then(|table| table.sql.as_deref());
        let spec = view.filter(|_| has_dates).map(HistorySpec::from_view).transpose()?.flatten();
        let (by, time) = (by.join(", "), format!("CAST({} AS TIMESTAMP)", quoted(time)));
        let rows = |view: &str, condition: String, then: bool| {
            let columns = features.iter().map(|name| format!(", {name}")).collect::<String>();
            format!("SELECT {by}{columns}, {then} AS {KNOWN} FROM {view} WHERE {condition}")
        };

        let last = job.tables.last().map(|table| format!("SELECT * FROM {}", quoted(&table.name)));
        let prepare = job.prepare.clone().or(last).unwrap_or_default();
        let mut tables = job.tables.clone();
        tables.push(Table::view(PREPARED, &prepare));
        let mut dates = dates.to_vec();
        dates.sort_unstable_by(|a, b| b.cmp(a));
        dates.dedup();
        let newest = dates.first().map_or("false".to_owned(), |date| format!("{time} <= {}", instant(*date)));
        let mut parts = vec![rows(PREPARED, newest, false)];
        // From the newest to the oldest: each cut is made of the one before.
        for (at, date) in dates.iter().enumerate() {
            let cutoff = instant(spec.as_ref().map_or(*date, |spec| spec.find_cutoff(*date)));
            for table in &job.tables {
                let again = |sql: String| Table { again: true, ..Table::view(&table.name, sql) };
                tables.extend(table.sql.clone().map(again));
                let known = table.time.as_ref().map(|known| {
                    let (name, known) = (quoted(&table.name), history::check_time(&table.name, known));
                    // A time beyond the range of nanoseconds, such as 9999-12-31, lies before or after every date.
                    let (within, beyond) = (
                        format!("TRY_CAST({known} AS TIMESTAMP) <= {cutoff}"),
                        format!("CAST(CAST({known} AS TIMESTAMP(0)) AS BIGINT) < 0"),
                    );
                    again(format!("SELECT * FROM {name} WHERE {known} IS NULL OR coalesce({within}, {beyond})"))
                });
                tables.extend(known);
            }
            let view = format!("{KNOWN}_{at}");
            tables.push(Table::view(&view, &prepare));
            let older = dates.get(at + 1).map(|older| format!(" AND {time} > {}", instant(*older))).unwrap_or_default();
            parts.push(rows(&view, format!("{time} <= {}{older}", instant(*date)), true));
        }
        let changed = features.iter().map(|name| {
            let (then, now) = (format!("max({name}) FILTER (WHERE {KNOWN})"), format!("max({name}) FILTER (WHERE NOT {KNOWN})"));
            let text = |value: &str| format!("coalesce(CAST({value} AS VARCHAR), 'null')");
            format!(",\n  CASE WHEN {then} IS DISTINCT FROM {now} THEN {} || ' → ' || {} END AS {name}", text(&then), text(&now))
        });
        let changed: String = changed.collect();
        let both = format!("count(*) FILTER (WHERE {KNOWN}) > 0 AND count(*) FILTER (WHERE NOT {KNOWN}) > 0");
        Ok((
            tables,
            format!("SELECT {by}{changed}\nFROM (\n  {}\n) GROUP BY {by} HAVING {both}", parts.join("\n  UNION ALL\n  ")),
        ))
    }
}

fn instant(ns: i64) -> String {
    format!("CAST(to_timestamp_nanos({ns}) AS TIMESTAMP)")
}

impl Arguments for Past {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        // What changed is text; keys and the time may be, too.
        let is_feature = |col: &&Col| {
            col.ty() == Some(Type::Text) && !scope.beside.contains(&col.name) && self.time.as_ref() != Some(&col.name)
        };
        let features: Vec<String> = scope.frame.cols.iter().filter(is_feature).map(|col| col.name.clone()).collect();
        let asks = features.iter().map(|name| (name.clone(), Test::True(format!("{} IS NOT NULL", quoted(name))))).collect();
        Plan::new(Asks::Rows(asks), move |counted| {
            let seen = features.iter().zip(&counted.broken).filter(|(_, rows)| **rows > 0);
            let words = seen.clone().map(|(name, rows)| {
                let share = 100.0 * *rows as f64 / counted.rows.max(1) as f64;
                format!("`{name}` has seen the future in {rows} of {} rows ({share:.2} %)", counted.rows)
            });
            Verdict { violations: seen.clone().map(|(_, rows)| rows).sum(), message: words.collect::<Vec<_>>().join("; ") }
        })
    }
}

/// Whether a check as it is stored is one of these that looks at no date.
pub fn is_off(args: &Value) -> bool {
    args["dates"] == 0
}
