//! Customer simulation for `churn`.
//!
//! A subscriber's latent satisfaction (`mood`) follows an autoregressive process through the months of 2025. It
//! determines the rates of the customer's events and the probability of cancelling.

use sheaf_learn::math;

use super::super::draw::{Draws, Keys, below, exponential, hundredths, normal, poisson, tenths};

/// Microseconds per day.
pub const DAY_US: i64 = 86_400_000_000;

/// The first day of each month of 2025, and of January 2026, in days since the Unix epoch.
const MONTHS: [i32; 13] =
    [20_089, 20_120, 20_148, 20_179, 20_209, 20_240, 20_270, 20_301, 20_332, 20_362, 20_393, 20_423, 20_454];
/// Index of the first month that has labeled rows. Earlier months only provide event history.
const FIRST: usize = 3;
/// Maximum number of events of one kind per month.
const MOST: u64 = 64;

/// Subscription plans with their prices.
pub const PLANS: [(&str, f64); 3] = [("two", 39.9), ("four", 69.9), ("family", 99.9)];
pub const DEVICES: [&str; 3] = ["phone", "tablet", "desktop"];

/// A labeled snapshot of a customer on the first day of a month.
pub struct Month {
    pub as_of: i32,
    /// True if the customer cancels before the next month.
    pub churned: bool,
}

/// A timestamped event. The meaning of `value` and `kind` depends on the table.
pub struct Event {
    pub at_us: i64,
    pub value: f64,
    pub kind: usize,
}

/// A customer with all monthly snapshots and events.
pub struct Customer {
    pub id: i64,
    pub plan: usize,
    pub months: Vec<Month>,
    /// `value` is the duration in minutes, and `kind` is the device.
    pub sessions: Vec<Event>,
    /// `value` is the amount, and `kind` is 1 if the payment failed.
    pub payments: Vec<Event>,
    /// `value` is the severity.
    pub tickets: Vec<Event>,
    /// `value` is the delay in days.
    pub deliveries: Vec<Event>,
    /// `kind` is 1 if the message was opened.
    pub messages: Vec<Event>,
}

/// Generates customers from a seed.
pub struct Story {
    customers: Keys<2>,
    months: Keys<9>,
    events: Keys<12>,
}

impl Story {
    pub fn new(seed: u64) -> Self {
        Self {
            customers: Keys::new(seed, "churn customers"),
            months: Keys::new(seed, "churn months"),
            events: Keys::new(seed, "churn events"),
        }
    }

    /// Simulates the customer with the given index, from sign-up until cancellation or the end of the year.
    pub fn of(&self, number: u64) -> Customer {
        let own = self.customers.at(number);
        let joined = below(7, own.unit(0)) as usize;
        let plan = below(PLANS.len() as u64, own.unit(1)) as usize;
        let (months, sessions, payments) = (Vec::new(), Vec::new(), Vec::new());
        let (tickets, deliveries, messages) = (Vec::new(), Vec::new(), Vec::new());
        let mut customer = Customer { id: number as i64 + 1, plan, months, sessions, payments, tickets, deliveries, messages };
        let mut mood = 0.5;
        for month in joined..12 {
            let counter = number * 12 + month as u64;
            let drawn = self.months.at(counter);
            mood = 0.8 * mood + 0.6 * normal(drawn.unit(0));
            let leaves = drawn.unit(1) < math::sigmoid(-3.4 - 1.4 * mood);
            let days = f64::from(MONTHS[month + 1] - MONTHS[month]);
            let stays = if leaves { days * drawn.unit(2) } else { days };
            if month >= FIRST {
                customer.months.push(Month { as_of: MONTHS[month], churned: leaves });
            }
            self.live(&mut customer, (month, counter, stays / days), mood, &drawn);
            if leaves {
                break;
            }
        }
        customer
    }

    /// Generates a customer's events for one month. `part` is the fraction of the month before the customer cancels.
    fn live(&self, customer: &mut Customer, (month, counter, part): (usize, u64, f64), mood: f64, drawn: &Draws<'_>) {
        let begins = i64::from(MONTHS[month]) * DAY_US;
        let length = part * f64::from(MONTHS[month + 1] - MONTHS[month]) * DAY_US as f64;
        let events = |slot: usize, mean: f64, make: &dyn Fn(&Draws<'_>) -> (f64, usize)| -> Vec<Event> {
            let count = u64::from(poisson(mean * part, drawn.unit(slot))).min(MOST);
            let event = |at: u64| {
                let own = self.events.at(counter * MOST + at);
                let (value, kind) = make(&own);
                // Truncate to whole seconds.
                let at_us = begins + (length * own.unit(slot) / 1e6) as i64 * 1_000_000;
                Event { at_us, value, kind }
            };
            let mut all: Vec<Event> = (0..count).map(event).collect();
            all.sort_by_key(|event| event.at_us);
            all
        };
        let minutes = |own: &Draws<'_>| {
            (tenths(exponential(14.0 * math::exp(0.2 * mood), own.unit(9)) + 0.5), below(3, own.unit(10)) as usize)
        };
        customer.sessions.extend(events(3, 9.0 * math::exp(0.5 * mood), &minutes));
        let amount = PLANS[customer.plan].1;
        let fails = math::sigmoid(-3.0 - 0.8 * mood);
        customer.payments.extend(events(4, 1.2, &|own| (hundredths(amount), usize::from(own.unit(11) < fails))));
        let severity = |own: &Draws<'_>| (1.0 + below(5, own.unit(9)) as f64, 0);
        customer.tickets.extend(events(5, 0.3 * math::exp(-0.8 * mood), &severity));
        let late = |own: &Draws<'_>| (f64::from(poisson(0.4 * math::exp(-0.3 * mood), own.unit(9))), 0);
        customer.deliveries.extend(events(6, 4.0, &late));
        let opens = math::sigmoid(0.3 + mood);
        customer.messages.extend(events(7, 4.0, &|own| (0.0, usize::from(own.unit(11) < opens))));
    }
}
