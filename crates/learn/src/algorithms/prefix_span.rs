//! The learner for frequent sequential patterns: its parameters and registry entry. The algorithm is in
//! [`crate::patterns`].

use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_model_spec::parameter::ParameterDefault::Fixed;
use sheaf_model_spec::parameter::{POSITIVE_FRACTION, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::fp_growth::SEPARATOR;
use super::pattern_mining::PatternMiner;
use crate::patterns::PatternSyntax;
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "prefix_span",
    summary: "frequent sequential patterns of the sequences in `columns.items` (unsupervised)",
    params: PARAMS,
    external_param_hints: &[
        ("sequenceCol", "name the column in `columns.items`"),
        ("maxLocalProjDBSize", "remove it: rows are never collected on one worker"),
    ],
    tasks: &[PredictionTask::Patterns],
    task: |_| Some(PredictionTask::Patterns),
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("min_support", POSITIVE_FRACTION, Fixed("0.1"), "minimum fraction of the rows that contain a pattern"),
    define_parameter("max_length", ParameterRange::Integer(1, 1000), Fixed("10"), "maximum number of items in a pattern").with_aliases(&["max_pattern_length"]),
    define_parameter("itemset_separator", SEPARATOR.range, Fixed(";"), "text between two consecutive itemsets of a sequence"),
    SEPARATOR,
];

fn build(spec: &ProgramSpec, _: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let syntax = PatternSyntax { separator: params.text("separator")?, itemset_separator: params.text("itemset_separator")? };
    if syntax.separator == syntax.itemset_separator && params.get("separator").is_some() {
        return Err(LearnError::param("itemset_separator", "it is the same as `separator`").hint("use two different separators"));
    }
    let max_length = params.integer("max_length")? as usize;
    Ok(Box::new(ErasedAlgorithm(PatternMiner {
        syntax,
        min_support: params.number("min_support")?,
        min_confidence: 1.0,
        max_length,
    })))
}
