//! SIMD vectors of `f32` with fused multiply-add (FMA), for `sheaf_learn_core::kernels::gemm` and k-means screening.
//!
//! An FMA is rounded once, so hardware and software implementations give the same result. A CPU without the instruction
//! is slower but still correct.

/// A SIMD register of `f32` values.
pub trait F32Vector: Copy {
    /// The number of elements in a register.
    const WIDTH: usize;
    /// The number of rows in a GEMM tile, at most 12. Each row takes two accumulators, and all of them must fit in
    /// registers.
    const ROWS: usize;

    /// Broadcasts `x` to all elements.
    fn splat(x: f32) -> Self;
    /// Loads a vector from an unaligned address.
    ///
    /// # Safety
    /// `from` must be valid for reading [`F32Vector::WIDTH`] elements.
    unsafe fn load(from: *const f32) -> Self;
    /// Stores the vector at an unaligned address.
    ///
    /// # Safety
    /// `to` must be valid for writing [`F32Vector::WIDTH`] elements.
    unsafe fn store(self, to: *mut f32);
    /// Returns `self * other + sum`, rounded once.
    fn fused_multiply_add(self, other: Self, sum: Self) -> Self;
    /// Returns `self * other + sum`, rounded once or twice, whichever is faster. The result depends on the instruction
    /// set, so it may only be used for estimates whose error is bounded.
    #[inline(always)]
    fn estimate_multiply_add(self, other: Self, sum: Self) -> Self {
        self.fused_multiply_add(other, sum)
    }
}

/// A portable vector of four `f32` values that needs no particular instruction set.
#[derive(Clone, Copy)]
pub struct PortableF32([f32; 4]);

impl F32Vector for PortableF32 {
    const WIDTH: usize = 4;
    const ROWS: usize = 4;

    #[inline(always)]
    fn splat(x: f32) -> Self {
        Self([x; 4])
    }

    #[inline(always)]
    unsafe fn load(from: *const f32) -> Self {
        // SAFETY: guaranteed by the caller.
        unsafe { Self(std::ptr::read_unaligned(from.cast())) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut f32) {
        // SAFETY: guaranteed by the caller.
        unsafe { std::ptr::write_unaligned(to.cast(), self.0) }
    }

    #[inline(always)]
    #[expect(clippy::disallowed_methods, reason = "GEMM is the only kernel that uses fused multiply-add")]
    fn fused_multiply_add(self, other: Self, sum: Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i].mul_add(other.0[i], sum.0[i])))
    }

    #[inline(always)]
    fn estimate_multiply_add(self, other: Self, sum: Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] * other.0[i] + sum.0[i]))
    }
}

#[cfg(target_arch = "x86_64")]
pub(super) use x86::{Avx2F32, Avx512F32};

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::F32Vector;

    // Defines a single-precision vector type for one instruction set, given its register type, width, tile rows and
    // intrinsics.
    macro_rules! single {
        ($(#[$doc:meta])* $name:ident, $register:ty, $width:literal, $rows:literal, $splat:ident, $load:ident, $store:ident, $fused:ident) => {
            $(#[$doc])*
            #[derive(Clone, Copy)]
            pub struct $name($register);

            // SAFETY: for all blocks below, only `SimdLevel::run` instantiates kernels with this type, and only after
            // detecting its instructions. The caller guarantees that the pointers are valid.
            impl F32Vector for $name {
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
                fn fused_multiply_add(self, other: Self, sum: Self) -> Self {
                    unsafe { Self($fused(self.0, other.0, sum.0)) }
                }
            }
        };
    }

    single! {
        /// A 256-bit vector of single-precision values (AVX2). A tile uses 12 of the 16 registers as accumulators.
        Avx2F32, __m256, 8, 6, _mm256_set1_ps, _mm256_loadu_ps, _mm256_storeu_ps, _mm256_fmadd_ps
    }

    single! {
        /// A 512-bit vector of single-precision values (AVX-512). A tile uses 24 of the 32 registers as accumulators.
        Avx512F32, __m512, 16, 12, _mm512_set1_ps, _mm512_loadu_ps, _mm512_storeu_ps, _mm512_fmadd_ps
    }
}
