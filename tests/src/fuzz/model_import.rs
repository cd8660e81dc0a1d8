//! Fuzz target: model files of XGBoost (JSON and UBJSON), LightGBM and ONNX. A model that is accepted must also be storable.

use sheaf_model_interop::import as model_import;
use sheaf_model_interop::import::ImportOptions;

use super::{FuzzTarget, InputParser, list_repository_files};

pub(super) const TARGET: FuzzTarget = FuzzTarget { name: "model_import", seeds: load_seeds, tokens: TOKENS, open };

/// The directory of the model files that the importers' own tests use.
const FIXTURES: &str = "crates/model-interop/tests/foreign";

const SEED_FILES: [&str; 13] = [
    "xgb-town.json",
    "xgb-codes.json",
    "xgb-dart.json",
    "xgb-linear.json",
    "xgb-stopped.json",
    "xgb-binary.ubj",
    "lgb-place.txt",
    "lgb-classes.txt",
    "skl-columns.onnx",
    "skl-ordinal.onnx",
    "skl-histograms.onnx",
    "skl-softmax.onnx",
    "xgb-as.onnx",
];

const TOKENS: &[&str] = &[
    "[", "]", "{", "}", ",", "\"", "[]", "null", "-", " ", "=", "\n", " 0", ",0", "nan", "inf", "[$", "#L", "\u{1}", "\u{8}",
    "\u{12}",
];

fn load_seeds() -> Vec<Vec<u8>> {
    SEED_FILES.into_iter().map(read_fixture).collect()
}

/// Returns the content of a model file of the importers' tests.
pub(super) fn read_fixture(name: &str) -> Vec<u8> {
    let path = list_repository_files(FIXTURES).into_iter().find(|path| path.ends_with(name));
    std::fs::read(path.unwrap_or_else(|| panic!("{name} is not in {FIXTURES}"))).unwrap()
}

fn open() -> InputParser {
    Box::new(|input| {
        let imported = model_import::import(input, "m", &ImportOptions::default()).map_err(|error| error.message)?;
        imported.artifact.sha256().map(drop).map_err(|fault| fault.to_string())
    })
}
