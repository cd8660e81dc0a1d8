//! NEON vectors and software prefetching for 64-bit Arm (AArch64).
//!
//! Unlike on 32-bit Arm, these instructions follow IEEE 754 for subnormal numbers too, so they round exactly as those
//! of x86-64 do. Only the sign and payload of a NaN may differ.

use std::arch::aarch64::*;
use std::arch::asm;

use super::{F32Vector, MAX_WIDTH, SimdVector};
use crate::simd::LANES;

/// A NEON vector of 128 bits.
#[derive(Clone, Copy)]
pub(super) struct Neon(float64x2_t);

// SAFETY: for all blocks below, only `SimdLevel::run` instantiates kernels with this type, and only after detecting its
// instructions. The assertions keep loads and stores within the block.
impl SimdVector for Neon {
    type F32 = NeonF32;
    const WIDTH: usize = 2;

    #[inline(always)]
    fn splat(x: f64) -> Self {
        unsafe { Self(vdupq_n_f64(x)) }
    }

    #[inline(always)]
    fn load(block: &[f64; LANES], part: usize) -> Self {
        assert!(part < Self::PARTS, "part index out of range");
        unsafe { Self(vld1q_f64(block.as_ptr().add(part * Self::WIDTH))) }
    }

    #[inline(always)]
    fn load_f32(block: &[f32; LANES], part: usize) -> Self {
        assert!(part < Self::PARTS, "part index out of range");
        unsafe { Self(vcvt_f64_f32(vld1_f32(block.as_ptr().add(part * Self::WIDTH)))) }
    }

    #[inline(always)]
    fn store(self, block: &mut [f64; LANES], part: usize) {
        assert!(part < Self::PARTS, "part index out of range");
        unsafe { vst1q_f64(block.as_mut_ptr().add(part * Self::WIDTH), self.0) }
    }

    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        unsafe { Self(vaddq_f64(self.0, other.0)) }
    }

    #[inline(always)]
    fn minus(self, other: Self) -> Self {
        unsafe { Self(vsubq_f64(self.0, other.0)) }
    }

    #[inline(always)]
    fn times(self, other: Self) -> Self {
        unsafe { Self(vmulq_f64(self.0, other.0)) }
    }

    #[inline(always)]
    fn select_if_less(a: Self, b: Self, yes: Self, no: Self) -> Self {
        unsafe { Self(vbslq_f64(vcltq_f64(a.0, b.0), yes.0, no.0)) }
    }

    #[inline(always)]
    fn transpose([a, b, ..]: &mut [Self; MAX_WIDTH]) {
        (a.0, b.0) = unsafe { (vzip1q_f64(a.0, b.0), vzip2q_f64(a.0, b.0)) };
    }
}

/// A 128-bit vector of single-precision values (NEON). A tile uses 16 of the 32 registers as accumulators, which leaves
/// a register for each row's element of the left operand.
#[derive(Clone, Copy)]
pub(super) struct NeonF32(float32x4_t);

// SAFETY: for all blocks below, the instructions were detected, as for `Neon`. The caller guarantees that the pointers
// are valid.
impl F32Vector for NeonF32 {
    const WIDTH: usize = 4;
    const ROWS: usize = 8;

    #[inline(always)]
    fn splat(x: f32) -> Self {
        unsafe { Self(vdupq_n_f32(x)) }
    }

    #[inline(always)]
    unsafe fn load(from: *const f32) -> Self {
        unsafe { Self(vld1q_f32(from)) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut f32) {
        unsafe { vst1q_f32(to, self.0) }
    }

    #[inline(always)]
    fn fused_multiply_add(self, other: Self, sum: Self) -> Self {
        // The addend comes first, unlike in the x86-64 intrinsics.
        unsafe { Self(vfmaq_f32(sum.0, self.0, other.0)) }
    }
}

/// Prefetches a cache line into the cache of level `LEVEL` (1 to 3). This uses assembly because the `_prefetch`
/// intrinsic is unstable.
#[inline(always)]
pub(super) fn prefetch<const LEVEL: u8>(address: *const u8) {
    // SAFETY: a prefetch never faults, and changes neither registers nor memory.
    unsafe { asm!("prfm pldl{}keep, [{}]", const LEVEL, in(reg) address, options(nostack, readonly, preserves_flags)) }
}
