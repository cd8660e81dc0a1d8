//! Customer simulation for the `churn` demo dataset.
//!
//! A subscriber's latent satisfaction follows an autoregressive process through the months of 2025. It determines the
//! rates of the customer's events and the probability of canceling. The literal indices passed to `uniform` select
//! independent random streams.

use sheaf_numeric::math;

use super::super::sampling::{RandomStreams, UniformDraws, exponential, hundredths, normal, poisson, tenths, uniform_index};

/// Microseconds per day.
pub const DAY_US: i64 = 86_400_000_000;

/// The first day of each month of 2025, and of January 2026, in days since the Unix epoch.
const MONTH_START_DAYS: [i32; 13] =
    [20_089, 20_120, 20_148, 20_179, 20_209, 20_240, 20_270, 20_301, 20_332, 20_362, 20_393, 20_423, 20_454];
/// Index of the first month that has labeled rows. Earlier months only provide event history.
const FIRST_LABELED_MONTH: usize = 3;
/// Maximum number of events of one kind per month.
const MAX_EVENTS_PER_MONTH: u64 = 64;

/// Subscription plans with their prices.
pub const PLANS: [(&str, f64); 3] = [("two", 39.9), ("four", 69.9), ("family", 99.9)];
/// Device types of a session.
pub const DEVICES: [&str; 3] = ["phone", "tablet", "desktop"];

/// A labeled snapshot of a customer on the first day of a month.
pub struct CustomerMonth {
    /// Date of the snapshot in days since the Unix epoch.
    pub as_of: i32,
    /// True if the customer cancels before the next month.
    pub churned: bool,
}

/// A timestamped event. The meaning of `value` and `kind` depends on the table.
pub struct CustomerEvent {
    /// Time of the event in microseconds since the Unix epoch.
    pub at_us: i64,
    pub value: f64,
    pub kind: usize,
}

/// A customer with all monthly snapshots and events.
pub struct SimulatedCustomer {
    pub id: i64,
    /// Index into [`PLANS`].
    pub plan: usize,
    pub months: Vec<CustomerMonth>,
    /// `value` is the duration in minutes, and `kind` is the device.
    pub sessions: Vec<CustomerEvent>,
    /// `value` is the amount, and `kind` is 1 if the payment failed.
    pub payments: Vec<CustomerEvent>,
    /// `value` is the severity.
    pub tickets: Vec<CustomerEvent>,
    /// `value` is the delay in days.
    pub deliveries: Vec<CustomerEvent>,
    /// `kind` is 1 if the message was opened.
    pub messages: Vec<CustomerEvent>,
}

/// Generates customers from a seed.
pub struct CustomerSimulator {
    customers: RandomStreams<2>,
    months: RandomStreams<9>,
    events: RandomStreams<12>,
}

impl CustomerSimulator {
    pub fn new(seed: u64) -> Self {
        Self {
            customers: RandomStreams::new(seed, "churn customers"),
            months: RandomStreams::new(seed, "churn months"),
            events: RandomStreams::new(seed, "churn events"),
        }
    }

    /// Simulates the customer with the given index, from sign-up until cancellation or the end of the year.
    pub fn simulate(&self, index: u64) -> SimulatedCustomer {
        let customer_draws = self.customers.at(index);
        let signup_month = uniform_index(7, customer_draws.uniform(0)) as usize;
        let plan = uniform_index(PLANS.len() as u64, customer_draws.uniform(1)) as usize;
        let (months, sessions, payments) = (Vec::new(), Vec::new(), Vec::new());
        let (tickets, deliveries, messages) = (Vec::new(), Vec::new(), Vec::new());
        let mut customer =
            SimulatedCustomer { id: index as i64 + 1, plan, months, sessions, payments, tickets, deliveries, messages };
        let mut satisfaction = 0.5;
        for month in signup_month..12 {
            let counter = index * 12 + month as u64;
            let month_draws = self.months.at(counter);
            satisfaction = 0.8 * satisfaction + 0.6 * normal(month_draws.uniform(0));
            let cancels = month_draws.uniform(1) < math::sigmoid(-3.4 - 1.4 * satisfaction);
            let days = f64::from(MONTH_START_DAYS[month + 1] - MONTH_START_DAYS[month]);
            let active_days = if cancels { days * month_draws.uniform(2) } else { days };
            if month >= FIRST_LABELED_MONTH {
                customer.months.push(CustomerMonth { as_of: MONTH_START_DAYS[month], churned: cancels });
            }
            self.simulate_month(&mut customer, (month, counter, active_days / days), satisfaction, &month_draws);
            if cancels {
                break;
            }
        }
        customer
    }

    /// Generates a customer's events for one month. `counter` identifies the customer and month in the random streams,
    /// and `active_fraction` is the fraction of the month before the customer cancels.
    fn simulate_month(
        &self,
        customer: &mut SimulatedCustomer,
        (month, counter, active_fraction): (usize, u64, f64),
        satisfaction: f64,
        month_draws: &UniformDraws<'_>,
    ) {
        let start_us = i64::from(MONTH_START_DAYS[month]) * DAY_US;
        let duration_us = active_fraction * f64::from(MONTH_START_DAYS[month + 1] - MONTH_START_DAYS[month]) * DAY_US as f64;
        // Samples a Poisson number of events, in time order. `sample_fields` returns the `value` and `kind` of an
        // event.
        let events =
            |stream: usize, mean: f64, sample_fields: &dyn Fn(&UniformDraws<'_>) -> (f64, usize)| -> Vec<CustomerEvent> {
                let count = u64::from(poisson(mean * active_fraction, month_draws.uniform(stream))).min(MAX_EVENTS_PER_MONTH);
                let event = |event_index: u64| {
                    let event_draws = self.events.at(counter * MAX_EVENTS_PER_MONTH + event_index);
                    let (value, kind) = sample_fields(&event_draws);
                    // Truncate to whole seconds.
                    let at_us = start_us + (duration_us * event_draws.uniform(stream) / 1e6) as i64 * 1_000_000;
                    CustomerEvent { at_us, value, kind }
                };
                let mut sampled: Vec<CustomerEvent> = (0..count).map(event).collect();
                sampled.sort_by_key(|event| event.at_us);
                sampled
            };
        let minutes_and_device = |event_draws: &UniformDraws<'_>| {
            (
                tenths(exponential(14.0 * math::exp(0.2 * satisfaction), event_draws.uniform(9)) + 0.5),
                uniform_index(3, event_draws.uniform(10)) as usize,
            )
        };
        customer.sessions.extend(events(3, 9.0 * math::exp(0.5 * satisfaction), &minutes_and_device));
        let amount = PLANS[customer.plan].1;
        let failure_probability = math::sigmoid(-3.0 - 0.8 * satisfaction);
        customer.payments.extend(events(4, 1.2, &|event_draws| {
            (hundredths(amount), usize::from(event_draws.uniform(11) < failure_probability))
        }));
        let severity = |event_draws: &UniformDraws<'_>| (1.0 + uniform_index(5, event_draws.uniform(9)) as f64, 0);
        customer.tickets.extend(events(5, 0.3 * math::exp(-0.8 * satisfaction), &severity));
        let days_late = |event_draws: &UniformDraws<'_>| {
            (f64::from(poisson(0.4 * math::exp(-0.3 * satisfaction), event_draws.uniform(9))), 0)
        };
        customer.deliveries.extend(events(6, 4.0, &days_late));
        let open_probability = math::sigmoid(0.3 + satisfaction);
        customer.messages.extend(events(7, 4.0, &|event_draws| (0.0, usize::from(event_draws.uniform(11) < open_probability))));
    }
}
