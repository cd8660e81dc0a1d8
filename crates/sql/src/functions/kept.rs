//! Window functions that know by themselves whether they skip nulls and whether their rows come in reverse. DataFusion says
//! both beside the function, and the format in which plans travel to other processes has no field for either.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::functions_window::all_default_window_functions;
use datafusion::logical_expr::function::{ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Documentation, LimitEffect, PartitionEvaluator, ReversedUDWF, Signature, WindowUDF, WindowUDFImpl,
};
use datafusion::physical_expr::PhysicalExpr;
use serde::{Deserialize, Serialize};

/// A window function of DataFusion's with what the plan would say beside it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Kept {
    function: Arc<WindowUDF>,
    ways: Ways,
}

/// How a window function goes over its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ways {
    /// From the last row of a partition to the first.
    reversed: bool,
    /// As if rows without a value were not there.
    ignore_nulls: bool,
}

/// The function with its treatment of nulls in it. One that is kept already stays.
pub fn keep(function: &Arc<WindowUDF>, ignore_nulls: bool) -> Arc<WindowUDF> {
    match function.inner().is::<Kept>() {
        true => Arc::clone(function),
        false => with(Arc::clone(function), Ways { reversed: false, ignore_nulls }),
    }
}

/// The function of a name as it travelled; `None`: there is none of this name.
pub fn named(name: &str, ways: Ways) -> Option<Arc<WindowUDF>> {
    all_default_window_functions().into_iter().find(|function| function.name() == name).map(|function| with(function, ways))
}

fn with(function: Arc<WindowUDF>, ways: Ways) -> Arc<WindowUDF> {
    Arc::new(WindowUDF::from(Kept { function, ways }))
}

impl Kept {
    /// What [`named`] makes it of again, beside its name.
    pub fn ways(&self) -> Ways {
        self.ways
    }
}

impl WindowUDFImpl for Kept {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn aliases(&self) -> &[String] {
        self.function.aliases()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn expressions(&self, args: ExpressionArgs) -> Vec<Arc<dyn PhysicalExpr>> {
        self.function.expressions(args)
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        let Ways { reversed, ignore_nulls } = self.ways;
        let args = PartitionEvaluatorArgs::new(args.input_exprs(), args.input_fields(), reversed, ignore_nulls);
        self.function.partition_evaluator_factory(args)
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        self.function.field(args)
    }

    fn sort_options(&self) -> Option<SortOptions> {
        self.function.sort_options()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.function.coerce_types(types)
    }

    fn reverse_expr(&self) -> ReversedUDWF {
        let ways = Ways { reversed: !self.ways.reversed, ..self.ways };
        match self.function.reverse_expr() {
            ReversedUDWF::Reversed(function) => ReversedUDWF::Reversed(with(function, ways)),
            same => same,
        }
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.function.documentation()
    }

    /// Which rows it needs beyond a limit is said of rows in their order.
    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        if self.ways.reversed { LimitEffect::Unknown } else { self.function.inner().limit_effect(args) }
    }
}
