//! Vectorized elementwise math functions. The results are bit-for-bit identical to those of the scalar functions.

use sheaf_numeric::math;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

/// A function from [`math`] that can be applied to a slice.
#[derive(Clone, Copy)]
pub enum ElementwiseFunction {
    /// The logistic function.
    Sigmoid,
    /// The exponential function.
    Exp,
}

impl ElementwiseFunction {
    /// Applies the function to each value in place, using the widest available instruction set.
    pub fn apply(self, values: &mut [f64]) {
        SimdLevel::detect().run(ElementwiseKernel(self, values));
    }
}

/// The function to apply and the values to apply it to.
struct ElementwiseKernel<'a>(ElementwiseFunction, &'a mut [f64]);

impl SimdKernel for ElementwiseKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        // Expand one loop per function, so that the `match` stays outside the loop and the loop can be vectorized.
        macro_rules! each {
            ($function:path) => {
                for x in self.1 {
                    *x = $function(*x);
                }
            };
        }
        match self.0 {
            ElementwiseFunction::Sigmoid => each!(math::sigmoid),
            ElementwiseFunction::Exp => each!(math::exp),
        }
    }
}
