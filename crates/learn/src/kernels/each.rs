//! Vectorized elementwise math functions. The results are bit-for-bit identical to those of the scalar functions.

use super::level::Kernel;
use super::{Level, Vector};
use crate::math;

/// A function from [`math`] that can be applied to a slice.
#[derive(Clone, Copy)]
pub(crate) enum Function {
    Sigmoid,
    Exp,
}

impl Function {
    /// Applies the function to each value in place, using the widest available instruction set.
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
