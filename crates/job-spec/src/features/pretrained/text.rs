//! Text encoder settings, read from the configuration files of sentence-transformers and Transformers.

use serde_json::Value;

use super::{ModelFolder, as_count};
use crate::features::python_op::TextSettings;

/// The graph inputs that the handler supplies.
const TOKEN_INPUTS: &[&str] = &["input_ids", "attention_mask", "token_type_ids", "position_ids"];
/// The output of a graph that contains all modules of a sentence-transformers model.
const SENTENCE_OUTPUT: &str = "sentence_embedding";
const DEFAULT_MAX_TOKENS: u32 = 512;

pub(super) fn read_settings(model: &ModelFolder<'_>) -> Result<TextSettings, String> {
    for input in &model.graph.inputs {
        if !TOKEN_INPUTS.contains(&input.name.as_str()) {
            return Err(format!(
                "the model has the input `{}`; use a text encoder with only {}",
                input.name,
                TOKEN_INPUTS.join(", ")
            ));
        }
        if let Some(length) = input.axis(1) {
            return Err(format!(
                "the model accepts only texts of exactly {length} tokens; export it with a dynamic sequence axis"
            ));
        }
    }
    let modules = model.read_json("modules.json")?;
    let (mut pooling, mut normalize, mut other_module) = (Value::Null, false, None);
    for module in modules.as_array().into_iter().flatten() {
        match module["type"].as_str().and_then(|path| path.rsplit('.').next()).unwrap_or_default() {
            "Transformer" => {}
            "Normalize" => normalize = true,
            "Pooling" if module["path"] == "1_Pooling" => pooling = model.read_json("1_Pooling/config.json")?,
            other => other_module = Some(other),
        }
    }
    let output = match other_module {
        None => {
            let named = model.find_output(&["last_hidden_state", "token_embeddings", SENTENCE_OUTPUT])?;
            named.unwrap_or_else(|| model.graph.outputs[0].clone())
        }
        Some(module) => model.find_output(&[SENTENCE_OUTPUT])?.ok_or_else(|| {
            format!("the ONNX graph lacks the model's module `{module}`; export it with the output `{SENTENCE_OUTPUT}`")
        })?,
    };
    let prompts = model.read_json("config_sentence_transformers.json")?;
    let prompt = prompts["default_prompt_name"].as_str().and_then(|name| prompts["prompts"][name].as_str()).unwrap_or_default();
    if !prompt.is_empty() && pooling["include_prompt"].as_bool() == Some(false) {
        return Err("pooling without the prompt's tokens is not supported; call this model in a `python` step".to_owned());
    }
    let pooling = match model.args["pooling"].as_str() {
        _ if output.shape.len() == 2 => None,
        Some(mode) => Some(mode),
        None => Some(read_pooling_mode(&pooling)?),
    };
    let sentence_config = model.read_json("sentence_bert_config.json")?;
    let token_limit = as_count(&model.read_json("config.json")?["max_position_embeddings"]);
    let tokenizer_limit = as_count(&model.read_json("tokenizer_config.json")?["model_max_length"]);
    let max_tokens = as_count(&sentence_config["max_seq_length"]).or(tokenizer_limit).into_iter().chain(token_limit).min();
    Ok(TextSettings {
        dimensions: model.resolve_dimensions(&output.name, output.last_axis())?,
        output: output.name,
        pooling: pooling.map(str::to_owned),
        normalize,
        max_tokens: max_tokens.unwrap_or(DEFAULT_MAX_TOKENS),
        token_limit,
        lowercase: sentence_config["do_lower_case"].as_bool().unwrap_or(false),
        prompt: prompt.to_owned(),
    })
}

/// Returns the mode of a `Pooling` module. Older versions write one flag per mode, and newer ones a name or a list.
fn read_pooling_mode(config: &Value) -> Result<&'static str, String> {
    let flags = config.as_object().into_iter().flatten().filter(|(_, value)| value.as_bool() == Some(true));
    let mut modes: Vec<&str> = flags.filter_map(|(key, _)| key.strip_prefix("pooling_mode_")).collect();
    modes.extend(config["pooling_mode"].as_str());
    modes.extend(config["pooling_mode"].as_array().into_iter().flatten().filter_map(Value::as_str));
    match modes[..] {
        [] | ["mean" | "mean_tokens"] => Ok("mean"),
        ["cls" | "cls_token"] => Ok("cls"),
        ["max" | "max_tokens"] => Ok("max"),
        ["lasttoken"] => Ok("last"),
        _ => Err(format!("the model's pooling `{}` is not supported; set `pooling`", modes.join(" + "))),
    }
}
