//! SIMD vectors of `f64`, with one type per instruction set, and software prefetching.
//!
//! The types provide the few operations that explicitly vectorized loops need. Every operation rounds once per element,
//! so the register width never changes the result.
//!
//! The types are private to [`super::SimdLevel`]. A kernel receives one as a type parameter only after its instructions
//! were detected, which makes their methods safe to call.

use crate::simd::LANES;

/// The largest [`SimdVector::WIDTH`] of any instruction set.
pub const MAX_WIDTH: usize = 8;

/// A SIMD register that holds one part of a block of [`LANES`] values. Part `p` holds elements `p * WIDTH..(p + 1) *
/// WIDTH`.
pub trait SimdVector: Copy {
    /// The number of elements in a register. It divides [`LANES`].
    const WIDTH: usize;
    /// The `f32` vector type of the same instruction set.
    type F32: super::F32Vector;
    /// The number of registers per block.
    const PARTS: usize = LANES / Self::WIDTH;

    /// Broadcasts `x` to all elements.
    fn splat(x: f64) -> Self;
    /// Loads one part of a block.
    fn load(block: &[f64; LANES], part: usize) -> Self;
    /// Loads one part of an `f32` block and widens it to `f64`.
    fn load_f32(block: &[f32; LANES], part: usize) -> Self;
    /// Stores the vector in one part of a block.
    fn store(self, block: &mut [f64; LANES], part: usize);
    /// Adds elementwise.
    fn plus(self, other: Self) -> Self;
    /// Subtracts elementwise.
    fn minus(self, other: Self) -> Self;
    /// Multiplies elementwise.
    fn times(self, other: Self) -> Self;
    /// Selects elementwise: `yes` where `a < b`, and `no` elsewhere, including where `a` or `b` is NaN.
    fn select_if_less(a: Self, b: Self, yes: Self, no: Self) -> Self;
    /// Transposes the square matrix whose rows are the first [`SimdVector::WIDTH`] vectors.
    fn transpose(rows: &mut [Self; MAX_WIDTH]);
}

/// Prefetches a cache line into the L1 cache. This is only a hint and is safe for any address.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch never faults, and SSE is part of x86-64.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    super::neon::prefetch::<1>(address.cast());
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}

/// Prefetches a cache line into the L2 cache, which supports more outstanding requests than L1. Use it when streaming
/// dozens of columns at once.
#[inline(always)]
pub fn prefetch_l2<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: as above.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(address.cast());
    }
    #[cfg(target_arch = "aarch64")]
    super::neon::prefetch::<2>(address.cast());
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = address;
}

/// Prefetches a whole slice that is about to be accessed randomly. Sequential fetches are much faster than random ones.
pub fn prefetch_slice<T>(values: &[T]) {
    // Issue one prefetch per 64-byte cache line.
    values.chunks((64 / size_of::<T>()).max(1)).for_each(|line| prefetch(line.as_ptr()));
}

/// A portable vector of two `f64` values, the baseline on architectures other than x86-64.
#[cfg(any(not(target_arch = "x86_64"), test))]
#[derive(Clone, Copy)]
pub(super) struct PortableF64([f64; 2]);

#[cfg(any(not(target_arch = "x86_64"), test))]
impl SimdVector for PortableF64 {
    type F32 = super::vector_f32::PortableF32;
    const WIDTH: usize = 2;

    #[inline(always)]
    fn splat(x: f64) -> Self {
        Self([x; 2])
    }

    #[inline(always)]
    fn load(block: &[f64; LANES], part: usize) -> Self {
        Self([block[2 * part], block[2 * part + 1]])
    }

    #[inline(always)]
    fn load_f32(block: &[f32; LANES], part: usize) -> Self {
        Self([f64::from(block[2 * part]), f64::from(block[2 * part + 1])])
    }

    #[inline(always)]
    fn store(self, block: &mut [f64; LANES], part: usize) {
        [block[2 * part], block[2 * part + 1]] = self.0;
    }

    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        Self([self.0[0] + other.0[0], self.0[1] + other.0[1]])
    }

    #[inline(always)]
    fn minus(self, other: Self) -> Self {
        Self([self.0[0] - other.0[0], self.0[1] - other.0[1]])
    }

    #[inline(always)]
    fn times(self, other: Self) -> Self {
        Self([self.0[0] * other.0[0], self.0[1] * other.0[1]])
    }

    #[inline(always)]
    fn select_if_less(a: Self, b: Self, yes: Self, no: Self) -> Self {
        let pick = |i: usize| if a.0[i] < b.0[i] { yes.0[i] } else { no.0[i] };
        Self([pick(0), pick(1)])
    }

    #[inline(always)]
    fn transpose([a, b, ..]: &mut [Self; MAX_WIDTH]) {
        std::mem::swap(&mut a.0[1], &mut b.0[0]);
    }
}

#[cfg(target_arch = "x86_64")]
pub(super) use x86::{Avx2, Avx512, Sse2};

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::super::vector_f32::{Avx2F32, Avx512F32, PortableF32};
    use super::{LANES, MAX_WIDTH, SimdVector};

    /// Defines a vector type for one instruction set. Except for the widening load, the blend and the transposition,
    /// the implementations differ only in the names of the intrinsics.
    macro_rules! vector {
        (
            $(#[$doc:meta])* $name:ident, $single:ty, $register:ty, $width:literal, $splat:ident, $load:ident, $store:ident,
            $add:ident, $sub:ident, $mul:ident, |$at:ident| $widen:expr, |$a:ident, $b:ident, $yes:ident, $no:ident| $choose:expr,
            |$rows:ident| $transpose:expr
        ) => {
            $(#[$doc])*
            #[derive(Clone, Copy)]
            pub(in crate::simd) struct $name($register);

            // SAFETY: for all blocks below, only `SimdLevel::run` instantiates kernels with this type, and only after
            // detecting its instructions. The assertions keep loads and stores within the block.
            impl SimdVector for $name {
                type F32 = $single;
                const WIDTH: usize = $width;

                #[inline(always)]
                fn splat(x: f64) -> Self {
                    unsafe { Self($splat(x)) }
                }

                #[inline(always)]
                fn load(block: &[f64; LANES], part: usize) -> Self {
                    assert!(part < Self::PARTS, "part index out of range");
                    unsafe { Self($load(block.as_ptr().add(part * $width))) }
                }

                #[inline(always)]
                fn load_f32(block: &[f32; LANES], part: usize) -> Self {
                    assert!(part < Self::PARTS, "part index out of range");
                    unsafe {
                        let $at = block.as_ptr().add(part * $width);
                        Self($widen)
                    }
                }

                #[inline(always)]
                fn store(self, block: &mut [f64; LANES], part: usize) {
                    assert!(part < Self::PARTS, "part index out of range");
                    unsafe { $store(block.as_mut_ptr().add(part * $width), self.0) }
                }

                #[inline(always)]
                fn plus(self, other: Self) -> Self {
                    unsafe { Self($add(self.0, other.0)) }
                }

                #[inline(always)]
                fn minus(self, other: Self) -> Self {
                    unsafe { Self($sub(self.0, other.0)) }
                }

                #[inline(always)]
                fn times(self, other: Self) -> Self {
                    unsafe { Self($mul(self.0, other.0)) }
                }

                #[inline(always)]
                fn select_if_less(a: Self, b: Self, yes: Self, no: Self) -> Self {
                    let ($a, $b, $yes, $no) = (a.0, b.0, yes.0, no.0);
                    unsafe { Self($choose) }
                }

                #[inline(always)]
                fn transpose($rows: &mut [Self; MAX_WIDTH]) {
                    unsafe { $transpose }
                }
            }
        };
    }

    /// One stage of a transposition: replaces each listed pair of rows with two shuffles of the pair.
    macro_rules! shuffle_pairs {
        ($rows:ident, $low:expr, $high:expr, $(($a:literal, $b:literal)),+) => {{
            $(($rows[$a].0, $rows[$b].0) = ($low($rows[$a].0, $rows[$b].0), $high($rows[$a].0, $rows[$b].0));)+
        }};
    }

    vector! {
        /// An SSE2 vector of 128 bits.
        Sse2, PortableF32, __m128d, 2, _mm_set1_pd, _mm_loadu_pd, _mm_storeu_pd, _mm_add_pd, _mm_sub_pd, _mm_mul_pd,
        |at| _mm_cvtps_pd(_mm_castsi128_ps(_mm_loadl_epi64(at.cast()))),
        |a, b, yes, no| {
            let less = _mm_cmplt_pd(a, b);
            _mm_or_pd(_mm_and_pd(less, yes), _mm_andnot_pd(less, no))
        },
        |rows| shuffle_pairs!(rows, _mm_unpacklo_pd, _mm_unpackhi_pd, (0, 1))
    }

    vector! {
        /// An AVX2 vector of 256 bits.
        Avx2, Avx2F32, __m256d, 4, _mm256_set1_pd, _mm256_loadu_pd, _mm256_storeu_pd, _mm256_add_pd, _mm256_sub_pd, _mm256_mul_pd,
        |at| _mm256_cvtps_pd(_mm_loadu_ps(at)),
        |a, b, yes, no| _mm256_blendv_pd(no, yes, _mm256_cmp_pd::<_CMP_LT_OQ>(a, b)),
        |rows| {
            shuffle_pairs!(rows, _mm256_unpacklo_pd, _mm256_unpackhi_pd, (0, 1), (2, 3));
            shuffle_pairs!(rows, _mm256_permute2f128_pd::<0x20>, _mm256_permute2f128_pd::<0x31>, (0, 2), (1, 3));
        }
    }

    vector! {
        /// An AVX-512 vector of 512 bits.
        Avx512, Avx512F32, __m512d, 8, _mm512_set1_pd, _mm512_loadu_pd, _mm512_storeu_pd, _mm512_add_pd, _mm512_sub_pd, _mm512_mul_pd,
        |at| _mm512_cvtps_pd(_mm256_loadu_ps(at)),
        |a, b, yes, no| _mm512_mask_blend_pd(_mm512_cmp_pd_mask::<_CMP_LT_OQ>(a, b), no, yes),
        |rows| {
            shuffle_pairs!(rows, _mm512_unpacklo_pd, _mm512_unpackhi_pd, (0, 1), (2, 3), (4, 5), (6, 7));
            shuffle_pairs!(rows, _mm512_shuffle_f64x2::<0x88>, _mm512_shuffle_f64x2::<0xdd>, (0, 2), (1, 3), (4, 6), (5, 7));
            shuffle_pairs!(rows, _mm512_shuffle_f64x2::<0x88>, _mm512_shuffle_f64x2::<0xdd>, (0, 4), (1, 5), (2, 6), (3, 7));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simd::{SimdKernel, SimdLevel};

    /// A kernel that applies every vector operation to a block and concatenates the results.
    struct AllOperations<'a>(&'a [f64; LANES], &'a [f64; LANES], &'a [f32; LANES]);

    impl SimdKernel for AllOperations<'_> {
        type Output = Vec<u64>;

        #[inline(always)]
        fn run<V: SimdVector>(self) -> Vec<u64> {
            let mut out = [[0.0; LANES]; 6];
            for part in 0..V::PARTS {
                let (a, b, x) = (V::load(self.0, part), V::load(self.1, part), V::load_f32(self.2, part));
                a.plus(b).store(&mut out[0], part);
                a.minus(b).store(&mut out[1], part);
                a.times(b).store(&mut out[2], part);
                x.store(&mut out[3], part);
                V::select_if_less(a, b, x, V::splat(7.5)).store(&mut out[4], part);
                V::select_if_less(b, a, b, a).store(&mut out[5], part);
            }
            out.as_flattened().iter().map(|x| x.to_bits()).collect()
        }
    }

    #[test]
    fn every_instruction_set_matches_portable_vector() {
        let a = std::array::from_fn(|i| [1.1, -0.0, 0.0, f64::INFINITY, -3e300, 5e-324, 0.3][i % 7] * 1.7);
        let mut b: [f64; LANES] = std::array::from_fn(|i| 0.77 * (i as f64 - 5.0));
        b[4] = f64::NAN;
        let x: [f32; LANES] = std::array::from_fn(|i| 0.1 * i as f32 - 0.4);
        let expected = AllOperations(&a, &b, &x).run::<PortableF64>();
        let canonical_bits = |bits: u64| if f64::from_bits(bits).is_nan() { f64::NAN.to_bits() } else { bits };
        for level in SimdLevel::available() {
            let found = level.run(AllOperations(&a, &b, &x));
            let same = found.iter().zip(&expected).all(|(x, y)| canonical_bits(*x) == canonical_bits(*y));
            assert!(same, "{}: {found:?}, portable: {expected:?}", level.name());
        }
    }

    /// A kernel that transposes a matrix of `LANES` rows and columns, one square of registers at a time.
    struct Transposition([[f64; LANES]; LANES]);

    impl SimdKernel for Transposition {
        type Output = [[f64; LANES]; LANES];

        #[inline(always)]
        fn run<V: SimdVector>(self) -> Self::Output {
            let mut out = [[0.0; LANES]; LANES];
            for (row_part, rows) in self.0.chunks(V::WIDTH).enumerate() {
                for (column_part, columns) in out.chunks_mut(V::WIDTH).enumerate() {
                    let mut square = std::array::from_fn(|row| V::load(&rows[row % V::WIDTH], column_part));
                    V::transpose(&mut square);
                    square.iter().zip(columns).for_each(|(vector, column)| vector.store(column, row_part));
                }
            }
            out
        }
    }

    #[test]
    fn transposition_swaps_rows_and_columns() {
        let matrix = std::array::from_fn(|row| std::array::from_fn(|column| (100 * row + column) as f64));
        let expected = std::array::from_fn(|row| std::array::from_fn(|column| (100 * column + row) as f64));
        assert_eq!(Transposition(matrix).run::<PortableF64>(), expected);
        for level in SimdLevel::available() {
            assert_eq!(level.run(Transposition(matrix)), expected, "{}", level.name());
        }
    }
}
