//! The probability from which a row is predicted positive, chosen among all that tell rows apart.

use serde::{Deserialize, Serialize};

use super::scores::{Cell, Scores};
use crate::algorithm::{LearnError, Merge as _};
use crate::metrics::formula::{Formula, Total};
use crate::metrics::{Decisions, Metric};
use crate::task::Task;

/// How a threshold is chosen. Of equally good ones it is the highest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Threshold {
    /// This one.
    At(f64),
    /// Where a metric or a measure of one's own is greatest.
    Maximize(String),
    /// Where it is least.
    Minimize(String),
    /// The greatest recall with at least this precision.
    Precision(f64),
    /// The greatest precision with at least this recall.
    Recall(f64),
    /// Where errors cost least.
    Costs {
        /// Of a negative row that is predicted positive.
        false_positive: f64,
        /// Of a positive row that is predicted negative.
        false_negative: f64,
    },
}

/// A threshold with what it gives on the rows that chose it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Chosen {
    /// Half way between the lowest probability that is positive and the highest that is not.
    pub threshold: f64,
    /// None where no row is predicted positive.
    pub precision: Option<f64>,
    /// Share of the positive rows that are found.
    pub recall: Option<f64>,
}

impl Threshold {
    /// The metric or measure that decides, if one does.
    pub fn metric(&self) -> Option<&String> {
        if let Self::Maximize(name) | Self::Minimize(name) = self { Some(name) } else { None }
    }

    /// For people.
    pub fn words(&self) -> String {
        match self {
            Self::At(_) => "as the job says".to_owned(),
            Self::Maximize(name) => format!("the greatest {name}"),
            Self::Minimize(name) => format!("the least {name}"),
            Self::Precision(least) => format!("the greatest recall at a precision of {least}"),
            Self::Recall(least) => format!("the greatest precision at a recall of {least}"),
            Self::Costs { false_positive, false_negative } => {
                format!("the least costs, {false_positive} a false positive and {false_negative} a false negative")
            }
        }
    }

    /// Chooses by these rows; `own` is the measure that it names, over their terms.
    ///
    /// # Errors
    /// The rows are of one class, or no threshold gives what is asked.
    pub fn choose(&self, scores: &Scores, own: Option<&Formula>) -> Result<Chosen, LearnError> {
        if let Self::At(threshold) = self {
            return Ok(Chosen { threshold: *threshold, precision: None, recall: None });
        }
        let known = self.metric().and_then(|name| Metric::parse(Task::Binary, name).ok()?.of_decisions());
        let (mut best, mut most_precise): (Option<(f64, Chosen)>, f64) = (None, 0.0);
        each_threshold(scores, |threshold, decisions, totals| {
            let (precision, recall) = (decisions.precision().ok(), decisions.recall().ok());
            let value = || own.map(|own| own.value(totals)).or_else(|| known.map(|of| of(decisions)))?.ok();
            let worth = match self {
                Self::At(_) => None,
                Self::Maximize(_) => value(),
                Self::Minimize(_) => value().map(|value| -value),
                Self::Precision(least) => recall.filter(|_| precision >= Some(*least)),
                Self::Recall(least) => precision.filter(|_| recall >= Some(*least)),
                Self::Costs { false_positive, false_negative } => {
                    Some(false_negative * decisions.true_positive - false_positive * decisions.false_positive)
                }
            };
            most_precise = most_precise.max(precision.unwrap_or(0.0));
            if let Some(worth) = worth.filter(|worth| best.as_ref().is_none_or(|(most, _)| worth > most)) {
                best = Some((worth, Chosen { threshold, precision, recall }));
            }
        })?;
        best.map(|(_, chosen)| chosen).ok_or_else(|| {
            LearnError::Data(match self {
                Self::Precision(least) => {
                    format!("no threshold has a precision of {least}: the greatest is {most_precise:.4}; ask for less")
                }
                _ => format!("no threshold gives {}: it has no value at any", self.words()),
            })
        })
    }
}

/// Calls `with` for every threshold from the highest down, with its decisions and the totals of the terms.
fn each_threshold(scores: &Scores, mut with: impl FnMut(f64, &Decisions, &[Total])) -> Result<(), LearnError> {
    scores.classes()?;
    let cells: Vec<&Cell> = scores.cells().rev().collect();
    // In the order in which they are met, so that the last recall is 1 to the bit.
    let (positive, negative) = cells.iter().fold((0.0, 0.0), |(yes, no), cell| (yes + cell.positive, no + cell.negative));
    let add = |totals: &mut [Total], cell: &Cell, side: usize| {
        totals.iter_mut().zip(&cell.terms).for_each(|(all, own)| all.merge(own[side]))
    };
    let mut above = vec![Total::default(); cells[0].terms.len()];
    let mut below = vec![above.clone()];
    for (at, cell) in cells.iter().rev().enumerate() {
        below.push(below[at].clone());
        add(&mut below[at + 1], cell, 0);
    }
    let (mut true_positive, mut false_positive, mut lowest) = (0.0, 0.0, 1.0_f64);
    for (at, mut totals) in below.into_iter().rev().enumerate() {
        totals.iter_mut().zip(&above).for_each(|(all, more)| all.merge(*more));
        let threshold = cells.get(at).map_or(0.0, |next| lowest.midpoint(next.most).max(next.most.next_up()));
        let correct = true_positive + (negative - false_positive);
        with(threshold, &Decisions { weight: positive + negative, positive, true_positive, false_positive, correct }, &totals);
        if let Some(cell) = cells.get(at) {
            (true_positive, false_positive, lowest) = (true_positive + cell.positive, false_positive + cell.negative, cell.least);
            add(&mut above, cell, 1);
        }
    }
    Ok(())
}
