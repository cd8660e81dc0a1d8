//! The stage graph, with stage reuse: identical stages of a query run once, like Spark's exchange reuse.
//!
//! DataFusion plans a CTE or a view again wherever it is read, and semi-join reduction reads small tables twice.

use std::collections::HashMap;
use std::sync::Arc;

use ballista_core::JobId;
use ballista_core::execution_plans::sort_shuffle::SortShuffleConfig;
use ballista_core::execution_plans::{ShuffleWriter, ShuffleWriterExec, SortShuffleWriterExec, UnresolvedShuffleExec};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_plan::{ExecutionPlanProperties, Partitioning};
use datafusion_proto::physical_plan::PhysicalProtoConverterExtension;
use prost::Message;
use sheaf_sql_core::traversal::TreeTraversal;

use super::adaptive::{Adaptation, adapt_when_resolved};
use super::operators::{PlanRef, count_partitions};
use crate::codec::SheafPhysicalCodec;
use crate::shuffle::block_sizes::BlockSizes;
use crate::workarounds::deep_plans::PieceConverter;
use crate::workarounds::plan_roundtrip_check::check_roundtrip;

/// The way in which the rows of a stage are read.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum StageOutput {
    /// By the hash of their keys.
    Shuffled(Partitioning),
    /// Each reader takes all partitions.
    Gathered,
    /// Each reader takes one partition as it is.
    Partitions,
    /// As the input of [ranges](super::range_sort), in any partitions.
    Unsorted,
    /// As the query's result, one partition after another.
    Result,
}

pub(super) struct Stage {
    pub(super) plan: PlanRef,
    output: StageOutput,
    /// The most partitions that the adapted plan has. A reader would miss the rows of any further one.
    pub(super) max_partitions: usize,
    pub(super) is_reused: bool,
    /// Further plans whose inputs the stage waits for, and which its rewrite may use.
    pub(super) alternatives: Vec<PlanRef>,
    adaptation: Adaptation,
    /// The serialized plan, or nothing until it is needed. Serializing a scan of many files is not free.
    encoded: Vec<u8>,
}

impl Stage {
    /// Sets the rewrite that is applied to the plan when its inputs have finished.
    pub(super) fn adapt(&mut self, rewrite: impl Fn(PlanRef, &[PlanRef]) -> Result<PlanRef> + Send + Sync + 'static) {
        self.adaptation = Adaptation(Arc::new(rewrite));
    }

    fn encode(&mut self) -> Result<&[u8]> {
        if self.encoded.is_empty() {
            let codec = SheafPhysicalCodec::default();
            self.encoded = PieceConverter::default().execution_plan_to_proto(&self.plan, &codec)?.encode_to_vec();
        }
        Ok(&self.encoded)
    }

    fn partitioning(&self) -> Partitioning {
        match &self.output {
            StageOutput::Shuffled(partitioning) => partitioning.clone(),
            StageOutput::Partitions => self.plan.output_partitioning().clone(),
            StageOutput::Gathered | StageOutput::Unsorted | StageOutput::Result => {
                Partitioning::UnknownPartitioning(self.max_partitions)
            }
        }
    }
}

/// The stages of a query. Until the writers are created, readers refer to a stage by its index.
pub(super) struct StageGraph {
    pub(super) stages: Vec<Stage>,
    pub(super) sizes: Arc<BlockSizes>,
}

impl StageGraph {
    /// Adds a stage unless an identical one exists, and returns its index.
    pub(super) fn add(&mut self, plan: PlanRef, output: StageOutput) -> Result<usize> {
        let max_partitions = count_partitions(&plan);
        let (alternatives, adaptation) = (Vec::new(), Adaptation(Arc::new(|plan, _| Ok(plan))));
        let mut stage = Stage { plan, output, max_partitions, is_reused: false, alternatives, adaptation, encoded: Vec::new() };
        for (index, earlier) in self.stages.iter_mut().enumerate() {
            // Workers run the serialized plan, so equal bytes give equal rows.
            if earlier.output == stage.output
                && earlier.plan.schema() == stage.plan.schema()
                && earlier.encode()? == stage.encode()?
            {
                // The new stage is never sent, so this is where a property that serialization lost is noticed.
                check_roundtrip(&stage.plan, &earlier.plan)?;
                earlier.is_reused = true;
                return Ok(index);
            }
        }
        self.stages.push(stage);
        Ok(self.stages.len() - 1)
    }

    /// Returns a reader of a stage's partitions.
    pub(super) fn read(&self, index: usize) -> PlanRef {
        let stage = &self.stages[index];
        Arc::new(UnresolvedShuffleExec::new(index, stage.plan.schema(), stage.partitioning()))
    }

    /// Returns a reader that gives every task all rows of a stage.
    pub(super) fn broadcast(&self, index: usize) -> PlanRef {
        let stage = &self.stages[index];
        Arc::new(UnresolvedShuffleExec::new_broadcast(index, stage.plan.schema(), stage.partitioning().partition_count()))
    }

    /// Returns Ballista's form of the stages. They are numbered from 1, and each follows its inputs.
    pub(super) fn create_writers(&self, last: usize, query_id: &JobId) -> Result<Vec<Arc<dyn ShuffleWriter>>> {
        let mut ordered = Vec::new();
        self.assign_id(last, &mut HashMap::new(), &mut ordered)?;

        let mut writers: Vec<Arc<dyn ShuffleWriter>> = Vec::new();
        for (id, (index, plans)) in (1..).zip(ordered) {
            let stage = &self.stages[index];
            let plan = adapt_when_resolved(plans, &stage.adaptation, &self.sizes)?;
            let work_dir = String::new();
            if let StageOutput::Shuffled(partitioning) = &stage.output {
                let writer = SortShuffleWriterExec::try_new(
                    query_id.clone(),
                    id,
                    plan,
                    work_dir,
                    partitioning.clone(),
                    SortShuffleConfig::default(),
                )?;
                writers.push(Arc::new(writer));
            } else {
                writers.push(Arc::new(ShuffleWriterExec::try_new(query_id.clone(), id, plan, work_dir)?));
            }
        }
        Ok(writers)
    }

    /// Appends a stage to `ordered` after its inputs, with their IDs in its readers, and returns its own ID.
    fn assign_id(
        &self,
        index: usize,
        ids: &mut HashMap<usize, usize>,
        ordered: &mut Vec<(usize, Vec<PlanRef>)>,
    ) -> Result<usize> {
        if let Some(id) = ids.get(&index) {
            return Ok(*id);
        }
        let stage = &self.stages[index];
        let mut plans = Vec::new();
        for plan in std::iter::once(&stage.plan).chain(&stage.alternatives) {
            let numbered = Arc::clone(plan).transform_up(|node| {
                let Some(mut reader) = node.downcast_ref::<UnresolvedShuffleExec>().cloned() else {
                    return Ok(Transformed::no(node));
                };
                reader.stage_id = self.assign_id(reader.stage_id, ids, ordered)?;
                Ok(Transformed::yes(Arc::new(reader) as PlanRef))
            });
            plans.push(numbered?.data);
        }
        ordered.push((index, plans));
        ids.insert(index, ordered.len());
        Ok(ordered.len())
    }
}
