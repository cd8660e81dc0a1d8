//! Radix sort for the order-preserving 64-bit keys of numbers that have the precision of `f32`.

const DIGIT_BITS: u32 = 12;
/// The positions of the digits, which cover the sign, the exponent and 24 bits of the significand.
const SHIFTS: [u32; 3] = [64 - 3 * DIGIT_BITS, 64 - 2 * DIGIT_BITS, 64 - DIGIT_BITS];

/// Sorts the keys of numbers whose bits as `f64` all end in at least `trailing_zeros` zeros.
pub fn sort_float_keys(mut keys: Vec<u64>, trailing_zeros: u32) -> Vec<u64> {
    // Keys with very few significant bits have many duplicates, which the comparison sort handles well.
    if keys.len() < 1 << DIGIT_BITS || !(SHIFTS[0]..SHIFTS[1]).contains(&trailing_zeros) {
        keys.sort_unstable();
        return keys;
    }
    let digit = |key: u64, shift: u32| (key >> shift) as usize & ((1 << DIGIT_BITS) - 1);
    let (mut counts, mut sorted) = ([[0u32; 1 << DIGIT_BITS]; 3], vec![0; keys.len()]);
    for &key in &keys {
        counts.iter_mut().zip(SHIFTS).for_each(|(counts, shift)| counts[digit(key, shift)] += 1);
    }
    for (positions, shift) in counts.iter_mut().zip(SHIFTS) {
        positions.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        for &key in &keys {
            let position = &mut positions[digit(key, shift)];
            sorted[*position as usize] = key;
            *position += 1;
        }
        std::mem::swap(&mut keys, &mut sorted);
    }
    keys
}
