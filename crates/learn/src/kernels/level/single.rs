//! Registers of f32 with a fused product and sum, for [`crate::kernels::gemm`]. A fused product is rounded once and so has one
//! value everywhere, in hardware and out of it: whoever has no instruction for it is slow, and right.

/// Numbers that a register holds side by side.
pub trait Single: Copy {
    /// How many.
    const WIDTH: usize;
    /// Rows of a tile of two registers a row whose sums all stay in registers; at most 12.
    const ROWS: usize;

    /// The same number everywhere.
    fn splat(x: f32) -> Self;
    /// The numbers from an address on.
    ///
    /// # Safety
    /// [`Single::WIDTH`] numbers stand there.
    unsafe fn load(from: *const f32) -> Self;
    /// Writes them there.
    ///
    /// # Safety
    /// There is room for [`Single::WIDTH`] numbers.
    unsafe fn store(self, to: *mut f32);
    /// self · other + sum, rounded once.
    fn fused(self, other: Self, sum: Self) -> Self;
}

/// Four numbers without an instruction set of their own.
#[derive(Clone, Copy)]
pub struct Plain([f32; 4]);

impl Single for Plain {
    const WIDTH: usize = 4;
    const ROWS: usize = 4;

    #[inline(always)]
    fn splat(x: f32) -> Self {
        Self([x; 4])
    }

    #[inline(always)]
    unsafe fn load(from: *const f32) -> Self {
        // SAFETY: the caller's.
        unsafe { Self(std::ptr::read_unaligned(from.cast())) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut f32) {
        // SAFETY: the caller's.
        unsafe { std::ptr::write_unaligned(to.cast(), self.0) }
    }

    #[inline(always)]
    #[expect(clippy::disallowed_methods, reason = "the one fused product there is")]
    fn fused(self, other: Self, sum: Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i].mul_add(other.0[i], sum.0[i])))
    }
}

#[cfg(target_arch = "x86_64")]
pub(super) use x86::{Single256, Single512};

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::Single;

    macro_rules! single {
        ($(#[$doc:meta])* $name:ident, $register:ty, $width:literal, $rows:literal, $splat:ident, $load:ident, $store:ident, $fused:ident) => {
            $(#[$doc])*
            #[derive(Clone, Copy)]
            pub struct $name($register);

            // SAFETY, of every block below: the type is named by `Level::run` alone, behind the detection of its
            // instructions; addresses are the caller's.
            impl Single for $name {
                const WIDTH: usize = $width;
                const ROWS: usize = $rows;

                #[inline(always)]
                fn splat(x: f32) -> Self {
                    unsafe { Self($splat(x)) }
                }

                #[inline(always)]
                unsafe fn load(from: *const f32) -> Self {
                    unsafe { Self($load(from)) }
                }

                #[inline(always)]
                unsafe fn store(self, to: *mut f32) {
                    unsafe { $store(to, self.0) }
                }

                #[inline(always)]
                fn fused(self, other: Self, sum: Self) -> Self {
                    unsafe { Self($fused(self.0, other.0, sum.0)) }
                }
            }
        };
    }

    single! {
        /// 256 bits: of 16 registers 12 hold sums.
        Single256, __m256, 8, 6, _mm256_set1_ps, _mm256_loadu_ps, _mm256_storeu_ps, _mm256_fmadd_ps
    }

    single! {
        /// 512 bits: of 32 registers 24 hold sums.
        Single512, __m512, 16, 12, _mm512_set1_ps, _mm512_loadu_ps, _mm512_storeu_ps, _mm512_fmadd_ps
    }
}
