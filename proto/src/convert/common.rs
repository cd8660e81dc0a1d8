//! Conversions for `common.proto`.

use sheaf_cluster::coverage::Block;
use sheaf_cluster::id::{Generation, JobId, Stage, Term, Token};

use crate::v1;

/// A protobuf message lacks a required field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the message lacks the required field `{0}`")]
pub struct Missing(pub &'static str);

impl From<Missing> for tonic::Status {
    fn from(missing: Missing) -> Self {
        tonic::Status::invalid_argument(missing.to_string())
    }
}

impl From<&Stage> for v1::Stage {
    fn from(stage: &Stage) -> Self {
        v1::Stage { job: stage.job.0.clone(), number: stage.number }
    }
}

impl TryFrom<Option<v1::Stage>> for StageOf {
    type Error = Missing;

    fn try_from(stage: Option<v1::Stage>) -> Result<Self, Missing> {
        let stage = stage.ok_or(Missing("stage"))?;
        Ok(StageOf(Stage { job: JobId(stage.job), number: stage.number }))
    }
}

/// A stage decoded from an optional protobuf field. The orphan rule requires this wrapper, because neither `Option` nor
/// the domain type is defined in this crate.
pub struct StageOf(pub Stage);

/// A fencing token decoded from an optional protobuf field.
pub struct TokenOf(pub Token);

/// A reduction tree block decoded from an optional protobuf field.
pub struct BlockOf(pub Block);

impl From<Token> for v1::Token {
    fn from(token: Token) -> Self {
        v1::Token { term: token.term.0, generation: token.generation.0 }
    }
}

impl TryFrom<Option<v1::Token>> for TokenOf {
    type Error = Missing;

    fn try_from(token: Option<v1::Token>) -> Result<Self, Missing> {
        let token = token.ok_or(Missing("token"))?;
        Ok(TokenOf(Token { term: Term(token.term), generation: Generation(token.generation) }))
    }
}

impl From<Block> for v1::Block {
    fn from(block: Block) -> Self {
        v1::Block { level: block.level, index: block.index }
    }
}

impl TryFrom<Option<v1::Block>> for BlockOf {
    type Error = Missing;

    fn try_from(block: Option<v1::Block>) -> Result<Self, Missing> {
        let block = block.ok_or(Missing("block"))?;
        Ok(BlockOf(Block { level: block.level, index: block.index }))
    }
}
