//! Image encoder settings, read from the configuration files of Transformers and timm. The defaults are torchvision's
//! preprocessing for ImageNet.

use serde::Deserialize;
use serde_json::Value;

use super::graph::TensorOutline;
use super::{ModelFolder, as_count};
use crate::features::embedding::INTERPOLATIONS;
use crate::features::python_op::ImageSettings;

/// From this size on, the ConvNeXt processor, which ResNets also use, stretches images instead of cropping them.
const MIN_STRETCHED_SIZE: u32 = 384;

pub(super) fn read_settings(model: &ModelFolder<'_>) -> Result<ImageSettings, String> {
    let (channels_last, fixed_size) = match (model.graph.inputs.len(), model.graph.inputs[0].shape.as_slice()) {
        (1, &[None | Some(1), height, width, Some(3)]) if height == width => (true, height),
        (1, &[None | Some(1), None | Some(3), height, width]) if height == width => (false, height),
        _ => return Err("the model's only input must be a square RGB image, [1, 3, size, size] or [1, size, size, 3]".to_owned()),
    };
    let output = choose_output(model)?;
    let declared = if output.shape.len() == 4 && !channels_last { output.axis(1) } else { output.last_axis() };
    let config = model.read_json("config.json")?;
    let timm = &config["pretrained_cfg"];
    let mut settings = ImageSettings {
        dimensions: model.resolve_dimensions(&output.name, declared)?,
        output: output.name,
        channels_last,
        size: as_count(&timm["input_size"][1]).unwrap_or(224),
        has_fixed_size: fixed_size.is_some(),
        crop_fraction: timm["crop_pct"].as_f64().unwrap_or(0.875),
        stretch: timm["crop_mode"] == "squash",
        interpolation: timm["interpolation"].as_str().unwrap_or("bilinear").to_owned(),
        mean: as_channels(&timm["mean"]).unwrap_or([0.485, 0.456, 0.406]),
        std: as_channels(&timm["std"]).unwrap_or([0.229, 0.224, 0.225]),
        normalize: false,
    };
    let processor = model.read_json("preprocessor_config.json")?;
    let is_understood = processor.is_null() || apply_processor(&processor, &mut settings).is_some();
    let is_valid_crop = settings.crop_fraction > 0.0 && settings.crop_fraction <= 1.0;
    if !(is_understood && is_valid_crop && INTERPOLATIONS.contains(&settings.interpolation.as_str())) {
        return Err("the model's preprocessing is not a resize, a square center crop and a normalization; call this model in a \
                    `python` step"
            .to_owned());
    }
    settings.size = fixed_size.unwrap_or(settings.size);
    Ok(settings)
}

/// Returns the tensor with the image's features. For a classifier, this is the input of the last layer.
fn choose_output(model: &ModelFolder<'_>) -> Result<TensorOutline, String> {
    let names = ["image_embeds", "pooler_output", "last_hidden_state", "embedding", "embeddings", "features"];
    let first = &model.graph.outputs[0];
    Ok(model.find_output(&names)?.or_else(|| model.graph.find_classifier_input(&first.name)).unwrap_or_else(|| first.clone()))
}

/// Applies the configuration of a Transformers image processor. Returns `None` if the settings cannot express it.
fn apply_processor(config: &Value, settings: &mut ImageSettings) -> Option<()> {
    let flag = |key: &str, default: bool| config[key].as_bool().unwrap_or(default);
    let other_steps = ["do_flip_channel_order", "do_pad", "rescale_offset", "include_top"];
    if !flag("do_resize", true) || other_steps.into_iter().any(|key| flag(key, false)) {
        return None;
    }
    let size = &config["size"];
    // LeViT enlarges the image before it crops, and DeiT reads a single number as a square instead of the shortest edge.
    let class = config["image_processor_type"].as_str().or(config["feature_extractor_type"].as_str()).unwrap_or_default();
    if class.starts_with("Levit") || (class.starts_with("DeiT") && size.is_number()) {
        return None;
    }
    let side = as_side(size)?;
    (settings.size, settings.crop_fraction, settings.stretch) = match config["crop_pct"].as_f64() {
        Some(fraction) if side < MIN_STRETCHED_SIZE => (side, fraction, false),
        Some(_) => (side, 1.0, true),
        None if flag("do_center_crop", false) => {
            let crop = as_side(&config["crop_size"])?;
            (crop, f64::from(crop) / f64::from(side), size.get("height").is_some())
        }
        None if size.get("shortest_edge").is_some() => return None,
        None => (side, 1.0, true),
    };
    if let Some(number) = config["resample"].as_u64() {
        settings.interpolation = String::from(*INTERPOLATIONS.get(usize::try_from(number).ok()?)?);
    }
    let (mean, std) = match flag("do_normalize", true) {
        true => (as_channels(&config["image_mean"])?, as_channels(&config["image_std"])?),
        false => ([0.0; 3], [1.0; 3]),
    };
    // The processor's mean and deviation apply to pixels on a scale from 0 to `white`.
    let white =
        if flag("do_rescale", true) { config["rescale_factor"].as_f64().map_or(1.0, |factor| factor * 255.0) } else { 255.0 };
    (settings.mean, settings.std) = (mean.map(|value| value / white), std.map(|value| value / white));
    Some(())
}

/// Reads a size that is a number, a shortest edge, or an equal height and width.
fn as_side(size: &Value) -> Option<u32> {
    [size, &size["shortest_edge"], &size["height"]].into_iter().find_map(as_count).filter(|_| size["height"] == size["width"])
}

fn as_channels(value: &Value) -> Option<[f64; 3]> {
    <[f64; 3]>::deserialize(value).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn processors_that_resize_differently_are_rejected() {
        let is_supported = |class: &str, size: Value| {
            let config = json!({"image_processor_type": class, "size": size, "do_normalize": false});
            let settings = json!({
                "output": "out", "dimensions": 1, "channels_last": false, "size": 224, "has_fixed_size": false, "crop_fraction": 1,
                "stretch": false, "interpolation": "bilinear", "mean": [0, 0, 0], "std": [1, 1, 1], "normalize": false,
            });
            serde_json::from_value(settings).is_ok_and(|mut settings| apply_processor(&config, &mut settings).is_some())
        };
        let square = json!({"height": 256, "width": 256});
        assert!(is_supported("ViTImageProcessor", json!(256)) && is_supported("DeiTImageProcessor", square.clone()));
        assert!(!is_supported("DeiTImageProcessor", json!(256)) && !is_supported("LevitImageProcessor", square));
    }
}
