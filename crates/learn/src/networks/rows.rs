//! The per-shard state that a worker caches between the steps of neural network training.

use std::ops::Range;

use super::fit::Plan;
use super::inputs::Inputs;
use super::loss::Aim;
use crate::algorithm::LearnError;
use crate::kernels::Design;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::task::Task;

/// The preprocessed rows of one data split.
#[derive(Debug, Default)]
pub struct Rows {
    /// The network inputs.
    pub inputs: Inputs,
    /// The training targets.
    pub aims: Vec<Aim>,
}

/// The cached training and validation rows of a shard, and the current permutation of the training rows.
#[derive(Debug, Default)]
pub struct Local {
    segments: [Option<Rows>; 2],
    /// The epoch that `order` belongs to.
    epoch: Option<u32>,
    order: Vec<u32>,
}

impl Rows {
    /// Reads and preprocesses the rows of a data split.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema or has no target.
    pub fn read(task: Task, schema: &Schema, plan: &Plan, shard: &EncodedShard, segment: Segment) -> Result<Self, LearnError> {
        let range = shard.range(segment);
        Design::new(schema, shard, range.clone())?;
        let there = |values: &Option<crate::shard::Shared<f64>>| values.clone().filter(|values| values.len() == shard.rows);
        let target = there(&shard.target)
            .ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        let (weight, offset) = (there(&shard.weight), there(&shard.offset));
        let aim = |row: usize| {
            let (y, offset) = (target[row], offset.as_ref().map_or(0.0, |offset| offset[row]));
            let own = weight.as_ref().map_or(1.0, |weight| weight[row]);
            let class = if task == Task::Regression { 0 } else { y as usize };
            let weight = (own * plan.factors.get(class).copied().unwrap_or_default()) as f32;
            match task {
                Task::Regression => Aim { target: ((y - offset - plan.target[0]) / plan.target[1]) as f32, weight, offset: 0.0 },
                _ => Aim { target: y as f32, weight, offset: offset as f32 },
            }
        };
        Ok(Self { inputs: Inputs::read(schema, &plan.scales, shard, range.clone()), aims: range.map(aim).collect() })
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        self.inputs.bytes() + self.aims.len() * size_of::<Aim>()
    }
}

impl Local {
    /// Returns the rows of a data split, if they are cached.
    pub fn rows(&self, segment: Segment) -> Option<&Rows> {
        self.segments.get(segment as usize)?.as_ref()
    }

    /// Caches the rows of a data split.
    pub fn keep(&mut self, segment: Segment, rows: Option<Rows>) {
        if let Some(place) = self.segments.get_mut(segment as usize) {
            *place = rows;
        }
    }

    /// Switches to the row permutation of an epoch, calling `shuffle` unless it is already cached.
    pub fn bring_to(&mut self, epoch: u32, draw: impl FnOnce() -> Vec<u32>) {
        if self.epoch != Some(epoch) {
            (self.epoch, self.order) = (Some(epoch), draw());
        }
    }

    /// Returns the row indices of a block.
    pub fn block(&self, size: usize, number: u32) -> &[u32] {
        self.order.chunks(size).nth(number as usize).unwrap_or_default()
    }

    /// Returns the row indices at some positions of the epoch's permutation.
    pub fn places(&self, positions: Range<usize>) -> &[u32] {
        self.order.get(positions).unwrap_or_default()
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        4 * self.order.len() + self.segments.iter().flatten().map(Rows::bytes).sum::<usize>()
    }
}
