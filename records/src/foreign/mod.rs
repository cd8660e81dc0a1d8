//! Models that other libraries trained, as models of this one: listed, scored, explained and measured like its own. A format is
//! one file and one line here. What a file cannot say (names of classes, of columns without any) is said beside it.

mod columns;
mod lightgbm;
mod nodes;
mod onnx;
mod ubjson;
mod xgboost;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_dataflow::target::{TargetKind, TargetSpec};
use sheaf_dataflow::view::View;
use sheaf_job::features::{FittedStep, Type};
use sheaf_job::{Job, Roles, Table};
use sheaf_learn::model::{Model, Task};
use sheaf_learn::shard::{Feature, FeatureKind, Schema};

use self::columns::{Column, Lowered};
use crate::artifact::Artifact;
use crate::fault::Fault;
use crate::registry::Record;

/// The one table of a model that was trained elsewhere.
pub const TABLE: &str = "rows";
/// What the target is called unless somebody says it.
const TARGET: &str = "target";

/// A format that is read.
struct Format {
    /// What people call it.
    name: &'static str,
    /// Whether a file is one, by how it begins.
    is: fn(&[u8]) -> bool,
    read: fn(&[u8], &Said) -> Result<Trained, ImportError>,
}

const FORMATS: &[Format] = &[xgboost::JSON, xgboost::UBJSON, lightgbm::TEXT, onnx::FILE];

/// Files that people have of their models and that cannot be read: how they begin, what they are, and what to do.
#[rustfmt::skip]
const OTHERS: &[(&[u8], &str, &str)] = &[
    (b"\x80", "a pickle, which only Python can open", "write the model with its library: `save_model(\"model.json\")` (XGBoost), `booster_.save_model(\"model.txt\")` (LightGBM), or as ONNX with skl2onnx (scikit-learn)"),
    (b"CBM1", "a model of CatBoost", "write it as ONNX: `save_model(\"model.onnx\", format=\"onnx\")`"),
    (b"PK", "an archive", "import the model's own file: `.json`, `.ubj`, `.txt` or `.onnx`"),
    (b"\x89HDF", "an HDF5 file", "write the model as ONNX; trees and linear models can be imported"),
    (b"binf", "a model of XGBoost in its old binary format", "load it in XGBoost before version 3.1 and write it by `save_model(\"model.json\")`"),
];

/// Why a file cannot become a model.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ImportError {
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub hint: String,
}

impl ImportError {
    fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into() }
    }

    fn damaged(what: impl std::fmt::Display) -> Self {
        Self::new(format!("the file is damaged or cut off: {what}"), "write it anew, and compare sizes if it was copied")
    }
}

/// What is said beside a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Said {
    /// Names of the columns in the model's order; none: as the file has them.
    pub columns: Vec<String>,
    /// What the model predicts.
    pub target: Option<String>,
    /// Classes in the order of their numbers.
    pub classes: Vec<String>,
    /// Of columns that the model knows by codes from 0: the categories in their order.
    pub categories: BTreeMap<String, Vec<String>>,
}

impl Said {
    /// Names of so many features.
    fn names(&self, own: Vec<String>) -> Result<Vec<String>, ImportError> {
        let names = match self.columns.len() {
            0 => own,
            said if said == own.len() => self.columns.clone(),
            said => {
                return Err(ImportError::new(
                    format!("the model has {} features, and {said} columns are named", own.len()),
                    "name the columns that it was trained on, in their order",
                ));
            }
        };
        let twice = names.iter().enumerate().find(|(i, name)| names[..*i].contains(name));
        match twice {
            None => Ok(names),
            Some((_, name)) => {
                let hint = "name the columns in the model's order by `--columns`, each once";
                Err(ImportError::new(format!("two features of the model are called `{name}`"), hint))
            }
        }
    }
}

/// What a file holds.
struct Trained {
    /// Which program wrote it, as far as that is known.
    library: String,
    /// Where each feature of the model comes from, in their order.
    columns: Vec<Column>,
    model: Model,
    /// Names of the classes, if the file has them.
    classes: Vec<String>,
    /// What somebody should know.
    notes: Vec<String>,
}

/// Where a model came from that was not trained here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The library with its version: `XGBoost 3.2.0`.
    pub library: String,
    /// Name of the file.
    pub file: String,
    /// Hash of its content.
    pub sha256: String,
    /// The input columns in the order that the library takes them. Older records do not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
}

/// A model that was trained elsewhere.
#[derive(Debug, Clone)]
pub struct Imported {
    /// The library with its version.
    pub library: String,
    /// The model.
    pub artifact: Artifact,
    /// Its one table and the target: what stands for the job that a model of this program has.
    pub job: Job,
    /// What somebody should know.
    pub notes: Vec<String>,
}

impl Imported {
    /// What the registry keeps: `document` is the artifact's, `now` an RFC 3339 time.
    ///
    /// # Errors
    /// The model cannot be hashed.
    pub fn record(&self, origin: Origin, document: String, now: String) -> Result<Record, Fault> {
        let Artifact { pipeline, model, .. } = &self.artifact;
        let (intercept, coefficients) = model.kind().raw_coefficients(&pipeline.schema).unzip();
        Ok(Record {
            name: None,
            version: None,
            sha256: self.artifact.sha256()?,
            artifact: document,
            // The same file under the same name is the same version.
            job_id: format!("import-{}", &origin.sha256[..16]),
            created: now,
            job: self.job.clone(),
            data_fingerprint: String::new(),
            numeric_version: self.artifact.numeric_version,
            code_version: env!("CARGO_PKG_VERSION").to_owned(),
            result: json!({"task": model.task(), "warnings": self.notes}),
            intercept: intercept.flatten(),
            coefficients,
            importances: model.kind().importances(&pipeline.schema),
            centres: None,
            warm_start: None,
            imported: Some(origin),
            exports: BTreeMap::new(),
            tables: Vec::new(),
            training_profile: None,
        })
    }
}

/// Reads the file of another library.
///
/// # Errors
/// It is of no format that is known, holds what has no place here, or does not go with what is said.
pub fn import(bytes: &[u8], name: &str, said: &Said) -> Result<Imported, ImportError> {
    let Some(format) = FORMATS.iter().find(|format| (format.is)(bytes)) else { return Err(unknown(bytes)) };
    let trained = (format.read)(bytes, said)?;
    let known: Vec<&str> = trained.columns.iter().map(|column| column.input.as_str()).collect();
    if let Some(column) = said.categories.keys().find(|column| !known.contains(&column.as_str())) {
        return Err(ImportError::new(format!("the model has no column `{column}`"), format!("it has {}", known.join(", "))));
    }
    let target = target(&trained, said)?;
    let Lowered { inputs, ops, names } = columns::lower(&trained.columns)?;
    let feature = |name| Feature { name, kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let classes = target.as_ref().map(TargetSpec::classes).unwrap_or_default();
    let mut pipeline = Pipeline {
        steps: vec![FittedStep { id: "import".to_owned(), place: "import".to_owned(), ops }],
        schema: Schema { features: names.into_iter().map(feature).collect(), classes },
        target,
        inputs: inputs.into_iter().map(|(name, ty)| (name, ty.name())).collect(),
        offset: None,
    };
    pipeline.schema.features = View::scoring(&pipeline).schema().features;
    trained.model.check(&pipeline.schema).map_err(ImportError::damaged)?;
    let columns = Roles { target: pipeline.target.as_ref().map(|target| target.column.clone()), ..Roles::default() };
    let job = Job { columns, tables: vec![Table::at(TABLE, "")], ..Job::named(name) };
    Ok(Imported { library: trained.library, artifact: Artifact::new(pipeline, trained.model), job, notes: trained.notes })
}

fn unknown(bytes: &[u8]) -> ImportError {
    match OTHERS.iter().find(|(begin, ..)| bytes.starts_with(begin)) {
        Some((_, what, hint)) => ImportError::new(format!("this is {what}"), *hint),
        None => {
            let known: Vec<&str> = FORMATS.iter().map(|format| format.name).collect();
            ImportError::new("this is no model of a known format", format!("what can be imported: {}", known.join(", ")))
        }
    }
}

/// The target with its classes, as far as anything is known of it.
fn target(trained: &Trained, said: &Said) -> Result<Option<TargetSpec>, ImportError> {
    let column = said.target.clone();
    let count = match &trained.model {
        model if !matches!(model.task(), Task::Binary | Task::Multiclass) => {
            if !said.classes.is_empty() {
                let task = model.task().name();
                return Err(ImportError::new(format!("the model's task is {task}: it has no classes"), "leave `--classes` out"));
            }
            let of = |column| TargetSpec { column, data_type: Type::Float64, kind: TargetKind::Number };
            return Ok(column.map(of));
        }
        Model::Trees(trees) => trees.outputs().max(2),
        Model::Softmax(linear) => linear.intercepts.len(),
        _ => 2,
    };
    let classes = match (said.classes.as_slice(), trained.classes.as_slice()) {
        ([], []) => (0..count).map(|class| class.to_string()).collect(),
        ([], own) => own.to_vec(),
        (said, _) => said.to_vec(),
    };
    let named = classes.len();
    if named != count {
        let hint = "name all in the order of their numbers, the negative one of two first";
        return Err(ImportError::new(format!("the model has {count} classes, and {named} are named"), hint));
    }
    let types = [Type::Int(64), Type::Bool, Type::Text];
    let data_type = types.into_iter().find(|ty| classes.iter().all(|class| ty.holds(class))).unwrap_or(Type::Text);
    let kind = match (trained.model.task(), classes.as_slice()) {
        (Task::Binary, [negative, positive]) => TargetKind::Binary { negative: negative.clone(), positive: positive.clone() },
        _ => TargetKind::Multiclass { values: classes },
    };
    Ok(Some(TargetSpec { column: column.unwrap_or_else(|| TARGET.to_owned()), data_type, kind }))
}
