//! Model import from XGBoost, LightGBM, scikit-learn and ONNX.
//!
//! An imported model is listed, scored, explained and evaluated like a model that Sheaf trained. Each format is one
//! module and one entry in `FORMATS`. [`ImportOptions`] supplies what a file may not contain, such as column and class
//! names.

mod categories;
mod features;
mod lightgbm;
mod memory_budget;
mod onnx;
mod probe_values;
mod scaling;
mod sklearn;
mod tree_builder;
mod ubjson;
mod validation;
mod xgboost;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::roles::target::{TargetKind, TargetSpec};
use sheaf_data_features::score::IMPORT_STEP;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_job_spec::features::FittedStep;
use sheaf_learn::decision::with_calibration_and_threshold;
use sheaf_learn::model::Model;
use sheaf_learn_core::shard::{EncodedFeature, EncodedSchema, FeatureKind};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_registry::job_result::JobResult;
use sheaf_model_registry::model_origin::ImportOrigin;
use sheaf_model_registry::models::ModelRecord;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::{ColumnRoles, TableSpec};

use self::categories::CategoryList;
use self::features::{ImportedFeature, LoweredFeatures};
pub use self::probe_values::ProbeValues;

/// The name of an imported model's only input table.
pub const INPUT_TABLE: &str = "rows";
/// The default name of the target column.
const DEFAULT_TARGET: &str = "target";
/// The probability from which a forest predicts the positive class. scikit-learn gives a tied vote to the negative class, and
/// the margin covers the rounding errors of adding up the votes.
const MAJORITY_THRESHOLD: f64 = 0.5 + 1e-12;

/// A supported model file format.
struct ModelFormat {
    /// The display name.
    name: &'static str,
    /// Detects the format from the first bytes of a file.
    detect: fn(&[u8]) -> bool,
    /// Parses a file of this format.
    read: fn(&[u8], &ImportOptions) -> Result<ParsedModel, ImportError>,
}

/// The supported formats, in the order in which they are tried.
const FORMATS: &[ModelFormat] = &[sklearn::JSON, xgboost::JSON, xgboost::UBJSON, lightgbm::TEXT, onnx::FILE];

/// Common model formats that cannot be imported, each with its magic bytes, a description and a hint.
#[rustfmt::skip]
const UNSUPPORTED_FORMATS: &[(&[u8], &str, &str)] = &[
    (b"\x80", "a pickle, which only Python can open", "save the model in its library's own format: `save_model(\"model.json\")` (XGBoost), \
         `booster_.save_model(\"model.txt\")` (LightGBM), or as ONNX with skl2onnx (scikit-learn)"),
    (b"CBM1", "a CatBoost model", "export it to ONNX: `save_model(\"model.onnx\", format=\"onnx\")`"),
    (b"PK", "an archive", "import the model file itself: `.json`, `.ubj`, `.txt` or `.onnx`"),
    (b"\x89HDF", "an HDF5 file", "export the model to ONNX; tree ensembles and linear models can be imported"),
    (b"binf", "an XGBoost model in the legacy binary format", "load it in an XGBoost version before 3.1 and save it with `save_model(\"model.json\")`"),
];

/// An error that prevents a file from being imported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ImportError {
    /// The problem.
    pub message: String,
    /// The suggested fix.
    pub hint: String,
}

impl ImportError {
    fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into() }
    }

    /// Creates the error for a file that is corrupt or truncated.
    fn corrupt(detail: impl std::fmt::Display) -> Self {
        Self::new(
            format!("the file is corrupt or truncated: {detail}"),
            "export the model again; if the file was copied, compare its size with the original",
        )
    }
}

/// Metadata that the user supplies in addition to the model file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ImportOptions {
    /// The column names in the model's order. If empty, the names in the file are used.
    pub columns: Vec<String>,
    /// The name of the target column.
    pub target: Option<String>,
    /// The class labels in the order of their indices.
    pub classes: Vec<String>,
    /// The categories of each column that the model reads as integer codes, in code order starting at 0.
    pub categories: BTreeMap<String, Vec<String>>,
    /// The data type of those categories, for columns that are not strings.
    pub category_types: BTreeMap<String, FeatureType>,
    /// The number that an XGBoost model treats as a missing value, besides NaN.
    pub missing: Option<f64>,
}

/// The contents of the JSON file that is passed with `--metadata`.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct MetadataFile {
    columns: Vec<String>,
    classes: Vec<Value>,
    categories: BTreeMap<String, Vec<Value>>,
}

impl ImportOptions {
    /// Reads a JSON object with the optional keys `columns`, `classes` and `categories`.
    ///
    /// # Errors
    /// The text is not such an object.
    pub fn from_json(bytes: &[u8]) -> Result<Self, ImportError> {
        let example = r#"expected an object such as {"columns": ["age", "town"], "categories": {"town": ["Bath", "York"]}}"#;
        let file: MetadataFile = serde_json::from_slice(bytes).map_err(|e| ImportError::new(e.to_string(), example))?;
        let classes = file.classes.iter().map(categories::canonical_text).collect();
        let mut options = Self { columns: file.columns, classes, ..Self::default() };
        for (column, values) in file.categories {
            let list = CategoryList::from_json(&values);
            options.category_types.insert(column.clone(), list.data_type);
            options.categories.insert(column, list.names);
        }
        Ok(options)
    }

    /// Returns the categories that were given for a column.
    fn category_list(&self, column: &str) -> Option<CategoryList> {
        let data_type = self.category_types.get(column).copied().unwrap_or(FeatureType::Text);
        Some(CategoryList::new(self.categories.get(column)?.clone(), data_type))
    }

    /// Returns the feature for an input column. If the model expects a number and the user gave categories for the
    /// column, the feature maps each category to its code.
    fn input_column(&self, name: String, data_type: FeatureType) -> ImportedFeature {
        match self.category_list(&name).filter(|_| data_type.is_number()) {
            Some(list) => list.code_feature(name),
            None => ImportedFeature::from_column(name, data_type),
        }
    }

    /// Returns the feature names: the user's if any were given, otherwise `from_file`. Checks their number and
    /// uniqueness.
    fn feature_names(&self, from_file: Vec<String>) -> Result<Vec<String>, ImportError> {
        let names = match self.columns.len() {
            0 => from_file,
            given_count if given_count == from_file.len() => self.columns.clone(),
            given_count => {
                return Err(ImportError::new(
                    format!("the model has {} features, but {given_count} column names were given", from_file.len()),
                    "list the columns that the model was trained on, in order",
                ));
            }
        };
        match find_duplicate(&names) {
            None => Ok(names),
            Some(name) => {
                let hint = "use `--columns` to give each column a unique name, in the model's order";
                Err(ImportError::new(format!("duplicate feature name `{name}` in the model"), hint))
            }
        }
    }
}

/// Returns the first name that occurs for a second time.
fn find_duplicate(names: &[String]) -> Option<&String> {
    let mut unique_names = BTreeSet::new();
    names.iter().find(|name| !unique_names.insert(*name))
}

/// The contents of a model file.
struct ParsedModel {
    /// The library that wrote the file, with its version if known.
    library: String,
    /// The input columns in the order that the library takes them, including those that no feature reads.
    inputs: Vec<String>,
    /// The source column and transformations of each feature, in feature order.
    features: Vec<ImportedFeature>,
    model: Model,
    /// The class labels, if the file has them.
    classes: Vec<String>,
    /// Warnings for the user.
    warnings: Vec<String>,
}

/// A model that was trained by another library and converted to Sheaf's format.
#[derive(Debug, Clone)]
pub struct ImportedModel {
    /// The library with its version.
    pub library: String,
    /// The converted model.
    pub artifact: ModelArtifact,
    /// A placeholder for the training job, which has only the input table and the target.
    pub job: Job,
    /// The input columns in the order that the library takes them.
    pub inputs: Vec<String>,
    /// For each input column, the values to use in test rows when comparing predictions with the original library's.
    pub probe_values: BTreeMap<String, ProbeValues>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl ImportedModel {
    /// Builds the registry record. `artifact_hash` is the hash of the stored artifact, and `now` is an RFC 3339 time.
    ///
    /// # Errors
    /// Returns an error if the model cannot be hashed.
    pub fn record(&self, origin: ImportOrigin, artifact_hash: String, now: String) -> Result<ModelRecord, ExecutionError> {
        let ModelArtifact { pipeline, model, .. } = &self.artifact;
        let (intercept, coefficients) = model.kind().raw_coefficients(&pipeline.schema).unzip();
        Ok(ModelRecord {
            carried: None,
            name: None,
            version: None,
            sha256: self.artifact.sha256()?,
            artifact: artifact_hash,
            blobs: Vec::new(),
            has_imported_code: false,
            // The ID is random, because the file alone does not identify the model, which also depends on the options
            // and on the release that read it. The registry still gives an equal model its existing version.
            job_id: format!("import-{}", ulid::Ulid::generate()),
            created: now,
            job: self.job.clone(),
            data_fingerprint: String::new(),
            numeric_version: self.artifact.numeric_version,
            code_version: env!("CARGO_PKG_VERSION").to_owned(),
            result: JobResult { task: Some(model.task()), warnings: Some(self.warnings.clone()), ..JobResult::default() },
            intercept: intercept.flatten(),
            coefficients,
            importances: model.kind().importances(&pipeline.schema),
            centers: None,
            warm_start: None,
            imported: Some(origin),
            exports: BTreeMap::new(),
            tables: Vec::new(),
            training_profile: None,
        })
    }
}

/// Imports a model file that another library wrote.
///
/// # Errors
/// Returns an error if the format is unknown, the model uses an unsupported feature, or `options` does not match the
/// model.
pub fn import(bytes: &[u8], name: &str, options: &ImportOptions) -> Result<ImportedModel, ImportError> {
    let Some(format) = FORMATS.iter().find(|format| (format.detect)(bytes)) else { return Err(unsupported_format_error(bytes)) };
    let mut parsed = (format.read)(bytes, options)?;
    check_options(&parsed, options)?;
    validation::check_feature_count(parsed.features.len())?;
    parsed.features.iter().try_for_each(ImportedFeature::validate)?;
    if let Model::Trees(trees) = &mut parsed.model {
        validation::check_trees(trees, &parsed.features)?;
        scaling::fold_into_thresholds(&mut parsed.features, trees);
        // Classifiers may be trained with `reg:logistic` or `cross_entropy`.
        if (trees.task, trees.link, options.classes.len()) == (PredictionTask::Regression, LinkFunction::Logistic, 2) {
            trees.task = PredictionTask::Binary;
        }
    }
    let probe_values = probe_values::collect(&parsed.features, &parsed.model);
    let target = resolve_target(&parsed, options)?;
    let LoweredFeatures { inputs, ops, names } = features::lower(&parsed.features)?;
    // Start with plain numeric features. They are replaced below by those that the finished pipeline encodes.
    let numeric_feature = |name| EncodedFeature { name, kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let classes = target.as_ref().map(TargetSpec::classes).unwrap_or_default();
    let mut pipeline = FeaturePipeline {
        identifiers: Vec::new(),
        raw_targets: None,
        steps: vec![FittedStep { id: IMPORT_STEP.to_owned(), key_path: IMPORT_STEP.to_owned(), ops }],
        schema: EncodedSchema { features: names.into_iter().map(numeric_feature).collect(), classes },
        target,
        inputs: inputs.into_iter().map(|(name, ty)| (name, ty.name())).collect(),
        offset: None,
    };
    pipeline.schema.features = EncodingSpec::scoring(&pipeline).schema().features;
    parsed.model.check(&pipeline.schema).map_err(ImportError::corrupt)?;
    validation::check_coefficients(&parsed.model, &pipeline.schema)?;
    let columns = ColumnRoles { target: pipeline.target.as_ref().map(|target| target.column.clone()), ..ColumnRoles::default() };
    let job = Job { columns, tables: vec![TableSpec::from_path(INPUT_TABLE, "")], ..Job::named(name) };
    let ParsedModel { library, inputs, mut model, warnings, .. } = parsed;
    // A binary forest predicts by majority vote, so a tie must go to the negative class.
    if matches!(&model, Model::Trees(trees) if (trees.task, trees.link) == (PredictionTask::Binary, LinkFunction::Probability)) {
        model = with_calibration_and_threshold(&model, None, MAJORITY_THRESHOLD);
    }
    Ok(ImportedModel { library, artifact: ModelArtifact::new(pipeline, model), job, inputs, probe_values, warnings })
}

/// Rejects options that do not apply to the model.
fn check_options(parsed: &ParsedModel, options: &ImportOptions) -> Result<(), ImportError> {
    for (column, names) in &options.categories {
        if !parsed.inputs.contains(column) {
            let hint = format!("the model's columns are {}", parsed.inputs.join(", "));
            return Err(ImportError::new(format!("the model has no column `{column}`"), hint));
        }
        if let Some(name) = find_duplicate(names) {
            let message = format!("duplicate category `{name}` of column `{column}`");
            return Err(ImportError::new(message, "name each category once, in the order of the codes"));
        }
    }
    if options.missing.is_some() && !parsed.library.starts_with("XGBoost") {
        let message = format!("`--missing` applies only to XGBoost, but this model is from {}", parsed.library);
        return Err(ImportError::new(message, "remove `--missing`"));
    }
    Ok(())
}

/// Returns the error for a file in none of the supported formats, naming the format if it is recognized.
fn unsupported_format_error(bytes: &[u8]) -> ImportError {
    match UNSUPPORTED_FORMATS.iter().find(|(magic, ..)| bytes.starts_with(magic)) {
        Some((_, description, hint)) => ImportError::new(format!("cannot import the file: it is {description}"), *hint),
        None => {
            let format_names: Vec<&str> = FORMATS.iter().map(|format| format.name).collect();
            ImportError::new("unrecognized model format", format!("supported formats: {}", format_names.join(", ")))
        }
    }
}

/// Returns the target and its classes, or `None` if the model is not a classifier and no target name was given.
fn resolve_target(parsed: &ParsedModel, options: &ImportOptions) -> Result<Option<TargetSpec>, ImportError> {
    let column = options.target.clone();
    let class_count = match &parsed.model {
        model if !model.task().predicts_class() => {
            if !options.classes.is_empty() {
                let task = model.task().name();
                return Err(ImportError::new(
                    format!("the model has no classes because its task is {task}"),
                    "remove `--classes`",
                ));
            }
            let numeric_target = |column| TargetSpec { column, data_type: FeatureType::Float64, kind: TargetKind::Number };
            return Ok(column.map(numeric_target));
        }
        // A binary model has one output for its two classes.
        Model::Trees(trees) => trees.outputs().max(2),
        Model::Softmax(linear) => linear.intercepts.len(),
        _ => 2,
    };
    let classes = match (options.classes.as_slice(), parsed.classes.as_slice()) {
        ([], []) => (0..class_count).map(|class| class.to_string()).collect(),
        ([], from_file) => from_file.to_vec(),
        (options, _) => options.to_vec(),
    };
    let name_count = classes.len();
    if name_count != class_count {
        let hint = "list every class in index order; for a binary model, the negative class comes first";
        return Err(ImportError::new(
            format!("the model has {class_count} classes, but {name_count} class names were given"),
            hint,
        ));
    }
    if let Some(class) = find_duplicate(&classes) {
        return Err(ImportError::new(format!("duplicate class `{class}`"), "name each class once with `--classes`"));
    }
    // A label such as `007` must stay a string. As an integer it would be predicted as `7`.
    let is_integer = |class: &String| class.parse::<i64>().is_ok_and(|number| number.to_string() == *class);
    let data_type = if classes.iter().all(is_integer) {
        FeatureType::Int(64)
    } else if classes.iter().all(|class| FeatureType::Bool.can_represent(class)) {
        FeatureType::Bool
    } else {
        FeatureType::Text
    };
    let kind = match (parsed.model.task(), classes.as_slice()) {
        (PredictionTask::Binary, [negative, positive]) => {
            TargetKind::Binary { negative: negative.clone(), positive: positive.clone() }
        }
        _ => TargetKind::Multiclass { values: classes },
    };
    Ok(Some(TargetSpec { column: column.unwrap_or_else(|| DEFAULT_TARGET.to_owned()), data_type, kind }))
}
