//! The key under which Spark groups an array or a struct: both zeros are equal in it, and so are all NaNs.

use crate::polymorphic::{FunctionEntry, ScalarKernel, scalar};
use crate::sort_keys::normalize_floats;

pub(crate) const GROUPING_KEY: &[FunctionEntry<ScalarKernel>] =
    &[scalar("op_grouping_key(x)", 1..=1, |call| Ok(call.types[0].clone()), |args, _| normalize_floats(&args[0]), "")];
