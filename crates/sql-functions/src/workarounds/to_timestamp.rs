//! Wrappers for the `to_timestamp*` functions that fix the time zone of their result.
//!
//! DataFusion 55 declares a result in the session time zone, but returns timestamps without a zone for some calls with
//! a format. The data then does not match the schema. The wrappers cast the result to the declared type.

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::functions::datetime::to_timestamp::{
    ToTimestampFunc, ToTimestampMicrosFunc, ToTimestampMillisFunc, ToTimestampNanosFunc, ToTimestampSecondsFunc,
};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};
use sheaf_data_formats::types;

/// DataFusion's five `to_timestamp*` functions, configured for UTC.
static BUILTINS: LazyLock<[ScalarUDF; 5]> = LazyLock::new(|| {
    let mut config = ConfigOptions::default();
    config.execution.time_zone = Some(types::UTC.to_owned());
    [
        ScalarUDF::from(ToTimestampFunc::new_with_config(&config)),
        ScalarUDF::from(ToTimestampSecondsFunc::new_with_config(&config)),
        ScalarUDF::from(ToTimestampMillisFunc::new_with_config(&config)),
        ScalarUDF::from(ToTimestampMicrosFunc::new_with_config(&config)),
        ScalarUDF::from(ToTimestampNanosFunc::new_with_config(&config)),
    ]
});

/// Wraps the function at this index of [`BUILTINS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ToTimestamp(usize);

/// Returns the wrappers of all `to_timestamp*` functions.
pub(crate) fn wrappers() -> [ToTimestamp; 5] {
    [0, 1, 2, 3, 4].map(ToTimestamp)
}

impl ToTimestamp {
    fn builtin(self) -> &'static ScalarUDF {
        &BUILTINS[self.0]
    }
}

impl ScalarUDFImpl for ToTimestamp {
    fn name(&self) -> &str {
        self.builtin().name()
    }

    fn signature(&self) -> &Signature {
        self.builtin().signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.builtin().inner().return_type(arguments)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let declared_type = args.return_field.data_type().clone();
        self.builtin().inner().invoke_with_args(args)?.cast_to(&declared_type, None)
    }
}
