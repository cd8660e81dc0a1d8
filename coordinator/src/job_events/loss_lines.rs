//! Log parsing: the steps and losses of a training script, from the lines that its first process prints.
//!
//! A *loss line* ends with a JSON object or a Python dict that has a number under `loss`. The `Trainer` of Transformers
//! prints such a dict, with quoted numbers and without a step, so the step can also come from its progress bar.

use sheaf_proto::v1;

/// The start of the lines of a script's first process.
const FIRST_RANK_PREFIX: &str = "[rank 0] ";

/// The state of the parser after a script's earlier lines.
#[derive(Debug, Default)]
pub(super) struct LossLineParser {
    /// The count and the total of a progress bar since the last loss line.
    bar: Option<(u64, u64)>,
    last: v1::TrainingProgress,
}

impl LossLineParser {
    /// Returns the progress that a line reports, if it is a loss line.
    pub(super) fn parse(&mut self, line: &str) -> Option<v1::TrainingProgress> {
        let text = line.strip_prefix(FIRST_RANK_PREFIX)?;
        if let Some((count, total)) = parse_bar(text) {
            // A bar such as `Loading weights: 100%` has ended before the step, and counts something else.
            let is_other_work = text.contains(": 100%|") && self.last.total_steps != Some(total);
            self.bar = (!is_other_work).then_some((count, total));
        }
        let (_, entries) = text.strip_suffix('}')?.split_once('{')?;
        let loss = find_number(entries, "loss")?;

        let bar = self.bar.take();
        let find_count = |key: &str| find_number(entries, key).filter(|count| *count >= 0.0).map(|count| count as u64);
        let step = find_count("step").or(bar.map(|(count, _)| count)).unwrap_or(self.last.step.saturating_add(1));
        // With a step of its own, the script may have a bar for something else.
        let bar_total = bar.map(|(_, total)| total).or(self.last.total_steps).filter(|_| find_count("step").is_none());
        let total_steps = find_count("total_steps").or(bar_total);
        let epoch = find_number(entries, "epoch").filter(|epoch| epoch.is_finite());
        self.last = v1::TrainingProgress { step, total_steps, epoch, loss, ..Default::default() };
        Some(self.last)
    }
}

/// Returns the count and the total of a tqdm bar, such as ` 20%|██   | 4/20 [00:01<00:04, 4.00it/s]`.
fn parse_bar(text: &str) -> Option<(u64, u64)> {
    let (_, bar) = text.split_once("%|")?;
    let (counts, _) = bar.split_once("| ")?.1.split_once(" [")?;
    let (count, total) = counts.split_once('/')?;
    count.parse().ok().zip(total.parse().ok())
}

/// Returns the number under a key. It may be quoted, or be the first argument of a call such as `tensor(0.5)`.
fn find_number(entries: &str, key: &str) -> Option<f64> {
    let (_, rest) = entries.split_once(&format!("'{key}':")).or_else(|| entries.split_once(&format!("\"{key}\":")))?;
    let value = rest.split([',', ')', '}']).next()?.rsplit('(').next()?;
    value.trim_matches([' ', '\'', '"']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> Vec<(u64, Option<u64>, f64)> {
        let mut parser = LossLineParser::default();
        let reports = lines.iter().filter_map(|line| parser.parse(&format!("{FIRST_RANK_PREFIX}{line}")));
        reports.map(|report| (report.step, report.total_steps, report.loss)).collect()
    }

    #[test]
    fn the_trainer_gets_its_steps_from_its_bar() {
        // The format of Transformers 5.27.
        let lines = [
            " 25%|██▌       | 5/20 [00:01<00:03,  4.71it/s]",
            "{'loss': '0.75', 'grad_norm': '1.2', 'learning_rate': '4e-05', 'epoch': '0.25'}",
            "{'eval_loss': '0.7', 'epoch': '0.25'}",
            " 50%|█████     | 10/20 [00:02<00:02,  4.71it/s]",
            "{'loss': '5e-05', 'grad_norm': '1.2', 'learning_rate': '3e-05', 'epoch': '0.5'}",
            "{'train_runtime': '4.2', 'train_loss': '0.3', 'epoch': '1'}",
        ];
        assert_eq!(parse(&lines), [(5, Some(20), 0.75), (10, Some(20), 5e-5)]);
    }

    #[test]
    fn a_finished_bar_of_other_work_gives_no_step() {
        let lines = [
            "Loading weights:  50%|█████     | 50/100 [00:05<00:05, 10.0it/s]",
            "Loading weights: 100%|██████████| 100/100 [00:10<00:00, 10.0it/s]",
            "{'loss': 3}",
            "Training:  50%|█████     | 10/20 [00:02<00:02,  4.71it/s]",
            "{'loss': 2}",
            "Training: 100%|██████████| 20/20 [00:04<00:00,  4.71it/s]",
            "{'loss': 1}",
        ];
        assert_eq!(parse(&lines), [(1, None, 3.0), (10, Some(20), 2.0), (20, Some(20), 1.0)]);
    }

    #[test]
    fn other_scripts_state_their_steps_or_have_their_lines_counted() {
        let lines = [
            "{'loss': tensor(2.5000, grad_fn=<MseLossBackward0>)}",
            "INFO {'loss': 2}",
            r#"{"step": 40, "total_steps": 90, "loss": 0.5}"#,
            "{'loss': 'hinge'}",
            "loss: 3",
        ];
        assert_eq!(parse(&lines), [(1, None, 2.5), (2, None, 2.0), (40, Some(90), 0.5)]);
        assert_eq!(LossLineParser::default().parse("[rank 1] {'loss': 2}"), None);
    }
}
