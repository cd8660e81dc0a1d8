//! Elementary functions of many numbers, in the widest registers there are: the same bits as one by one.

use super::level::Kernel;
use super::{Level, Vector};
use crate::math;

/// A function of [`math`].
#[derive(Clone, Copy)]
pub(crate) enum Function {
    Sigmoid,
    Exp,
}

impl Function {
    /// In place of each number its value.
    pub(crate) fn apply(self, values: &mut [f64]) {
        Level::detect().run(Each(self, values));
    }
}

struct Each<'a>(Function, &'a mut [f64]);

impl Kernel for Each<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: Vector>(self) {
        macro_rules! each {
            ($function:path) => {
                for x in self.1 {
                    *x = $function(*x);
                }
            };
        }
        match self.0 {
            Function::Sigmoid => each!(math::sigmoid),
            Function::Exp => each!(math::exp),
        }
    }
}
