//! Metrics of many classes. All but the loss and the areas follow from the confusion matrix, a sparse sum over rows, so
//! that a thousand classes cost what their rows cost. It never ranks; that is `ranking`'s.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

use super::sums::{Sums, surprise};
use super::table::Outcome;
use crate::algorithm::Merge as _;
use crate::model::likeliest;
use crate::statistics::compensated::Compensated;

/// Most classes whose confusion matrix is part of a result: nobody reads a longer one.
pub const MOST_SHOWN: usize = 100;

/// How the rows of one class fare.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClassMetrics {
    /// Name of the class.
    pub class: String,
    /// Weight of the rows that are of the class among those predicted to be; null where none is.
    pub precision: Option<f64>,
    /// Weight of the rows predicted to be of the class among those that are; null where none is.
    pub recall: Option<f64>,
    /// Harmonic mean of the two; null where no row is, and none is predicted to be, of the class.
    pub f1: Option<f64>,
    /// Weight of the rows of the class; without weights their number.
    pub support: f64,
}

/// What is taken for what in one segment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Confusion {
    /// Names of the classes, in the order of lines and columns.
    pub classes: Vec<String>,
    /// A line for each true class, a column for each predicted one: the weight of these rows, without weights their
    /// number.
    #[serde(serialize_with = "write_counts")]
    pub counts: Vec<Vec<f64>>,
}

/// Whole numbers are written as such, for that is what counts are.
fn write_counts<S: Serializer>(counts: &[Vec<f64>], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Count {
        Whole(u64),
        Part(f64),
    }
    let count = |x: &f64| if *x as u64 as f64 == *x { Count::Whole(*x as u64) } else { Count::Part(*x) };
    serializer.collect_seq(counts.iter().map(|line| line.iter().map(count).collect::<Vec<_>>()))
}

/// Sums of one segment of a shard under way.
pub(super) struct Tally {
    classes: usize,
    sums: Sums,
    confusion: BTreeMap<u32, Compensated>,
}

impl Tally {
    /// Nothing yet, of so many classes.
    pub fn new(classes: usize) -> Self {
        Self { classes, sums: Sums::empty(), confusion: BTreeMap::new() }
    }

    /// Takes in the next row: its probability of each class, its class by number, its weight.
    pub fn add(&mut self, probabilities: &[f64], target: f64, weight: f64) {
        let sums = &mut self.sums;
        sums.rows += 1;
        sums.unit &= weight == 1.0;
        let class = target as usize;
        let good_target = class as f64 == target && class < self.classes;
        let good_scores = probabilities.iter().all(|p| p.is_finite());
        let good_weight = weight >= 0.0 && weight.is_finite();
        sums.faults.target += u64::from(!good_target);
        sums.faults.score += u64::from(!good_scores);
        sums.faults.weight += u64::from(!good_weight);
        if good_target && good_scores && good_weight {
            sums.weight.add(weight);
            sums.loss.add(weight * surprise(probabilities[class]));
            // Of equally likely classes the first stands before.
            let is_before =
                |(other, p): &(usize, &f64)| **p > probabilities[class] || (**p == probabilities[class] && *other < class);
            if let Some(place) = sums.places.get_mut(probabilities.iter().enumerate().filter(is_before).count()) {
                place.add(weight);
            }
            let cell = class * self.classes + likeliest(probabilities);
            self.confusion.entry(cell as u32).or_default().add(weight);
        }
    }

    /// The sums of all rows.
    pub fn finish(mut self) -> Sums {
        self.sums.confusion = self.confusion.into_iter().collect();
        self.sums
    }
}

/// A value of a class; `None` where it is not defined.
type OfClass = fn(&Table, usize) -> Option<f64>;

/// A segment's confusion matrix with the sums of its lines and columns.
pub(super) struct Table {
    /// Weight of all rows.
    weight: f64,
    /// Weight of the rows of each class that are right.
    hits: Vec<f64>,
    /// Weight of the rows of each class.
    actual: Vec<f64>,
    /// Weight of the rows predicted to be of each class.
    predicted: Vec<f64>,
}

impl Table {
    /// Of the sums of a segment with so many classes.
    pub fn new(sums: &Sums, classes: usize) -> Self {
        let [mut hits, mut actual, mut predicted] = [(); 3].map(|()| vec![Compensated::default(); classes]);
        for (line, column, weight) in cells(sums, classes) {
            if line == column {
                hits[line].merge(weight);
            }
            actual[line].merge(weight);
            predicted[column].merge(weight);
        }
        let values = |sums: Vec<Compensated>| sums.into_iter().map(Compensated::value).collect();
        Self { weight: sums.weight.value(), hits: values(hits), actual: values(actual), predicted: values(predicted) }
    }

    fn classes(&self) -> usize {
        self.hits.len()
    }

    /// Precision of a class; `None` where no row is predicted to be of it.
    pub fn precision(&self, class: usize) -> Option<f64> {
        ratio(self.hits[class], self.predicted[class])
    }

    /// Recall of a class; `None` where it has no row.
    pub fn recall(&self, class: usize) -> Option<f64> {
        ratio(self.hits[class], self.actual[class])
    }

    /// F1 of a class; `None` where it has no row and is never predicted.
    pub fn f1(&self, class: usize) -> Option<f64> {
        // Halves, for the sum of two weights may be too large for a number.
        ratio(self.hits[class], 0.5 * self.actual[class] + 0.5 * self.predicted[class])
    }

    /// Share of the rows that are right.
    pub fn accuracy(&self) -> Outcome {
        Ok(Compensated::of(self.hits.iter().copied()).value() / self.weight)
    }

    /// The correlation of classes and predictions (Gorodkin 2004); 0 where one of them is constant.
    pub fn mcc(&self) -> Outcome {
        let chance =
            |a: &[f64], b: &[f64]| Compensated::of(a.iter().zip(b).map(|(a, b)| a / self.weight * (b / self.weight))).value();
        let spread = (1.0 - chance(&self.actual, &self.actual)) * (1.0 - chance(&self.predicted, &self.predicted));
        Ok(if spread > 0.0 { (self.accuracy()? - chance(&self.actual, &self.predicted)) / spread.sqrt() } else { 0.0 })
    }

    /// Mean recall of the classes that have rows. Source: scikit-learn's `balanced_accuracy_score`.
    pub fn balanced_accuracy(&self) -> Outcome {
        average((0..self.classes()).filter_map(|c| Some((self.recall(c)?, 1.0))))
    }

    /// Mean over the classes that have rows or are predicted; what is not defined counts 0. Source of this and the
    /// weighted mean: scikit-learn's `precision_recall_fscore_support` with `zero_division=0`.
    pub fn plain(&self, of: OfClass) -> Outcome {
        let met = (0..self.classes()).filter(|&c| self.actual[c] > 0.0 || self.predicted[c] > 0.0);
        average(met.map(|c| (of(self, c).unwrap_or(0.0), 1.0)))
    }

    /// Mean of a value of each class that has rows, weighted by their weight.
    pub fn weighted(&self, of: OfClass) -> Outcome {
        let there = (0..self.classes()).filter(|&c| self.actual[c] > 0.0);
        average(there.map(|c| (of(self, c).unwrap_or(0.0), self.actual[c])))
    }

    /// Mean of each class's area against all others; `area` gives that of a class. The plain mean wants every class;
    /// the weighted one leaves out those without rows. Source: scikit-learn's `roc_auc_score(multi_class="ovr")`.
    pub fn area(&self, weighted: bool, area: impl Fn(usize) -> Result<f64, &'static str>) -> Outcome {
        let mut areas = Vec::with_capacity(self.classes());
        for class in 0..self.classes() {
            match self.actual[class] {
                0.0 if weighted => {}
                0.0 => return Err("a class has no row in the segment"),
                weight => areas.push((area(class)?, if weighted { weight } else { 1.0 })),
            }
        }
        average(areas.into_iter())
    }

    /// How each class fares.
    pub fn classes_of(&self, names: &[String]) -> Vec<ClassMetrics> {
        let of = |(c, name): (usize, &String)| ClassMetrics {
            class: name.clone(),
            precision: self.precision(c),
            recall: self.recall(c),
            f1: self.f1(c),
            support: self.actual[c],
        };
        names.iter().enumerate().map(of).collect()
    }

    /// The matrix of these sums with the names of its classes; `None` of more than [`MOST_SHOWN`].
    pub fn confusion(&self, sums: &Sums, names: &[String]) -> Option<Confusion> {
        let classes = self.classes();
        if classes > MOST_SHOWN {
            return None;
        }
        let mut counts = vec![vec![0.0; classes]; classes];
        for (line, column, weight) in cells(sums, classes) {
            counts[line][column] = weight.value();
        }
        Some(Confusion { classes: names.to_vec(), counts })
    }
}

/// (true class, predicted class, weight) of the cells that are not empty.
fn cells(sums: &Sums, classes: usize) -> impl Iterator<Item = (usize, usize, Compensated)> {
    sums.confusion.iter().map(move |(cell, weight)| (*cell as usize / classes, *cell as usize % classes, *weight))
}

fn ratio(part: f64, whole: f64) -> Option<f64> {
    (whole > 0.0).then(|| part / whole)
}

/// Mean of (value, weight).
fn average(values: impl Iterator<Item = (f64, f64)>) -> Result<f64, &'static str> {
    let (mut sum, mut weight) = (Compensated::default(), Compensated::default());
    for (value, w) in values {
        sum.add(value * w);
        weight.add(w);
    }
    ratio(sum.value(), weight.value()).ok_or("no class has a row")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three classes and one that no row has; the last row is a tie.
    fn sums() -> Sums {
        let mut tally = Tally::new(4);
        for (probabilities, target) in
            [([0.7, 0.2, 0.1, 0.0], 0.0), ([0.3, 0.4, 0.3, 0.0], 0.0), ([0.1, 0.8, 0.1, 0.0], 1.0), ([0.4, 0.2, 0.4, 0.0], 2.0)]
        {
            tally.add(&probabilities, target, 1.0);
        }
        tally.finish()
    }

    #[test]
    fn averages_are_over_classes_that_are_met() {
        let sums = sums();
        let table = Table::new(&sums, 4);
        assert_eq!(table.accuracy(), Ok(0.5));
        assert_eq!(table.balanced_accuracy(), Ok(0.5));
        // F1: 2/(2 + 2), 2/(1 + 2), 0.
        assert_eq!(table.plain(Table::f1), Ok((0.5 + 2.0 / 3.0) / 3.0));
        assert_eq!(table.plain(Table::precision), Ok((0.5 + 0.5) / 3.0));
        assert_eq!(table.plain(Table::recall), Ok((0.5 + 1.0) / 3.0));
        assert_eq!(table.weighted(Table::recall), Ok(0.5));
        assert_eq!(table.area(false, |_| Ok(1.0)), Err("a class has no row in the segment"));
        assert_eq!(table.area(true, |c| Ok([0.5, 1.0, 0.0, 9.0][c])), Ok((0.5 * 2.0 + 1.0) / 4.0));
    }

    #[test]
    fn a_class_that_is_not_met_has_no_values() {
        let names = ["a", "b", "c", "d"].map(str::to_owned);
        let sums = sums();
        let table = Table::new(&sums, 4);
        let classes = table.classes_of(&names);
        let values = |c: &ClassMetrics| (c.precision, c.recall, c.f1, c.support);
        assert_eq!(values(&classes[2]), (None, Some(0.0), Some(0.0), 1.0));
        assert_eq!(values(&classes[3]), (None, None, None, 0.0));
        let confusion = table.confusion(&sums, &names).expect("four classes are shown");
        let text = serde_json::to_string(&confusion).expect("plain data");
        assert_eq!(text, r#"{"classes":["a","b","c","d"],"counts":[[1,1,0,0],[0,1,0,0],[1,0,0,0],[0,0,0,0]]}"#);
        assert_eq!(serde_json::from_str::<Confusion>(&text).expect("its own text"), confusion);
        let many = vec![String::new(); MOST_SHOWN + 1];
        let empty = Tally::new(many.len()).finish();
        assert!(Table::new(&empty, many.len()).confusion(&empty, &many).is_none());
    }

    #[test]
    fn rows_that_cannot_be_measured_are_counted() {
        let mut tally = Tally::new(2);
        for target in [-1.0, 0.5, 2.0, f64::NAN, f64::INFINITY] {
            tally.add(&[0.5, 0.5], target, 1.0);
        }
        tally.add(&[0.5, f64::NAN], 0.0, 1.0);
        tally.add(&[0.5, 0.5], 1.0, -1.0);
        let sums = tally.finish();
        assert_eq!((sums.faults.target, sums.faults.score, sums.faults.weight), (5, 1, 1));
        assert!(sums.confusion.is_empty() && sums.rows == 7);
    }
}
