//! Fraud attacks that the `card-fraud` demo dataset injects among its ordinary transactions.
//!
//! The rows are divided into blocks of [`BLOCK_ROWS`]. Each block may contain one card-testing burst (many tiny online
//! payments with a stolen number) and one account takeover (a few large online purchases from an unusual device). Their
//! positions are a function of the seed and the block, so each row can be generated independently.

use super::super::sampling::{RandomStreams, uniform_index};

/// Number of rows in a block.
pub const BLOCK_ROWS: u64 = 2_048;

/// Type of attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttackKind {
    /// Card testing: many tiny payments in quick succession.
    Testing,
    /// Account takeover: a few large payments, spread over the block.
    Takeover,
}

/// One attack on one card.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CardAttack {
    /// Type of the attack.
    pub kind: AttackKind,
    /// Index of the attacked card.
    pub card: u64,
    /// Popularity rank of the merchant used for card testing.
    pub merchant_rank: u64,
    /// Row offset of the first payment within the block.
    first_offset: u64,
    /// Number of rows from one payment to the next.
    stride: u64,
    /// Number of payments.
    payment_count: u64,
}

impl CardAttack {
    /// Returns the index of the attack's payment at row `offset` of the block, or `None` if that row is not part of the
    /// attack.
    pub fn payment_index(&self, offset: u64) -> Option<u64> {
        let from_first = offset.checked_sub(self.first_offset)?;
        (from_first % self.stride == 0 && from_first / self.stride < self.payment_count).then_some(from_first / self.stride)
    }
}

/// Generates the attacks of each block.
pub struct AttackGenerator {
    streams: RandomStreams<6>,
    cards: u64,
}

impl AttackGenerator {
    /// Creates a generator for attacks on `cards` cards.
    pub fn new(seed: u64, cards: u64) -> Self {
        Self { streams: RandomStreams::new(seed, "generate card-fraud attack"), cards }
    }

    /// Returns the attacks in a block. About 0.04% of all rows are card testing, and about 0.02% are takeovers.
    pub fn in_block(&self, block: u64) -> [Option<CardAttack>; 2] {
        let draws = self.streams.at(block);
        // Each attack uses three random streams, starting at `first_stream`. It has `min_length..min_length + span`
        // payments.
        let attack = |first_stream: usize, probability: f64, kind: AttackKind, stride: u64, (min_length, span): (u64, u64)| {
            let (occurrence_draw, card) = draws.pair(first_stream);
            let (first, length) = draws.pair(first_stream + 1);
            let (rank, _) = draws.pair(first_stream + 2);
            (occurrence_draw < probability).then(|| {
                let length = min_length + uniform_index(span, length);
                CardAttack {
                    kind,
                    card: uniform_index(self.cards, card),
                    merchant_rank: 40 + uniform_index(200, rank),
                    first_offset: uniform_index(BLOCK_ROWS - stride * length, first),
                    stride,
                    payment_count: length,
                }
            })
        };
        [attack(0, 0.10, AttackKind::Testing, 2, (4, 9)), attack(3, 0.12, AttackKind::Takeover, 181, (2, 4))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attacks_stay_in_their_block_and_have_their_length() {
        let attacks = AttackGenerator::new(3, 1_000);
        let mut rows = [0_u64; 2];
        for block in 0..2_000 {
            for (kind, attack) in attacks.in_block(block).into_iter().enumerate() {
                let Some(attack) = attack else { continue };
                let payment_indices: Vec<u64> = (0..BLOCK_ROWS).filter_map(|offset| attack.payment_index(offset)).collect();
                assert_eq!(payment_indices, (0..attack.payment_count).collect::<Vec<_>>());
                rows[kind] += attack.payment_count;
            }
        }
        let share = |n: u64| n as f64 / (2_000 * BLOCK_ROWS) as f64;
        assert!((0.0003..0.0005).contains(&share(rows[0])), "{}", share(rows[0]));
        assert!((0.00015..0.00025).contains(&share(rows[1])), "{}", share(rows[1]));
    }
}
