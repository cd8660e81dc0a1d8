//! Arrow schemas and record batch conversion for the `churn` demo dataset.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};

use super::super::arrays::{self, booleans, dates, floats, ints, longs, strings, timestamps};
use super::simulation::{CustomerEvent, DAY_US, DEVICES, PLANS, SimulatedCustomer};

/// The tables of `churn`.
#[derive(Debug, Clone, Copy)]
pub enum ChurnTable {
    CustomerMonths,
    Sessions,
    Payments,
    Tickets,
    Deliveries,
    Messages,
}

impl ChurnTable {
    pub const ALL: [ChurnTable; 6] = [
        ChurnTable::CustomerMonths,
        ChurnTable::Sessions,
        ChurnTable::Payments,
        ChurnTable::Tickets,
        ChurnTable::Deliveries,
        ChurnTable::Messages,
    ];

    /// Returns the table's schema, which starts with `customer_id`.
    pub fn schema(self) -> SchemaRef {
        // Each entry is (name, type, nullable).
        let specific_columns: &[(&str, DataType, bool)] = match self {
            ChurnTable::CustomerMonths => {
                &[("as_of", DataType::Date32, false), ("plan", DataType::Utf8, false), ("churned", DataType::Boolean, false)]
            }
            ChurnTable::Sessions => &[
                ("at", arrays::timestamp_type(), false),
                ("minutes", DataType::Float64, false),
                ("device", DataType::Utf8, false),
            ],
            ChurnTable::Payments => &[
                ("paid_on", DataType::Date32, false),
                ("amount", DataType::Float64, false),
                ("failed", DataType::Boolean, false),
            ],
            ChurnTable::Tickets => &[("opened", arrays::timestamp_type(), false), ("severity", DataType::Int32, false)],
            ChurnTable::Deliveries => &[("arrived", DataType::Date32, false), ("days_late", DataType::Int32, false)],
            ChurnTable::Messages => &[("sent", arrays::timestamp_type(), false), ("opened", DataType::Boolean, false)],
        };
        arrays::schema(&[&[("customer_id", DataType::Int64, false)], specific_columns].concat())
    }

    /// Converts the snapshots or events of `customers` to a record batch of this table.
    pub fn batch(self, customers: &[SimulatedCustomer]) -> anyhow::Result<RecordBatch> {
        if let ChurnTable::CustomerMonths = self {
            let rows = customers.iter().flat_map(|customer| customer.months.iter().map(move |month| (customer, month)));
            let rows: Vec<_> = rows.collect();
            let columns = vec![
                longs(rows.iter().map(|(customer, _)| customer.id)),
                dates(rows.iter().map(|(_, month)| month.as_of)),
                strings(rows.iter().map(|(customer, _)| PLANS[customer.plan].0)),
                booleans(rows.iter().map(|(_, month)| month.churned)),
            ];
            return Ok(RecordBatch::try_new(self.schema(), columns)?);
        }
        let rows = customers.iter().flat_map(|customer| self.events(customer).iter().map(|event| (customer.id, event)));
        let rows: Vec<_> = rows.collect();
        // Each closure builds a column from the events. Every table selects those that it needs.
        let (timestamp, date) = (
            || timestamps(rows.iter().map(|(_, event)| event.at_us)),
            || dates(rows.iter().map(|(_, event)| event.at_us.div_euclid(DAY_US) as i32)),
        );
        let (float_value, int_value) =
            (|| floats(rows.iter().map(|(_, event)| event.value)), || ints(rows.iter().map(|(_, event)| event.value as i32)));
        let boolean_column = || booleans(rows.iter().map(|(_, event)| event.kind == 1));
        let specific_columns = match self {
            ChurnTable::Sessions => vec![timestamp(), float_value(), strings(rows.iter().map(|(_, event)| DEVICES[event.kind]))],
            ChurnTable::Payments => vec![date(), float_value(), boolean_column()],
            ChurnTable::Tickets => vec![timestamp(), int_value()],
            ChurnTable::Deliveries => vec![date(), int_value()],
            ChurnTable::CustomerMonths | ChurnTable::Messages => vec![timestamp(), boolean_column()],
        };
        Ok(RecordBatch::try_new(self.schema(), [vec![longs(rows.iter().map(|(id, _)| *id))], specific_columns].concat())?)
    }

    /// Returns the customer's events that belong to this table.
    fn events(self, customer: &SimulatedCustomer) -> &[CustomerEvent] {
        match self {
            ChurnTable::CustomerMonths => &[],
            ChurnTable::Sessions => &customer.sessions,
            ChurnTable::Payments => &customer.payments,
            ChurnTable::Tickets => &customer.tickets,
            ChurnTable::Deliveries => &customer.deliveries,
            ChurnTable::Messages => &customer.messages,
        }
    }
}
