//! Stage reuse: runs identical stages of a query once, like Spark's exchange reuse.
//!
//! DataFusion plans a CTE or a view again wherever it is read, and semi-join reduction reads small tables twice.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use ballista_core::JobId;
use ballista_core::execution_plans::{ShuffleWriter, ShuffleWriterExec, SortShuffleWriterExec, UnresolvedShuffleExec};
use ballista_scheduler::planner::{DefaultDistributedPlanner, DistributedPlanner};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::physical_plan::ExecutionPlan;
use datafusion_proto::physical_plan::PhysicalProtoConverterExtension;
use prost::Message;
use sheaf_sql::traversal::TreeTraversal;

use crate::codec::SheafPhysicalCodec;
use crate::workarounds::deep_plans::PieceConverter;
use crate::workarounds::plan_roundtrip_check::check_roundtrip;

type StageRef = Arc<dyn ShuffleWriter>;

/// Splits a plan into stages as Ballista does, and removes those that repeat an earlier one.
pub(crate) struct ReusingStagePlanner;

impl DistributedPlanner for ReusingStagePlanner {
    fn plan_query_stages<'a>(
        &'a mut self,
        query_id: &'a JobId,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> ballista_core::error::Result<Vec<StageRef>> {
        Ok(remove_repeated_stages(DefaultDistributedPlanner::new().plan_query_stages(query_id, plan, config)?)?)
    }
}

/// Removes repeated stages from a list in which every stage follows its inputs.
fn remove_repeated_stages(stages: Vec<StageRef>) -> Result<Vec<StageRef>> {
    let mut schema_counts = HashMap::new();
    for stage in &stages {
        *schema_counts.entry(stage.schema()).or_insert(0) += 1;
    }
    let (codec, mut by_input) = (SheafPhysicalCodec::default(), HashMap::<Vec<u8>, Vec<StageRef>>::new());
    let (mut kept, mut replacements) = (Vec::new(), HashMap::new());
    for stage in stages {
        // Serializing a scan of many files is not free.
        let may_repeat = schema_counts[&stage.schema()] > 1;
        let stage = replace_inputs(stage, &replacements)?;
        if let ([input], true) = (&stage.children()[..], may_repeat) {
            // Workers run the serialized plan, so equal bytes give equal rows.
            let bytes = PieceConverter::default().execution_plan_to_proto(input, &codec)?.encode_to_vec();
            let candidates = by_input.entry(bytes).or_default();
            let partitioning = stage.shuffle_output_partitioning();
            if let Some(earlier) = candidates.iter().find(|earlier| earlier.shuffle_output_partitioning() == partitioning) {
                // The removed stage is never sent, so this is where a property that serialization lost is noticed.
                check_roundtrip(input, earlier.children()[0])?;
                replacements.insert(stage.stage_id(), earlier.stage_id());
                continue;
            }
            candidates.push(Arc::clone(&stage));
        }
        kept.push(stage);
    }
    Ok(kept)
}

/// Makes a stage read the replacements of removed stages, which are given by stage ID.
fn replace_inputs(stage: StageRef, replacements: &HashMap<usize, usize>) -> Result<StageRef> {
    let plan: Arc<dyn ExecutionPlan> = stage;
    let replaced = plan.transform_up(|node| {
        let Some(mut reader) = node.downcast_ref::<UnresolvedShuffleExec>().cloned() else { return Ok(Transformed::no(node)) };
        let Some(replacement) = replacements.get(&reader.stage_id) else { return Ok(Transformed::no(node)) };
        reader.stage_id = *replacement;
        Ok(Transformed::yes(Arc::new(reader) as _))
    })?;
    let root: Arc<dyn Any + Send + Sync> = replaced.data;
    let writer = root.downcast::<ShuffleWriterExec>().map(|writer| writer as StageRef);
    let writer = writer.or_else(|root| root.downcast::<SortShuffleWriterExec>().map(|writer| writer as StageRef));
    writer.map_err(|_| internal_datafusion_err!("a stage has an unknown shuffle writer"))
}
