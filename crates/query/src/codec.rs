//! Plan serialization for Sheaf's custom physical operators.
//!
//! A custom operator is encoded as a magic prefix followed by one line of JSON. All other operators are delegated to
//! Ballista's codec.

use std::sync::Arc;

use ballista_core::execution_plans::{ShuffleWriterExec, SortShuffleWriterExec};
use ballista_core::serde::BallistaPhysicalExtensionCodec;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::{AggregateUDF, ScalarUDF, WindowUDF};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use datafusion_proto::physical_plan::{
    AsExecutionPlan, PhysicalExtensionCodec, PhysicalPlanDecodeContext, PhysicalProtoConverterExtension,
};
use datafusion_proto::protobuf::PhysicalPlanNode;
use serde::{Deserialize, Serialize};
use sheaf_dataflow::blocking::run_blocking;
use sheaf_dataflow::functions::kept::{self, Kept};
use sheaf_dataflow::physical::{BeyondExec, UnionInTurnExec, WholeExec};
use sheaf_dataflow::scan::rows::{arrived, carried};
use sheaf_dataflow::sql::bundles::{BatchLayout, BundleExec};
use sheaf_job::Format;

use super::bucket::{BucketExec, Buckets};
use super::deep_plans::PieceConverter;
use super::shards::{ShardsExec, Writing};
use super::travel;

/// The magic prefix of Sheaf's payloads. No protobuf message starts with these bytes.
const MARK: &[u8] = b"\xff\xffsheaf:";

/// The serialized form of a custom operator, without its inputs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Node {
    Bucket(Buckets),
    Shards(Writing),
    /// A single-partition requirement that matters only for planning. It is decoded as just its input.
    Whole,
    /// A wrapper that hides the incorrect ordering or constant-column properties that its input reports.
    Beyond,
    /// A union that reads its inputs sequentially into one partition.
    InTurn,
    /// A scan of a row-oriented file format. The JSON is followed by an equivalent Arrow file scan, which DataFusion
    /// can serialize.
    Rows(Format),
    /// Bundles the columns of a wide table, or expands them.
    Bundle(BatchLayout),
}

/// Separates the JSON line from the payload that follows it.
const BEHIND: u8 = b'\n';

/// Extends Ballista's physical plan codec with Sheaf's operators and window functions.
#[derive(Debug, Default)]
pub(super) struct Codec {
    inner: BallistaPhysicalExtensionCodec,
    /// The context in which stages are decoded for the round-trip check before they are sent. `None` disables the
    /// check.
    reading: Option<Arc<TaskContext>>,
}

impl Codec {
    /// Creates a codec that fails to encode a stage if decoding it would produce a different plan.
    pub(super) fn checking(session: &SessionContext) -> Self {
        Self { reading: Some(session.task_ctx()), ..Self::default() }
    }

    /// Encodes the root of a stage, after checking that its inputs survive the round trip.
    fn encode_stage(
        &self,
        root: Arc<dyn ExecutionPlan>,
        buf: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
        context: &TaskContext,
    ) -> Result<()> {
        let pieces = PieceConverter::default();
        let mut inputs = Vec::new();
        for input in root.children() {
            let sent = pieces.execution_plan_to_proto(input, self)?;
            travel::same(input, &pieces.proto_to_execution_plan(&sent, &PhysicalPlanDecodeContext::new(context, self))?)?;
            inputs.push(sent);
        }
        let mut payload = Vec::new();
        self.inner.try_encode(root, &mut payload, converter)?;
        buf.extend(pieces.stage_payload(payload, inputs));
        Ok(())
    }
}

impl PhysicalExtensionCodec for Codec {
    fn try_decode(
        &self,
        buf: &[u8],
        inputs: &[Arc<dyn ExecutionPlan>],
        ctx: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Some(node) = buf.strip_prefix(MARK) else { return self.inner.try_decode(buf, inputs, ctx, converter) };
        let (line, behind) = node.split_at(node.iter().position(|byte| *byte == BEHIND).unwrap_or(node.len()));
        let node: Node = serde_json::from_slice(line).map_err(|e| DataFusionError::External(Box::new(e)))?;
        if let Node::Rows(format) = node {
            let carrier = PhysicalPlanNode::try_decode(&behind[1.min(behind.len())..])?;
            let scan = converter.proto_to_execution_plan(&carrier, &PhysicalPlanDecodeContext::new(ctx, self))?;
            return arrived(scan.as_ref(), format);
        }
        if let Node::InTurn = node {
            return Ok(Arc::new(UnionInTurnExec::try_new(inputs.to_vec())?));
        }
        let [input] = inputs else {
            return Err(DataFusionError::Internal(format!("a Sheaf operator was decoded with {} inputs instead of one", inputs.len())));
        };
        let input = Arc::clone(input);
        Ok(match node {
            Node::Bucket(buckets) => Arc::new(BucketExec::try_new(input, buckets)?),
            Node::Shards(writing) => Arc::new(ShardsExec::new(input, writing)),
            Node::Bundle(layout) => Arc::new(BundleExec::try_new(input, layout)?),
            Node::Whole => input,
            Node::Beyond => Arc::new(BeyondExec::new(input)?),
            Node::Rows(_) | Node::InTurn => return Err(DataFusionError::Internal("a scan or union was decoded as a unary operator".to_owned())),
        })
    }

    fn try_encode(
        &self,
        node: Arc<dyn ExecutionPlan>,
        buf: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let ours = if let Some(bucket) = node.downcast_ref::<BucketExec>() {
            Node::Bucket(bucket.buckets().clone())
        } else if let Some(shards) = node.downcast_ref::<ShardsExec>() {
            Node::Shards(shards.writing().clone())
        } else if let Some(bundle) = node.downcast_ref::<BundleExec>() {
            Node::Bundle(bundle.layout().clone())
        } else if node.is::<WholeExec>() {
            Node::Whole
        } else if node.is::<BeyondExec>() {
            Node::Beyond
        } else if node.is::<UnionInTurnExec>() {
            Node::InTurn
        } else if let Some((format, carrier)) = carried(node.as_ref()) {
            buf.extend_from_slice(MARK);
            serde_json::to_writer(&mut *buf, &Node::Rows(format)).map_err(|e| DataFusionError::External(Box::new(e)))?;
            buf.push(BEHIND);
            return converter.execution_plan_to_proto(&carrier, self)?.try_encode(buf);
        } else {
            let stage = node.is::<ShuffleWriterExec>() || node.is::<SortShuffleWriterExec>();
            return match self.reading.as_ref().filter(|_| stage) {
                Some(context) => run_blocking(|| self.encode_stage(node, buf, converter, context)),
                None => self.inner.try_encode(node, buf, converter),
            };
        };
        buf.extend_from_slice(MARK);
        serde_json::to_writer(buf, &ours).map_err(|e| DataFusionError::External(Box::new(e)))
    }

    fn try_decode_udf(&self, name: &str, buf: &[u8]) -> Result<Arc<ScalarUDF>> {
        self.inner.try_decode_udf(name, buf)
    }

    fn try_encode_udf(&self, node: &ScalarUDF, buf: &mut Vec<u8>) -> Result<()> {
        self.inner.try_encode_udf(node, buf)
    }

    fn try_decode_udaf(&self, name: &str, buf: &[u8]) -> Result<Arc<AggregateUDF>> {
        self.inner.try_decode_udaf(name, buf)
    }

    fn try_encode_udaf(&self, node: &AggregateUDF, buf: &mut Vec<u8>) -> Result<()> {
        self.inner.try_encode_udaf(node, buf)
    }

    fn try_decode_udwf(&self, name: &str, buf: &[u8]) -> Result<Arc<WindowUDF>> {
        let Some(ways) = buf.strip_prefix(MARK) else { return self.inner.try_decode_udwf(name, buf) };
        let ways = serde_json::from_slice(ways).map_err(|e| DataFusionError::External(Box::new(e)))?;
        kept::named(name, ways).ok_or_else(|| DataFusionError::Internal(format!("unknown window function `{name}`")))
    }

    fn try_encode_udwf(&self, node: &WindowUDF, buf: &mut Vec<u8>) -> Result<()> {
        let Some(kept) = node.inner().downcast_ref::<Kept>() else { return self.inner.try_encode_udwf(node, buf) };
        buf.extend_from_slice(MARK);
        serde_json::to_writer(buf, &kept.ways()).map_err(|e| DataFusionError::External(Box::new(e)))
    }
}
