//! Vectorized Philox: the random numbers of many consecutive indices at once.

use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

/// Returns [`RandomStream::bits`] for the indices `0..count`.
pub fn generate_bits(stream: RandomStream, count: u32) -> Vec<u64> {
    let mut bits = vec![0; count as usize];
    SimdLevel::detect().run(PhiloxKernel { stream, out: &mut bits });
    bits
}

struct PhiloxKernel<'a> {
    stream: RandomStream,
    out: &'a mut [u64],
}

impl SimdKernel for PhiloxKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        for (index, out) in self.out.iter_mut().enumerate() {
            *out = self.stream.bits_in_wide_lanes(index as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_equal_those_of_single_indices() {
        let stream = RandomStream::new(7, "rows", 3, 5);
        assert_eq!(generate_bits(stream, 1_003), (0..1_003).map(|index| stream.bits(index)).collect::<Vec<_>>());
    }
}
