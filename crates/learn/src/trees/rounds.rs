//! The boosting loop on the coordinator: gradient scales, tree batches and stopping criteria.
//!
//! A forest runs the same loop without recomputing the gradients between rounds.

use crate::algorithm::{LearnError, Progress};

use super::batch::Batch;
use super::boosting::{Boosting, Losses, State, best_iteration};
use super::grown::Grown;
use super::histogram::Histogram;
use super::partial::{Extent, LeafSum};
use super::ranges::Rules;
use super::split::Scale;

impl Boosting {
    /// Records the losses and gradient scales after the rounds so far, then starts the next round or stops.
    pub(super) fn take_slopes(&self, state: &mut State, extent: &Extent) -> Result<Progress, LearnError> {
        let outputs = self.objective.outputs();
        if extent.most.len() != outputs || extent.spread.len() != outputs {
            return Err(LearnError::Data("the number of gradient outputs does not match the objective".into()));
        }
        let rounds = state.trees.len() / outputs;
        let losses = self.losses(state, extent)?;
        if self.settings.forest {
            // A forest is only evaluated before the first tree and after the last, so pad the rounds in between.
            let last = state.losses.last().copied();
            state.losses.extend(last.map(|l| std::iter::repeat_n(l, rounds - 1)).into_iter().flatten());
        }
        if state.losses.len() == rounds {
            state.losses.push(losses);
        }
        state.scales = self.scales(state, extent);
        let fitted = state.scales.iter().all(|s| s.gradient == 0.0 || s.hessian == 0.0);
        if fitted || rounds >= self.settings.trees as usize || self.has_stalled(state) || self.gives_up(state) {
            return Ok(Progress::Done);
        }
        state.growing = Some(self.next_batch(state));
        Ok(Progress::Continue)
    }

    fn losses(&self, state: &State, extent: &Extent) -> Result<Losses, LearnError> {
        let (Some(survey), Some(begin)) = (&state.survey, &state.begin) else {
            return Err(LearnError::Data("received gradients before the dataset statistics".into()));
        };
        let train = extent.train.value() / survey.weighted(begin.class_weight.as_deref()).iter().sum::<f64>();
        let weight = survey.validation.value();
        let validation = (weight > 0.0).then(|| extent.validation.value() / weight);
        if extent.overflow || !train.is_finite() || validation.is_some_and(|v| !v.is_finite()) {
            return Err(LearnError::Data(
                "the loss overflows: scale the target, decrease `learning_rate` or increase `min_child_weight`".into(),
            ));
        }
        Ok(Losses { train, validation })
    }

    /// Returns the quantization scale of each output. It is zero for a class without training rows, so that its trees
    /// are single leaves with value 0.
    fn scales(&self, state: &State, extent: &Extent) -> Vec<Scale> {
        let weights = state.survey.as_ref().map(|survey| survey.class_weights()).unwrap_or_default();
        let scale = |(output, most): (usize, &[f32; 2])| {
            let absent = extent.most.len() > 1 && weights.get(output).is_none_or(|&w| w == 0.0);
            let [gradient, hessian] = if absent { [0.0; 2] } else { most.map(f64::from) };
            Scale { gradient, hessian, dispersion: extent.dispersion(output) }
        };
        extent.most.iter().enumerate().map(scale).collect()
    }

    /// Returns the next batch of trees, from one boosting round or from several rounds of a forest.
    fn next_batch(&self, state: &State) -> Batch {
        let (settings, outputs) = (&self.settings, state.scales.len());
        let first = state.trees.len();
        let rows = state.survey.as_ref().map_or(0, |survey| survey.rows);
        let deepest = settings.max_depth.filter(|&depth| depth < 63).map_or(u64::MAX, |depth| 1 << depth);
        let leaves = u64::from(settings.max_leaves).min(deepest).min(rows);
        let rounds = if settings.forest { settings.trees as usize } else { first / outputs + 1 };
        if settings.together > 1 {
            // Grow one multiclass tree per round, using the tree index of the first class. Its histograms only sum
            // weights.
            let weight = state.scales.iter().fold(0.0, |most, scale| if scale.hessian > most { scale.hessian } else { most });
            let scale = Scale { gradient: weight, hessian: weight, dispersion: 0.0 };
            let first = first / outputs;
            let end = (first + settings.limits.trees_of(leaves)).min(rounds);
            return Batch::new((first..end).map(|round| ((round * outputs) as u32, scale)));
        }
        let end = (first + settings.limits.trees_of(leaves)).min(rounds * outputs);
        Batch::new((first..end).map(|tree| (tree as u32, state.scales[tree % outputs])))
    }

    /// Returns whether `give_up_above` prunes the fit.
    pub(super) fn gives_up(&self, state: &State) -> bool {
        self.settings.give_up_above.is_some_and(|bar| {
            let losses: Vec<f64> = state.losses.iter().filter_map(|losses| losses.validation).collect();
            super::outlook::is_hopeless(&losses, self.settings.trees as usize, bar)
        })
    }

    fn has_stalled(&self, state: &State) -> bool {
        let waited = state.losses.len() - 1 - best_iteration(&state.losses);
        self.settings.early_stopping.is_some_and(|rounds| waited >= rounds as usize)
    }

    pub(super) fn take_level(&self, state: &mut State, histograms: Vec<Histogram>) -> Result<Progress, LearnError> {
        self.grow(state, |batch, rules| batch.take(&self.settings.limits, rules, histograms))
    }

    /// Applies the result of a histogram step to the growing trees, and decides whether training continues.
    pub(super) fn grow(
        &self,
        state: &mut State,
        apply: impl FnOnce(&mut Batch, Rules<'_>) -> Result<(), LearnError>,
    ) -> Result<Progress, LearnError> {
        let (Some(begin), Some(batch)) = (&state.begin, &mut state.growing) else {
            return Err(LearnError::Data("received histograms, but no tree is being grown".into()));
        };
        let regularization = &self.settings.regularization.of_rows(state.survey.as_ref().map_or(0, |survey| survey.rows));
        let rules = Rules { settings: &self.settings, regularization, bins: &begin.bins, level: self.level };
        apply(batch, rules)?;
        // A round without splits adds nothing. Without sampling or dropout, every later round would be the same, so
        // stop.
        let drops = self.settings.dropout.is_some();
        let drawn = [self.settings.subsample, self.settings.colsample_bytree, self.settings.colsample_bynode];
        let whole = batch.len() == state.scales.len();
        if !self.settings.forest && !drops && whole && batch.is_grown() && batch.is_bare() && drawn == [1.0; 3] {
            state.is_held_back = batch.is_held_back();
            state.growing = None;
            return Ok(Progress::Done);
        }
        Ok(Progress::Continue)
    }

    pub(super) fn take_leaves(&self, state: &mut State, sums: &[LeafSum]) -> Result<Progress, LearnError> {
        let (Some(begin), Some(batch)) = (&state.begin, state.growing.take()) else {
            return Err(LearnError::Data("received leaf sums, but no tree is being grown".into()));
        };
        let grown = batch.finish(&self.settings, &begin.base, begin.weight_unit, sums)?;
        match self.renew(state, grown) {
            None => {
                state.growing = Some(batch);
                Ok(Progress::Continue)
            }
            Some(grown) => self.take_trees(state, grown),
        }
    }

    /// Appends finished trees, and starts the next batch if the round or forest is incomplete.
    pub(super) fn take_trees(&self, state: &mut State, grown: Vec<Grown>) -> Result<Progress, LearnError> {
        state.trees.extend(grown);
        let in_round = !state.trees.len().is_multiple_of(state.scales.len());
        let in_forest = self.settings.forest && state.trees.len() < self.settings.trees as usize * state.scales.len();
        if in_round || in_forest {
            state.growing = Some(self.next_batch(state));
        }
        Ok(Progress::Continue)
    }
}
