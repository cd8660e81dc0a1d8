//! Churn prediction dataset (`churn`): monthly snapshots of meal kit subscribers, with five event tables.
//!
//! Each customer has a latent satisfaction level. Dissatisfied customers visit less, complain more, and are more likely
//! to cancel. The label is whether the customer cancels within the next month.
//!
//! Every value is a function of (seed, customer).

mod simulation;
mod tables;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use self::simulation::CustomerSimulator;
use self::tables::ChurnTable;
use super::TableGenerator;

/// Table names.
pub const TABLES: &[&str] = &["customer_months", "sessions", "payments", "tickets", "deliveries", "messages"];

/// Returns the table generators for `customers` customers.
pub fn tables(customers: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    let generator = |kind| {
        Box::new(ChurnTableGenerator { kind, customers, simulator: CustomerSimulator::new(seed) }) as Box<dyn TableGenerator>
    };
    ChurnTable::ALL.into_iter().map(generator).collect()
}

/// Generator of one of the tables. The unit of generation is a customer: each index passed to `batch` yields all rows
/// of one customer.
struct ChurnTableGenerator {
    kind: ChurnTable,
    customers: u64,
    simulator: CustomerSimulator,
}

impl TableGenerator for ChurnTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[self.kind as usize]
    }

    fn schema(&self) -> SchemaRef {
        self.kind.schema()
    }

    fn units(&self) -> u64 {
        self.customers
    }

    fn noun(&self) -> &'static str {
        "customers"
    }

    fn rows_per_unit(&self) -> u64 {
        match self.kind {
            ChurnTable::Sessions => 60,
            ChurnTable::Tickets => 3,
            ChurnTable::CustomerMonths | ChurnTable::Payments => 7,
            ChurnTable::Deliveries | ChurnTable::Messages => 30,
        }
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        self.kind.batch(&units.map(|customer| self.simulator.simulate(customer)).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn churners_visit_less_and_have_no_events_after_leaving() {
        let simulator = CustomerSimulator::new(7);
        // Both arrays are indexed by the label: 0 for retained, 1 for churned.
        let (mut rows, mut visits) = ([0.0, 0.0], [0.0, 0.0]);
        for customer in (0..4_000).map(|customer| simulator.simulate(customer)) {
            for month in &customer.months {
                let days = i64::from(month.as_of - 30) * simulation::DAY_US..i64::from(month.as_of) * simulation::DAY_US;
                rows[usize::from(month.churned)] += 1.0;
                visits[usize::from(month.churned)] +=
                    customer.sessions.iter().filter(|event| days.contains(&event.at_us)).count() as f64;
            }
            let last_snapshot_day = customer.months.last().map_or(0, |month| month.as_of);
            let has_churned = customer.months.iter().any(|month| month.churned);
            let events = customer.sessions.iter().map(|event| event.at_us);
            assert!(events.max().is_none_or(|at| !has_churned || at < i64::from(last_snapshot_day + 31) * simulation::DAY_US));
        }
        let churn_rate = rows[1] / (rows[0] + rows[1]);
        assert!((0.03..0.12).contains(&churn_rate), "{churn_rate}");
        assert!(visits[1] / rows[1] < 0.8 * visits[0] / rows[0], "{visits:?} in {rows:?}");
    }
}
