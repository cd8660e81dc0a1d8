//! The `embed_text` step: sentence embeddings from a pretrained ONNX model, as sentence-transformers computes them.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterRange, define_parameter};
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};

use crate::features::embedding::{
    DIMENSIONS, FROM_MODEL, MODEL, NORMALIZE, OUTPUT, POOLING_MODES, plan_embeddings, report_unpinned,
};
use crate::features::planner::FeaturePlanner;
use crate::features::python_op::{PythonFunction, TextSettings};
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::select_text_columns;

pub const STEP: StepDefinition = StepDefinition {
    name: "embed_text",
    doc: "encodes each text with a pretrained ONNX model: `<column>_1`, `<column>_2` and so on",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            MODEL,
            define_parameter(
                "pooling",
                ParameterRange::OneOf(POOLING_MODES),
                FROM_MODEL,
                "how the token embeddings are combined",
            ),
            NORMALIZE,
            define_parameter(
                "max_tokens",
                ParameterRange::Integer(4, 1 << 20),
                FROM_MODEL,
                "texts are truncated to this many tokens, including special tokens",
            )
            .with_aliases(&["max_seq_length", "max_length"]),
            OUTPUT,
            DIMENSIONS,
        ],
        store_unchanged,
    ),
    aliases: &["SentenceTransformer"],
    plan: plan_arguments::<EmbedText>,
};

/// Pinning has resolved `model`, `output` and `dimensions` to `files` and `settings`.
#[derive(Deserialize)]
struct EmbedText {
    columns: Vec<String>,
    pooling: Option<String>,
    normalize: Option<bool>,
    max_tokens: Option<u32>,
    #[serde(default)]
    environment: PythonEnvironment,
    files: Option<FileBundle>,
    settings: Option<TextSettings>,
}

impl StepArguments for EmbedText {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let columns = select_text_columns(planner, &self.columns);
        let (Some(files), Some(mut settings)) = (self.files, self.settings) else { return report_unpinned(planner) };
        if self.pooling.is_some() && settings.pooling.is_none() {
            let message = format!("the model's output `{}` is already pooled", settings.output);
            planner.error("pooling", message, "remove `pooling`, or set `output` to the token embeddings");
        }
        settings.pooling = self.pooling.or(settings.pooling);
        settings.normalize = self.normalize.unwrap_or(settings.normalize);
        settings.max_tokens = self.max_tokens.unwrap_or(settings.max_tokens);
        if let Some(limit) = settings.token_limit.filter(|limit| settings.max_tokens > *limit) {
            let message = format!("the model accepts at most {limit} tokens, not {}", settings.max_tokens);
            planner.error("max_tokens", message, "lower `max_tokens`");
        }
        let dimensions = settings.dimensions;
        plan_embeddings(planner, columns, &self.environment, &PythonFunction::TextModel { files, settings }, dimensions)
    }
}
