//! Registry of feature steps. Each step is one file plus one entry in [`STEPS`].

mod binarize;
mod bucketize;
mod categorize;
mod count_encode;
mod count_words;
mod cyclical;
mod date_parts;
mod drop;
pub(crate) mod embed_image;
pub(crate) mod embed_text;
mod hash;
mod hash_words;
pub(crate) mod impute;
mod index_to_string;
mod interaction;
mod keep;
mod max_abs;
mod min_max;
mod multi_hot;
mod normalize;
pub(crate) mod one_hot;
mod ordinal;
mod pca;
mod polynomial;
mod power;
pub(crate) mod python;
mod quantile_bins;
mod quantile_transform;
mod rename;
mod robust;
mod select;
mod sparse_vector;
mod sql;
mod standardize;
mod target_encode;
mod tf_idf;
mod woe;
mod word2vec;

use super::step::StepDefinition;

/// All steps.
pub const STEPS: &[StepDefinition] = &[
    sql::STEP,
    python::STEP,
    impute::STEP,
    standardize::STEP,
    min_max::STEP,
    max_abs::STEP,
    robust::STEP,
    quantile_transform::STEP,
    power::STEP,
    normalize::STEP,
    binarize::STEP,
    bucketize::STEP,
    quantile_bins::STEP,
    one_hot::STEP,
    ordinal::STEP,
    index_to_string::STEP,
    categorize::STEP,
    count_encode::STEP,
    target_encode::STEP,
    woe::STEP,
    hash::STEP,
    multi_hot::STEP,
    count_words::STEP,
    tf_idf::STEP,
    hash_words::STEP,
    word2vec::STEP,
    embed_text::STEP,
    embed_image::STEP,
    sparse_vector::STEP,
    date_parts::STEP,
    cyclical::STEP,
    interaction::STEP,
    polynomial::STEP,
    pca::STEP,
    select::STEP,
    drop::STEP,
    keep::STEP,
    rename::STEP,
];
