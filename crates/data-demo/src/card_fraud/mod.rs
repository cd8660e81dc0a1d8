//! Fraud detection dataset (`card-fraud`): six months of card transactions in time order, with 0.2–0.5% fraud.
//!
//! Fraud has three sources: a noisy logistic model of the row's features (night, amount, distance, channel, country,
//! velocity, device, merchant), injected attacks, and a few purely random cases.
//!
//! Every value is a function of (seed, number of rows, row index). The number of rows only determines the time between
//! rows and the number of cards.

mod attack;
mod catalog;
mod columns;
mod seasonality;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_numeric::math;

use self::attack::{AttackGenerator, AttackKind, BLOCK_ROWS, CardAttack};
use self::catalog::{CATEGORIES, CHANNELS, COUNTRIES, DIGITAL_GOODS, MERCHANTS, ONLINE, SWIPE, TAKEOVER_CATEGORIES};
use self::seasonality::TimeDistribution;
use super::TableGenerator;
use super::sampling::{
    RandomStreams, UniformDraws, exponential, hundredths, normal, poisson, tenths, uniform_index, weighted_index, zipf,
};

/// Table names.
pub const TABLES: &[&str] = &["transactions"];

/// Returns the table generator for `rows` transactions.
pub fn tables(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    vec![Box::new(CardFraud::new(rows, seed))]
}

/// Indices of a row's random streams. Each stream gives two uniform samples.
mod stream {
    pub const TIME: usize = 0;
    pub const CARD: usize = 1;
    pub const MERCHANT: usize = 2;
    pub const CHANNEL: usize = 3;
    pub const AMOUNT: usize = 4;
    pub const DISTANCE: usize = 5;
    pub const TRANSACTION_COUNT: usize = 6;
    pub const DEVICE: usize = 7;
    pub const DEVICE_PENALTY: usize = 8;
    pub const NULLS: usize = 9;
    pub const FRAUD: usize = 10;
    pub const ATTACK: usize = 11;
    pub const ATTACK_EXTRA: usize = 12;
    /// The number of streams.
    pub const STREAM_COUNT: usize = 13;
}

/// Intercept of the fraud logit.
const INTERCEPT: f64 = -10.0;
/// Probability that a transaction is fraudulent regardless of its features.
const BASE_FRAUD_RATE: f64 = 0.0001;

/// One transaction.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CardTransaction {
    id: i64,
    timestamp_us: i64,
    card: u64,
    customer_age: Option<i32>,
    merchant: i64,
    category: usize,
    channel: usize,
    country: usize,
    amount: f64,
    distance_km: Option<f64>,
    minutes_since_last: Option<f64>,
    transactions_24h: i32,
    foreign: bool,
    device_score: Option<f64>,
    fraud: bool,
}

/// Attributes that are constant for a card.
struct Card {
    country: usize,
    age: Option<i32>,
    /// Mean number of other transactions within 24 hours.
    activity: f64,
}

/// Generator of the `transactions` table for one seed and size.
pub struct CardFraud {
    rows: u64,
    cards: u64,
    time_distribution: TimeDistribution,
    row_streams: RandomStreams<{ stream::STREAM_COUNT }>,
    card_streams: RandomStreams<3>,
    merchant_streams: RandomStreams<1>,
    attacks: AttackGenerator,
}

impl CardFraud {
    /// Creates a generator for `rows` transactions, with one card per 20 transactions and at least 500 cards.
    pub fn new(rows: u64, seed: u64) -> Self {
        let cards = (rows / 20).max(500);
        Self {
            rows,
            cards,
            time_distribution: TimeDistribution::new(),
            row_streams: RandomStreams::new(seed, "generate card-fraud row"),
            card_streams: RandomStreams::new(seed, "generate card-fraud card"),
            merchant_streams: RandomStreams::new(seed, "generate card-fraud merchant"),
            attacks: AttackGenerator::new(seed, cards),
        }
    }

    /// Generates the attributes of a card.
    fn card(&self, card: u64) -> Card {
        let draws = self.card_streams.at(card);
        let (country, no_age) = draws.pair(0);
        let (age, activity) = draws.pair(1);
        let years = (46.0 + 16.0 * normal(age)).clamp(18.0, 95.0).floor() as i32;
        Card {
            country: weighted_index(COUNTRIES.iter().map(|c| c.1), 1.0, country),
            age: (no_age >= 0.03).then_some(years),
            activity: math::exp(0.6 * normal(activity) - 0.1),
        }
    }

    /// Returns the merchant's contribution to the logit. 4% of the merchants outside the top ten of a category are
    /// high-risk.
    fn merchant_risk(&self, category: usize, rank: u64) -> f64 {
        let is_high_risk = rank >= 10 && self.merchant_streams.at(merchant_index(category, rank)).uniform(0) < 0.04;
        if is_high_risk { 1.5 } else { 0.0 }
    }

    /// Generates one transaction. `attack` is the attack that the row belongs to, with the row's payment number in it.
    fn row(&self, row: u64, attack: Option<(CardAttack, u64)>) -> CardTransaction {
        let draws = self.row_streams.at(row);
        let card_id = match attack {
            Some((attack, _)) => attack.card,
            // A mild skew: some cards are used much more often than others.
            None => {
                let p = draws.uniform(stream::CARD);
                uniform_index(self.cards, p * p.sqrt())
            }
        };
        let card = self.card(card_id);
        let mut transaction = self.ordinary_transaction(row, &draws, card_id, &card);
        if let Some((attack, payment)) = attack {
            apply_attack(&mut transaction, &draws, &attack, payment);
        }
        add_missing_values(&mut transaction, &draws);
        transaction
    }

    /// Generates a transaction that is not part of an attack, without missing values. It may still be fraudulent.
    fn ordinary_transaction(&self, row: u64, draws: &UniformDraws<'_>, card_id: u64, card: &Card) -> CardTransaction {
        let (jitter, _) = draws.pair(stream::TIME);
        let (category, merchant) = draws.pair(stream::MERCHANT);
        let (channel, foreign) = draws.pair(stream::CHANNEL);
        let (count, country) = draws.pair(stream::TRANSACTION_COUNT);
        let (_, minutes) = draws.pair(stream::CARD);
        let category = weighted_index(CATEGORIES.iter().map(|c| c.share), 1.0, category);
        let rank = zipf(MERCHANTS, merchant);
        let channel = weighted_index(CATEGORIES[category].channels, 1.0, channel);
        let foreign = foreign < if channel == ONLINE { 0.12 } else { 0.025 };
        let transactions_24h = 1 + poisson(card.activity, count) as i32;
        let mut transaction = CardTransaction {
            id: row as i64 + 1,
            timestamp_us: self.time_distribution.quantile((row as f64 + jitter) / self.rows as f64),
            card: card_id,
            customer_age: card.age,
            merchant: merchant_id(category, rank),
            category,
            channel,
            country: if foreign { country_abroad(card.country, country) } else { card.country },
            amount: amount(category, draws),
            distance_km: Some(distance(foreign, draws)),
            minutes_since_last: Some(exponential(1_600.0 / f64::from(transactions_24h), minutes)),
            transactions_24h,
            foreign,
            device_score: Some(device_score(draws)),
            fraud: false,
        };
        let (noise, outcome) = draws.pair(stream::FRAUD);
        let logit = logit(&transaction) + self.merchant_risk(category, rank) + 0.5 * normal(noise);
        transaction.fraud = outcome < BASE_FRAUD_RATE + 1.0 / (1.0 + math::exp(-logit));
        transaction
    }
}

impl TableGenerator for CardFraud {
    fn name(&self) -> &'static str {
        TABLES[0]
    }

    fn units(&self) -> u64 {
        self.rows
    }

    fn schema(&self) -> SchemaRef {
        columns::schema()
    }

    fn batch(&self, rows: Range<u64>) -> anyhow::Result<RecordBatch> {
        // Attacks are generated per block of `BLOCK_ROWS` consecutive rows.
        let mut block = rows.start / BLOCK_ROWS;
        let mut attacks = self.attacks.in_block(block);
        let transactions: Vec<CardTransaction> = rows
            .map(|row| {
                if row / BLOCK_ROWS != block {
                    block = row / BLOCK_ROWS;
                    attacks = self.attacks.in_block(block);
                }
                let attack = attacks.iter().flatten().find_map(|a| Some((*a, a.payment_index(row % BLOCK_ROWS)?)));
                self.row(row, attack)
            })
            .collect();
        columns::batch(&transactions)
    }
}

/// Returns the fraud logit as a function of the row's features.
fn logit(row: &CardTransaction) -> f64 {
    let weight_if = |condition: bool, weight: f64| if condition { weight } else { 0.0 };
    let distance = row.distance_km.unwrap_or(5.0);
    let minutes = row.minutes_since_last.unwrap_or(250.0);
    INTERCEPT
        + CATEGORIES[row.category].risk
        + weight_if(seasonality::hour_of_day(row.timestamp_us) < 6, 1.3)
        + weight_if(row.channel == ONLINE, 1.2)
        + weight_if(row.channel == SWIPE, 0.9)
        + weight_if(row.foreign, 1.5)
        + 0.80 * (math::ln(1.0 + row.amount) - 3.3)
        + 0.30 * (math::ln(1.0 + distance) - 1.8)
        - 0.35 * (math::ln(1.0 + minutes) - 5.5)
        + 0.45 * (f64::from(row.transactions_24h) - 2.0)
        - 7.0 * (row.device_score.unwrap_or(0.8) - 0.8)
}

/// Samples a log-normal amount for the category, rounded to cents and at least 0.01. 2% of the samples have a heavier
/// tail.
fn amount(category: usize, draws: &UniformDraws<'_>) -> f64 {
    let (z, tail) = draws.pair(stream::AMOUNT);
    let kind = &CATEGORIES[category];
    let spread_factor = if tail < 0.02 { 1.8 } else { 1.0 };
    round_to_cents(math::exp(kind.log_amount_mean + kind.log_amount_std * spread_factor * normal(z)))
}

/// Samples a log-normal distance, which is much larger abroad. 3% of the samples are multiplied by 20.
fn distance(foreign: bool, draws: &UniformDraws<'_>) -> f64 {
    let (z, jump) = draws.pair(stream::DISTANCE);
    let (mean, spread) = if foreign { (6.8, 0.8) } else { (1.6, 1.3) };
    let factor = if jump < 0.03 { 20.0 } else { 1.0 };
    tenths((math::exp(mean + spread * normal(z)) * factor).min(20_000.0))
}

/// Samples a device trust score from 0 to 1. 4% of the scores are lowered, so that some legitimate devices look
/// suspicious.
fn device_score(draws: &UniformDraws<'_>) -> f64 {
    let (z, penalty_draw) = draws.pair(stream::DEVICE);
    let penalty = if penalty_draw < 0.04 { 0.6 * draws.uniform(stream::DEVICE_PENALTY) } else { 0.0 };
    let z = normal(z);
    1.0 - (0.12 + 0.10 * z * z + penalty).clamp(0.0, 1.0)
}

/// Turns an ordinary row into the `payment`-th payment of an attack.
fn apply_attack(row: &mut CardTransaction, draws: &UniformDraws<'_>, attack: &CardAttack, payment: u64) {
    // Four independent uniform samples, which each kind of attack uses differently.
    let (a, b) = draws.pair(stream::ATTACK);
    let (c, d) = draws.pair(stream::ATTACK_EXTRA);
    row.fraud = true;
    row.channel = ONLINE;
    match attack.kind {
        AttackKind::Testing => {
            row.category = DIGITAL_GOODS;
            row.merchant = merchant_id(DIGITAL_GOODS, attack.merchant_rank);
            row.amount = round_to_cents(0.5 + 2.0 * a);
            row.transactions_24h += 3 + payment as i32;
            row.minutes_since_last = Some(0.2 + 1.5 * b);
            row.device_score = Some(0.2 + 0.5 * c);
        }
        AttackKind::Takeover => {
            row.category = TAKEOVER_CATEGORIES[uniform_index(TAKEOVER_CATEGORIES.len() as u64, a) as usize];
            row.merchant = merchant_id(row.category, zipf(MERCHANTS, b));
            row.amount = round_to_cents(math::exp(5.8 + 0.6 * normal(c)));
            row.transactions_24h += payment as i32;
            row.device_score = Some(0.1 + 0.4 * d);
        }
    }
}

/// Adds the missing values that real data would have (distance, time since the last transaction, device score), and
/// rounds the rest.
fn add_missing_values(row: &mut CardTransaction, draws: &UniformDraws<'_>) {
    let (no_distance, first) = draws.pair(stream::NULLS);
    let (_, no_device) = draws.pair(stream::DEVICE_PENALTY);
    // Occasionally a transaction is the card's first, and so has no previous one.
    let first = first < 0.006 && row.transactions_24h == 1;
    row.distance_km = row.distance_km.filter(|_| no_distance >= 0.05);
    row.minutes_since_last = row.minutes_since_last.filter(|_| !first).map(hundredths);
    let missing_device_rate = if row.channel == ONLINE { 0.04 } else { 0.10 };
    row.device_score =
        row.device_score.filter(|_| no_device >= missing_device_rate).map(|s| (s * 1_000.0 + 0.5).floor() / 1_000.0);
}

/// Samples a country other than `home` by its weight, using the uniform sample `p`.
fn country_abroad(home: usize, p: f64) -> usize {
    let others = COUNTRIES.iter().enumerate().map(|(i, c)| if i == home { 0.0 } else { c.1 });
    weighted_index(others, 1.0 - COUNTRIES[home].1, p)
}

fn merchant_index(category: usize, rank: u64) -> u64 {
    category as u64 * MERCHANTS + rank
}

/// Returns a scrambled merchant ID that reveals neither category nor popularity. The mapping is one-to-one because 7919
/// is coprime to the number of merchants.
fn merchant_id(category: usize, rank: u64) -> i64 {
    let merchants = MERCHANTS * CATEGORIES.len() as u64;
    10_000 + (merchant_index(category, rank) * 7_919 % merchants) as i64
}

/// Clamps an amount to the valid range and rounds it to cents.
fn round_to_cents(x: f64) -> f64 {
    hundredths(x.clamp(0.01, 250_000.0))
}

#[cfg(test)]
mod tests;
