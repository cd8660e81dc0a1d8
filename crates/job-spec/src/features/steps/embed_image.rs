//! The `embed_image` step: image embeddings from a pretrained ONNX model, such as the pooled features of a ResNet.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{POSITIVE_FRACTION, ParameterDefault, ParameterRange, define_parameter};
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::embedding::{
    DIMENSIONS, FROM_MODEL, INTERPOLATIONS, MODEL, NORMALIZE, OUTPUT, plan_embeddings, report_unpinned,
};
use crate::features::planner::FeaturePlanner;
use crate::features::python_op::{ImageSettings, PythonFunction};
use crate::features::schema::FeatureColumn;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

const PER_CHANNEL: ParameterRange = ParameterRange::Other(
    "three numbers, for red, green and blue",
    r#"{"type": "array", "items": {"type": "number"}, "minItems": 3, "maxItems": 3}"#,
);

pub const STEP: StepDefinition = StepDefinition {
    name: "embed_image",
    doc: "encodes each image file in a binary column with a pretrained ONNX model: `<column>_1`, `<column>_2` and so on",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            MODEL,
            define_parameter(
                "size",
                ParameterRange::Integer(1, 4096),
                FROM_MODEL,
                "width and height of the model's input, in pixels",
            ),
            define_parameter(
                "crop_fraction",
                POSITIVE_FRACTION,
                FROM_MODEL,
                "the shorter side is resized to `size / crop_fraction`, and the center is cropped to `size`",
            )
            .with_aliases(&["crop_pct"]),
            define_parameter(
                "stretch",
                ParameterRange::Boolean,
                FROM_MODEL,
                "whether to resize to a square, ignoring the aspect ratio",
            ),
            define_parameter("interpolation", ParameterRange::OneOf(INTERPOLATIONS), FROM_MODEL, "the resampling filter"),
            define_parameter("mean", PER_CHANNEL, FROM_MODEL, "subtracted from the pixel values, which range from 0 to 1"),
            define_parameter("std", PER_CHANNEL, FROM_MODEL, "divides the pixel values after `mean` is subtracted"),
            NORMALIZE,
            define_parameter(
                "unreadable",
                ParameterRange::OneOf(&["error", "missing"]),
                ParameterDefault::Fixed("error"),
                "whether an image that cannot be decoded is an error or gives missing values",
            ),
            OUTPUT,
            DIMENSIONS,
        ],
        validate,
    ),
    aliases: &[],
    plan: plan_arguments::<EmbedImage>,
};

fn validate(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let args = Value::Object(args);
    let read_channels = |key: &str| Option::<[f64; 3]>::deserialize(&args[key]);
    if read_channels("mean").is_err() {
        return Err(("mean", "`mean` must be three numbers", "for example, write `mean: [0.5, 0.5, 0.5]`"));
    }
    if !read_channels("std").is_ok_and(|channels| channels.iter().flatten().all(|value| *value > 0.0)) {
        return Err(("std", "`std` must be three positive numbers", "for example, write `std: [0.5, 0.5, 0.5]`"));
    }
    Ok(args)
}

/// Pinning has resolved `model`, `output` and `dimensions` to `files` and `settings`.
#[derive(Deserialize)]
struct EmbedImage {
    columns: Vec<String>,
    size: Option<u32>,
    crop_fraction: Option<f64>,
    stretch: Option<bool>,
    interpolation: Option<String>,
    mean: Option<[f64; 3]>,
    std: Option<[f64; 3]>,
    normalize: Option<bool>,
    unreadable: String,
    #[serde(default)]
    environment: PythonEnvironment,
    files: Option<FileBundle>,
    settings: Option<ImageSettings>,
}

impl StepArguments for EmbedImage {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let is_binary = |column: &FeatureColumn| column.ty() == Some(FeatureType::Binary);
        let expected = "binary columns, such as `bytes` of a table with `format: files`";
        let columns = planner.select(&self.columns, is_binary, is_binary, expected, /* allow_roles */ true);
        let (Some(files), Some(defaults)) = (self.files, self.settings) else { return report_unpinned(planner) };
        if let Some(size) = self.size.filter(|size| defaults.has_fixed_size && *size != defaults.size) {
            planner.error("size", format!("the model accepts only the size {}, not {size}", defaults.size), "remove `size`");
        }
        let settings = ImageSettings {
            size: self.size.unwrap_or(defaults.size),
            crop_fraction: self.crop_fraction.unwrap_or(defaults.crop_fraction),
            stretch: self.stretch.unwrap_or(defaults.stretch),
            interpolation: self.interpolation.unwrap_or(defaults.interpolation),
            mean: self.mean.unwrap_or(defaults.mean),
            std: self.std.unwrap_or(defaults.std),
            normalize: self.normalize.unwrap_or(defaults.normalize),
            ..defaults
        };
        let dimensions = settings.dimensions;
        let function = PythonFunction::ImageModel { files, settings, allows_unreadable: self.unreadable == "missing" };
        plan_embeddings(planner, columns, &self.environment, &function, dimensions)
    }
}
