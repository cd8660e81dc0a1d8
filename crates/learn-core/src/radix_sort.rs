//! Radix sort for the order-preserving 64-bit keys of numbers that have the precision of `f32`.

const DIGIT_BITS: u32 = 12;
/// The positions of the digits, which cover the sign, the exponent and 24 bits of the significand.
const SHIFTS: [u32; 3] = [64 - 3 * DIGIT_BITS, 64 - 2 * DIGIT_BITS, 64 - DIGIT_BITS];
/// The number of keys that are loaded before any is stored. A load may wait for the addresses of earlier stores.
const BATCH_KEYS: usize = 4;

/// Sorts the keys of numbers whose bits as `f64` all end in at least `trailing_zeros` zeros.
pub fn sort_float_keys(mut keys: Vec<u64>, trailing_zeros: u32) -> Vec<u64> {
    // Keys with very few significant bits have many duplicates, which the comparison sort handles well.
    if keys.len() < 1 << DIGIT_BITS || !(SHIFTS[0]..SHIFTS[1]).contains(&trailing_zeros) {
        keys.sort_unstable();
        return keys;
    }
    let digit = |key: u64, shift: u32| (key >> shift) as usize & ((1 << DIGIT_BITS) - 1);
    let (mut counts, mut sorted) = ([[0u32; 1 << DIGIT_BITS]; 3], vec![0; keys.len()]);
    let (batches, rest) = keys.as_chunks::<BATCH_KEYS>();
    let mut count = |key: u64| counts.iter_mut().zip(SHIFTS).for_each(|(counts, shift)| counts[digit(key, shift)] += 1);
    batches.iter().for_each(|&batch| batch.into_iter().for_each(&mut count));
    rest.iter().copied().for_each(count);
    for (positions, shift) in counts.iter_mut().zip(SHIFTS) {
        positions.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        let mut take_position = |key: u64| {
            let position = &mut positions[digit(key, shift)];
            std::mem::replace(position, *position + 1) as usize
        };
        let (batches, rest) = keys.as_chunks::<BATCH_KEYS>();
        for &batch in batches {
            let targets = batch.map(&mut take_position);
            for (target, key) in targets.into_iter().zip(batch) {
                sorted[target] = key;
            }
        }
        rest.iter().for_each(|&key| sorted[take_position(key)] = key);
        std::mem::swap(&mut keys, &mut sorted);
    }
    keys
}
