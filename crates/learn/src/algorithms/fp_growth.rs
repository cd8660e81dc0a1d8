//! The learner for frequent itemsets and association rules: its parameters and registry entry. The algorithm is in
//! [`crate::patterns`].

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed};
use sheaf_model_spec::parameter::{COUNT, FRACTION, POSITIVE_FRACTION, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::pattern_mining::PatternMiner;
use crate::patterns::PatternSyntax;
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "fp_growth",
    summary: "frequent itemsets and association rules of the transactions in `columns.items` (unsupervised)",
    aliases: &["apriori", "association_rules"],
    params: PARAMS,
    external_param_hints: &[("itemsCol", "name the column in `columns.items`")],
    tasks: &[PredictionTask::Patterns],
    task: |_| Some(PredictionTask::Patterns),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

pub(super) const SEPARATOR: ParameterSpec = define_parameter(
    "separator",
    ParameterRange::Other("a non-empty string", r#"{"type": "string", "minLength": 1}"#),
    Fixed(","),
    "text between two items; spaces around an item are ignored",
);

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("min_support", POSITIVE_FRACTION, Fixed("0.3"), "minimum fraction of the rows that contain an itemset"),
    define_parameter("min_confidence", FRACTION, Fixed("0.8"), "minimum confidence of a rule: the fraction of the rows with its antecedent that also have its consequent"),
    define_parameter("max_length", COUNT, Depends("none"), "maximum number of items in an itemset").with_aliases(&["max_len"]),
    SEPARATOR,
];

fn build(spec: &ProgramSpec, _: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    Ok(Box::new(ErasedAlgorithm(PatternMiner {
        syntax: PatternSyntax { separator: params.text("separator")?, itemset_separator: String::new() },
        min_support: params.number("min_support")?,
        min_confidence: params.number("min_confidence")?,
        max_length: params.optional_integer("max_length")?.unwrap_or(u32::MAX) as usize,
    })))
}
