//! Conversions for `common.proto`: stage ids, fencing tokens, blocks (aligned subtrees of the reduction tree over
//! shards), and worker capabilities.

use sheaf_cluster_scheduler::coverage::ShardBlock;
use sheaf_cluster_scheduler::id::{FencingToken, Generation, JobId, StageId, Term};
use sheaf_cluster_scheduler::{ShareClaim, WorkerCapabilities};

use crate::v1;

/// A protobuf message lacks a required field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the message lacks the required field `{0}`")]
pub struct MissingFieldError(pub &'static str);

impl From<MissingFieldError> for tonic::Status {
    fn from(missing: MissingFieldError) -> Self {
        tonic::Status::invalid_argument(missing.to_string())
    }
}

impl From<v1::PythonSupport> for WorkerCapabilities {
    fn from(support: v1::PythonSupport) -> Self {
        Self {
            pool: String::new(),
            runs_all_python: support.all_namespaces,
            python_namespaces: support.namespaces,
            gpus: support.gpus,
        }
    }
}

impl From<&v1::WorkerSummary> for WorkerCapabilities {
    fn from(worker: &v1::WorkerSummary) -> Self {
        Self { pool: worker.pool.clone(), ..Self::from(worker.python.clone().unwrap_or_default()) }
    }
}

impl From<v1::ShareClaim> for ShareClaim {
    fn from(v1::ShareClaim { namespace, weight, priority }: v1::ShareClaim) -> Self {
        Self { namespace, weight, priority }
    }
}

impl From<ShareClaim> for v1::ShareClaim {
    fn from(ShareClaim { namespace, weight, priority }: ShareClaim) -> Self {
        Self { namespace, weight, priority }
    }
}

impl From<&StageId> for v1::Stage {
    fn from(stage: &StageId) -> Self {
        v1::Stage { job: stage.job.0.clone(), number: stage.number }
    }
}

impl TryFrom<Option<v1::Stage>> for DecodedStage {
    type Error = MissingFieldError;

    fn try_from(stage: Option<v1::Stage>) -> Result<Self, MissingFieldError> {
        let stage = stage.ok_or(MissingFieldError("stage"))?;
        Ok(DecodedStage(StageId { job: JobId(stage.job), number: stage.number }))
    }
}

/// A stage decoded from an optional protobuf field. The orphan rule requires this wrapper, because neither `Option` nor
/// the domain type is defined in this crate.
pub struct DecodedStage(pub StageId);

/// A fencing token decoded from an optional protobuf field.
pub struct DecodedToken(pub FencingToken);

/// A reduction tree block decoded from an optional protobuf field.
pub struct DecodedBlock(pub ShardBlock);

impl From<FencingToken> for v1::Token {
    fn from(token: FencingToken) -> Self {
        v1::Token { term: token.term.0, generation: token.generation.0 }
    }
}

impl TryFrom<Option<v1::Token>> for DecodedToken {
    type Error = MissingFieldError;

    fn try_from(token: Option<v1::Token>) -> Result<Self, MissingFieldError> {
        let token = token.ok_or(MissingFieldError("token"))?;
        Ok(DecodedToken(FencingToken { term: Term(token.term), generation: Generation(token.generation) }))
    }
}

impl From<ShardBlock> for v1::Block {
    fn from(block: ShardBlock) -> Self {
        v1::Block { level: block.level, index: block.index }
    }
}

impl TryFrom<Option<v1::Block>> for DecodedBlock {
    type Error = MissingFieldError;

    fn try_from(block: Option<v1::Block>) -> Result<Self, MissingFieldError> {
        let block = block.ok_or(MissingFieldError("block"))?;
        Ok(DecodedBlock(ShardBlock { level: block.level, index: block.index }))
    }
}
