//! Usage by program: the accounts that group the queries and jobs of a client's program by the lines that caused them.
//!
//! Clients choose the names, so the accounts are limited in length, number and age.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::usage::WorkerUsage;
use sheaf_proto::v1;

const ACCOUNT_PREFIX: &str = "program/";
const MAX_NAME_CHARS: usize = 100;
/// The number of accounts of one namespace and month from which new actions share one.
const MAX_ACCOUNTS: usize = 2_000;

type UsageAccounts = BTreeMap<String, WorkerUsage>;

/// The place in a client's program from which a query or a job comes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramAction {
    program: String,
    action: String,
}

impl ProgramAction {
    pub(crate) fn from_proto(origin: &v1::ProgramAction) -> Self {
        let sanitize = |text: &str| text.chars().take(MAX_NAME_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
        Self { program: sanitize(&origin.program), action: sanitize(&origin.action) }
    }

    pub(crate) fn to_proto(&self) -> v1::ProgramAction {
        v1::ProgramAction { program: self.program.clone(), action: self.action.clone() }
    }

    /// Returns the name under which the action's jobs are listed.
    pub(crate) fn describe(&self) -> String {
        format!("{}: {}", self.program, self.action)
    }

    /// Returns the name of the account that is charged for the action.
    pub(crate) fn choose_account(&self, accounts: &UsageAccounts, month: &str, namespace: &str) -> String {
        let prefix = format!("{ACCOUNT_PREFIX}{month}/{namespace}\t");
        let account = format!("{prefix}{}\t{}", self.program, self.action);
        let mut existing = accounts.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        let fits = accounts.contains_key(&account) || existing.nth(MAX_ACCOUNTS - 1).is_none();
        if fits { account } else { format!("{prefix}(other)\t(other)") }
    }
}

/// Returns whether an account is that of an action in a month before `first_month`.
pub(crate) fn is_expired(account: &str, first_month: &str) -> bool {
    account.strip_prefix(ACCOUNT_PREFIX).is_some_and(|rest| rest < first_month)
}

/// Returns the usage of each action in a month, by namespace and program.
pub(crate) fn group_actions<'a>(accounts: &'a UsageAccounts, month: &str) -> BTreeMap<[&'a str; 2], Vec<(&'a str, WorkerUsage)>> {
    let prefix = format!("{ACCOUNT_PREFIX}{month}/");
    let mut programs = BTreeMap::<_, Vec<_>>::new();
    for (account, usage) in accounts.range(prefix.clone()..) {
        let Some(names) = account.strip_prefix(&prefix) else { break };
        if let [action, program, namespace] = names.rsplitn(3, '\t').collect::<Vec<_>>()[..] {
            programs.entry([namespace, program]).or_default().push((action, *usage));
        }
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_are_limited_for_each_namespace_and_expire() {
        let mut accounts = UsageAccounts::new();
        for (namespace, line) in (0..MAX_ACCOUNTS + 2).map(|line| ("a", line)).chain([("a", 0), ("b", 0)]) {
            let origin = ProgramAction::from_proto(&v1::ProgramAction { program: "x\ty".into(), action: line.to_string() });
            let account = origin.choose_account(&accounts, "2026-03", namespace);
            accounts.entry(account).or_default().worker_seconds += 1.0;
        }

        let programs = group_actions(&accounts, "2026-03");
        let found: Vec<_> = programs.iter().map(|(key, actions)| (*key, actions.len(), actions[0].1.worker_seconds)).collect();
        assert_eq!(found, [(["a", "(other)"], 1, 2.0), (["a", "x y"], MAX_ACCOUNTS, 2.0), (["b", "x y"], 1, 1.0)]);
        assert!(accounts.keys().all(|account| is_expired(account, "2026-04") && !is_expired(account, "2026-03")));
    }
}
