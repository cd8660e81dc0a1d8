//! Functions for approximate similarity joins with locality-sensitive hashing (LSH), and the matching exact distances.
//!
//! A bucket function returns one bucket for each of several hash tables. Similar rows are likely to share a bucket, so
//! an equi-join on the unnested buckets finds candidate pairs, which a distance function then filters. Every result
//! depends only on the arguments in its own row.

mod buckets;
mod sets;
mod vectors;

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, internal_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, TypeSignature, Volatility};

/// All similarity functions.
pub(super) const SIMILARITY_FUNCTIONS: [SimilarityFunc; 4] = [
    SimilarityFunc::MinHashBuckets,
    SimilarityFunc::RandomProjectionBuckets,
    SimilarityFunc::JaccardDistance,
    SimilarityFunc::EuclideanDistance,
];

/// A similarity function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SimilarityFunc {
    /// `minhash_buckets(list, tables [, hashes_per_table [, seed]])`.
    MinHashBuckets,
    /// `random_projection_buckets(vector, bucket_length, tables [, hashes_per_table [, seed]])`.
    RandomProjectionBuckets,
    /// `jaccard_distance(a, b)`.
    JaccardDistance,
    /// `euclidean_distance(a, b)`.
    EuclideanDistance,
}

impl SimilarityFunc {
    /// Returns whether the function can be called with arguments of these types.
    fn accepts(self, args: &[DataType]) -> bool {
        let is_number = |ty: &DataType| ty.is_numeric() || ty.is_null();
        let is_integer = |ty: &DataType| ty.is_integer() || ty.is_null();
        let is_vector = |ty: &DataType| element_type(ty).is_some_and(is_number);
        let has_integers = |ty: &DataType| element_type(ty).is_some_and(is_integer);
        let has_strings = |ty: &DataType| element_type(ty).is_some_and(|element| element.is_string() || element.is_null());
        let are_settings = |types: &[DataType]| (1..=3).contains(&types.len()) && types.iter().all(is_integer);
        match (self, args) {
            (Self::MinHashBuckets, [list, settings @ ..]) => (has_integers(list) || has_strings(list)) && are_settings(settings),
            (Self::RandomProjectionBuckets, [vector, length, settings @ ..]) => {
                is_vector(vector) && is_number(length) && are_settings(settings)
            }
            (Self::JaccardDistance, [a, b]) => (has_integers(a) && has_integers(b)) || (has_strings(a) && has_strings(b)),
            (Self::EuclideanDistance, [a, b]) => is_vector(a) && is_vector(b),
            _ => false,
        }
    }

    /// Describes the valid arguments, for error messages.
    fn expected_arguments(self) -> &'static str {
        match self {
            Self::MinHashBuckets => {
                "a list of strings or integers and one to three integers (tables, hashes_per_table, seed), as in \
                 minhash_buckets(tokenize(text), 20, 4)"
            }
            Self::RandomProjectionBuckets => {
                "a list of numbers, a bucket length and one to three integers (tables, hashes_per_table, seed), as in \
                 random_projection_buckets([x, y], 2.0, 10, 4)"
            }
            Self::JaccardDistance => {
                "two lists of strings or two lists of integers, as in jaccard_distance(tokenize(a), tokenize(b))"
            }
            Self::EuclideanDistance => "two lists of numbers, as in euclidean_distance([x, y], [0, 1])",
        }
    }
}

/// Returns the element type of a list type, or `None` for other types. An untyped null counts as a list of nulls.
fn element_type(list_type: &DataType) -> Option<&DataType> {
    match list_type {
        DataType::List(field) | DataType::LargeList(field) | DataType::FixedSizeList(field, _) => match field.data_type() {
            DataType::Dictionary(_, values) => Some(values.as_ref()),
            other => Some(other),
        },
        DataType::Null => Some(list_type),
        _ => None,
    }
}

impl ScalarUDFImpl for SimilarityFunc {
    fn name(&self) -> &str {
        match self {
            Self::MinHashBuckets => "minhash_buckets",
            Self::RandomProjectionBuckets => "random_projection_buckets",
            Self::JaccardDistance => "jaccard_distance",
            Self::EuclideanDistance => "euclidean_distance",
        }
    }

    fn signature(&self) -> &Signature {
        static ANY: LazyLock<Signature> =
            LazyLock::new(|| Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], Volatility::Immutable));
        &ANY
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        if !self.accepts(args) {
            let types: Vec<String> = args.iter().map(DataType::to_string).collect();
            return plan_err!("{} expects {}, but got ({})", self.name(), self.expected_arguments(), types.join(", "));
        }
        Ok(match self {
            Self::MinHashBuckets | Self::RandomProjectionBuckets => DataType::new_list(DataType::Int64, true),
            Self::JaccardDistance | Self::EuclideanDistance => DataType::Float64,
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let all_scalars = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let result = match (self, arrays.as_slice()) {
            (Self::MinHashBuckets, [lists, settings @ ..]) => sets::minhash_buckets(lists, settings)?,
            (Self::RandomProjectionBuckets, [lists, lengths, settings @ ..]) => {
                vectors::random_projection_buckets(lists, lengths, settings)?
            }
            (Self::JaccardDistance, [a, b]) => sets::jaccard_distance(a, b)?,
            (Self::EuclideanDistance, [a, b]) => vectors::euclidean_distance(a, b)?,
            _ => return internal_err!("{} does not take {} arguments", self.name(), arrays.len()),
        };
        match all_scalars {
            true => Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?)),
            false => Ok(ColumnarValue::Array(result)),
        }
    }
}
