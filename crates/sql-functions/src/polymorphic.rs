//! Polymorphic functions, whose result type follows from the types of their arguments.
//!
//! A function is a table entry with two steps. The first resolves the argument types and the result type. The second
//! evaluates arrays that have been cast to those types. Both dialects define functions in this way.

use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, new_empty_array};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, DocSection, Documentation, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    TypeSignature, Volatility,
};

use crate::values::cast::cast_array;
use crate::values::sort_keys::check_comparable;
use crate::values::types::{canonical_type, common_type, contains_type, list_of, map_types, type_name};

/// The upper bound of the arity of a variadic function.
pub(crate) const VARIADIC: usize = usize::MAX;

/// The functions whose kernels get a constant first argument as one row, because a copy for each row would be large.
const LOOKUPS: [&str; 4] = ["element_at", "get", "subscript", "try_element_at"];

/// The signature of functions that check and cast their own arguments.
pub(crate) static ANY_ARGUMENTS: LazyLock<Signature> =
    LazyLock::new(|| Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], Volatility::Immutable));

/// Sets the types to which the arguments are cast, and returns the result type.
pub type ResolveTypes = fn(&mut CallTypes<'_>) -> Result<DataType>;
/// Computes a result of the given type from arguments that have at least one row.
pub type ScalarKernel = fn(&[ArrayRef], &DataType) -> Result<ArrayRef>;

/// The table entry of a scalar, higher-order or aggregate function.
#[derive(Debug)]
pub struct FunctionEntry<K> {
    /// The call syntax, which begins with Spark's name for the function.
    pub(crate) usage: &'static str,
    /// One sentence for the function catalog. A function without one is not offered in the default dialect.
    pub(crate) description: &'static str,
    pub(crate) arity: RangeInclusive<usize>,
    pub(crate) resolve: ResolveTypes,
    pub(crate) kernel: K,
}

/// Returns the entry of a scalar function.
pub const fn scalar(
    usage: &'static str,
    arity: RangeInclusive<usize>,
    resolve: ResolveTypes,
    kernel: ScalarKernel,
    description: &'static str,
) -> FunctionEntry<ScalarKernel> {
    FunctionEntry { usage, description, arity, resolve, kernel }
}

impl<K> FunctionEntry<K> {
    pub(crate) fn name(&self) -> &'static str {
        self.usage.split('(').next().unwrap_or_default()
    }

    fn check_arity(&self, count: usize) -> Result<()> {
        if !self.arity.contains(&count) {
            return plan_err!("{} cannot take {count} arguments; write {}", self.name(), self.usage);
        }
        Ok(())
    }

    /// Checks the number of arguments, and returns their canonical types.
    pub(crate) fn start_call<'a>(&self, types: &[DataType], constants: &'a [Option<&'a ScalarValue>]) -> Result<CallTypes<'a>> {
        self.check_arity(types.len())?;
        // The canonical type is in UTC, so `dayofweek` would silently ignore the zone.
        let is_local =
            |part: &DataType| matches!(part, DataType::Timestamp(_, Some(zone)) if !["UTC", "+00:00"].contains(&&**zone));
        if types.iter().any(|argument| contains_type(argument, is_local)) {
            return plan_err!(
                "{} takes timestamps in UTC; write from_utc_timestamp(t, zone) instead of AT TIME ZONE",
                self.name()
            );
        }
        Ok(CallTypes { usage: self.usage, types: types.iter().map(canonical_type).collect(), constants })
    }

    /// Returns the types to which the arguments are cast, and the result type.
    pub(crate) fn resolve_types(
        &self,
        types: &[DataType],
        constants: &[Option<&ScalarValue>],
    ) -> Result<(Vec<DataType>, DataType)> {
        let mut call = self.start_call(types, constants)?;
        let result = (self.resolve)(&mut call)?;
        Ok((call.types, result))
    }

    /// Returns the function under its `spark_` name, and under its plain name unless that `is_taken`.
    pub(crate) fn instantiate(&'static self, is_taken: &dyn Fn(&str) -> bool) -> Vec<NamedFunction<K>> {
        let plain_name = (!self.description.is_empty() && !is_taken(self.name())).then(|| self.name().to_owned());
        plain_name.into_iter().chain([format!("spark_{}", self.name())]).map(|name| self.with_name(name)).collect()
    }

    pub(crate) fn with_name(&'static self, name: String) -> NamedFunction<K> {
        let documentation = Documentation::builder(DocSection::default(), self.description, self.usage).build();
        NamedFunction { name, entry: self, documentation, uses_spark_types: true }
    }
}

/// A table entry under one of its names. The name identifies it, also in serialized plans.
#[derive(Debug)]
pub(crate) struct NamedFunction<K: 'static> {
    pub(crate) name: String,
    pub(crate) entry: &'static FunctionEntry<K>,
    pub(crate) documentation: Documentation,
    /// Whether arguments are cast to Spark's types. Otherwise the kernel gets them unchanged.
    uses_spark_types: bool,
}

impl<K> PartialEq for NamedFunction<K> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<K> Eq for NamedFunction<K> {}

impl<K> Hash for NamedFunction<K> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// The argument types of one call.
#[derive(Debug)]
pub struct CallTypes<'a> {
    usage: &'static str,
    /// The type of each argument.
    pub types: Vec<DataType>,
    pub(crate) constants: &'a [Option<&'a ScalarValue>],
}

impl<'a> CallTypes<'a> {
    /// Returns the name of the function.
    pub fn name(&self) -> &'static str {
        self.usage.split('(').next().unwrap_or_default()
    }

    pub(crate) fn reject<T>(&self, index: usize, expected: &str) -> Result<T> {
        let actual = type_name(&self.types[index]);
        plan_err!("argument {} of {} must be {expected}, but has the type {actual}", index + 1, self.usage)
    }

    pub(crate) fn find_string_literal(&self, index: usize) -> Option<&'a str> {
        self.constants.get(index).copied().flatten()?.try_as_str()?
    }

    /// Rejects the words that Spark reads as dates if they are constants, but not if they come from a column.
    pub(crate) fn check_date_literal(&self, index: usize) -> Result<()> {
        let word = self.find_string_literal(index).and_then(|text| text.split_whitespace().next()).unwrap_or_default();
        if ["epoch", "now", "today", "tomorrow", "yesterday"].iter().any(|special| special.eq_ignore_ascii_case(word)) {
            return plan_err!("the special date '{word}' is not supported; write current_date(), now() or the date itself");
        }
        Ok(())
    }

    pub(crate) fn string_literal(&self, index: usize) -> Result<&'a str> {
        match self.find_string_literal(index) {
            Some(text) => Ok(text),
            None => plan_err!("argument {} of {} must be a string literal", index + 1, self.usage),
        }
    }

    /// Casts an argument implicitly, if the call has it.
    pub(crate) fn coerce(&mut self, index: usize, to: DataType) -> Result<()> {
        let Some(from) = self.types.get(index) else { return Ok(()) };
        let converts_string = (*from == DataType::Utf8 && !to.is_nested()) || (to == DataType::Utf8 && !from.is_nested());
        if !(*from == to || from.is_null() || converts_string || (from.is_numeric() && to.is_numeric())) {
            return self.reject(index, &format!("of the type {}", type_name(&to)));
        }
        self.types[index] = to;
        Ok(())
    }

    /// Returns the element type of an argument that must be an array.
    pub(crate) fn element(&mut self, index: usize) -> Result<DataType> {
        if self.types[index].is_null() {
            self.types[index] = list_of(DataType::Null);
        }
        match &self.types[index] {
            DataType::List(item) => Ok(item.data_type().clone()),
            _ => self.reject(index, "an array"),
        }
    }

    pub(crate) fn comparable_element(&mut self, index: usize) -> Result<DataType> {
        let element = self.element(index)?;
        check_comparable(&element)?;
        Ok(element)
    }

    /// Returns the key type and the value type of an argument that must be a map.
    pub(crate) fn entry(&self, index: usize) -> Result<(DataType, DataType)> {
        map_types(&self.types[index]).map_or_else(|| self.reject(index, "a map"), |(key, value)| Ok((key.clone(), value.clone())))
    }

    /// Returns the least common type of an argument and `other`.
    pub(crate) fn widen(&self, index: usize, other: &DataType) -> Result<DataType> {
        common_type(other, &self.types[index])
            .map_or_else(|| self.reject(index, &format!("compatible with {}", type_name(other))), Ok)
    }

    /// Casts every `step`-th argument from `first` on to their least common type, and returns it.
    pub(crate) fn unify(&mut self, first: usize, step: usize) -> Result<DataType> {
        let indices = (first..self.types.len()).step_by(step);
        let common = indices.clone().try_fold(DataType::Null, |common, index| self.widen(index, &common))?;
        indices.for_each(|index| self.types[index] = common.clone());
        Ok(common)
    }
}

pub(crate) fn field_types(fields: &[FieldRef]) -> Vec<DataType> {
    fields.iter().map(|field| field.data_type().clone()).collect()
}

/// Returns the functions of a table under all their names.
pub(crate) fn scalar_functions(table: &'static [FunctionEntry<ScalarKernel>], is_taken: &dyn Fn(&str) -> bool) -> Vec<ScalarUDF> {
    table.iter().flat_map(|entry| entry.instantiate(is_taken)).map(ScalarUDF::from).collect()
}

/// Returns the functions of a table that only the default dialect has. Their kernels cast the arguments themselves.
pub fn default_dialect_functions(table: &'static [FunctionEntry<ScalarKernel>]) -> Vec<ScalarUDF> {
    let functions = table.iter().map(|entry| entry.with_name(entry.name().to_owned()));
    functions.map(|function| ScalarUDF::from(NamedFunction { uses_spark_types: false, ..function })).collect()
}

impl NamedFunction<ScalarKernel> {
    fn resolve_types(&self, types: &[DataType], constants: &[Option<&ScalarValue>]) -> Result<(Vec<DataType>, DataType)> {
        if self.uses_spark_types {
            return self.entry.resolve_types(types, constants);
        }
        self.entry.check_arity(types.len())?;
        let mut call = CallTypes { usage: self.entry.usage, types: types.to_vec(), constants };
        let result = (self.entry.resolve)(&mut call)?;
        Ok((call.types, result))
    }
}

impl ScalarUDFImpl for NamedFunction<ScalarKernel> {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &ANY_ARGUMENTS
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.resolve_types(types, &[])?.1)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let (_, result) = self.resolve_types(&field_types(args.arg_fields), args.scalar_arguments)?;
        Ok(Arc::new(Field::new(&self.name, result, true)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constants: Vec<_> =
            call.args.iter().map(|arg| if let ColumnarValue::Scalar(x) = arg { Some(x) } else { None }).collect();
        let is_constant = constants.iter().all(Option::is_some);
        let row_count = if is_constant { 1 } else { call.number_rows };
        if row_count == 0 {
            return Ok(ColumnarValue::Array(new_empty_array(call.return_type())));
        }
        let types: Vec<DataType> = call.args.iter().map(ColumnarValue::data_type).collect();
        let (types, result_type) = self.resolve_types(&types, &constants)?;
        let arrays = call.args.iter().zip(&types).enumerate().map(|(index, (arg, to))| {
            let is_shared = index == 0 && LOOKUPS.contains(&self.entry.name());
            let array = arg.to_array(if is_shared { 1 } else { row_count })?;
            if self.uses_spark_types { cast_array(&array, to) } else { Ok(array) }
        });
        let result = (self.entry.kernel)(&arrays.collect::<Result<Vec<_>>>()?, &result_type)?;
        Ok(if is_constant {
            ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?)
        } else {
            ColumnarValue::Array(result)
        })
    }

    fn documentation(&self) -> Option<&Documentation> {
        Some(&self.documentation)
    }
}
