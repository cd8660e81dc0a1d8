//! Arrow schemas and record batch conversion for `churn`.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};

use super::super::arrays::{self, dates, floats, ints, longs, moments, texts, truths};
use super::story::{Customer, DAY_US, DEVICES, Event, PLANS};

/// The tables of `churn`.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    CustomerMonths,
    Sessions,
    Payments,
    Tickets,
    Deliveries,
    Messages,
}

impl Kind {
    pub const ALL: [Kind; 6] =
        [Kind::CustomerMonths, Kind::Sessions, Kind::Payments, Kind::Tickets, Kind::Deliveries, Kind::Messages];

    pub fn schema(self) -> SchemaRef {
        let of: &[(&str, DataType, bool)] = match self {
            Kind::CustomerMonths => {
                &[("as_of", DataType::Date32, false), ("plan", DataType::Utf8, false), ("churned", DataType::Boolean, false)]
            }
            Kind::Sessions => {
                &[("at", arrays::moment(), false), ("minutes", DataType::Float64, false), ("device", DataType::Utf8, false)]
            }
            Kind::Payments => &[
                ("paid_on", DataType::Date32, false),
                ("amount", DataType::Float64, false),
                ("failed", DataType::Boolean, false),
            ],
            Kind::Tickets => &[("opened", arrays::moment(), false), ("severity", DataType::Int32, false)],
            Kind::Deliveries => &[("arrived", DataType::Date32, false), ("days_late", DataType::Int32, false)],
            Kind::Messages => &[("sent", arrays::moment(), false), ("opened", DataType::Boolean, false)],
        };
        arrays::schema(&[&[("customer_id", DataType::Int64, false)], of].concat())
    }

    pub fn batch(self, customers: &[Customer]) -> anyhow::Result<RecordBatch> {
        if let Kind::CustomerMonths = self {
            let rows = customers.iter().flat_map(|customer| customer.months.iter().map(move |month| (customer, month)));
            let rows: Vec<_> = rows.collect();
            let columns = vec![
                longs(rows.iter().map(|(customer, _)| customer.id)),
                dates(rows.iter().map(|(_, month)| month.as_of)),
                texts(rows.iter().map(|(customer, _)| PLANS[customer.plan].0)),
                truths(rows.iter().map(|(_, month)| month.churned)),
            ];
            return Ok(RecordBatch::try_new(self.schema(), columns)?);
        }
        let rows = customers.iter().flat_map(|customer| self.events(customer).iter().map(|event| (customer.id, event)));
        let rows: Vec<_> = rows.collect();
        let (at, day) = (
            || moments(rows.iter().map(|(_, event)| event.at_us)),
            || dates(rows.iter().map(|(_, event)| event.at_us.div_euclid(DAY_US) as i32)),
        );
        let (value, whole) =
            (|| floats(rows.iter().map(|(_, event)| event.value)), || ints(rows.iter().map(|(_, event)| event.value as i32)));
        let is = || truths(rows.iter().map(|(_, event)| event.kind == 1));
        let of = match self {
            Kind::Sessions => vec![at(), value(), texts(rows.iter().map(|(_, event)| DEVICES[event.kind]))],
            Kind::Payments => vec![day(), value(), is()],
            Kind::Tickets => vec![at(), whole()],
            Kind::Deliveries => vec![day(), whole()],
            Kind::CustomerMonths | Kind::Messages => vec![at(), is()],
        };
        Ok(RecordBatch::try_new(self.schema(), [vec![longs(rows.iter().map(|(id, _)| *id))], of].concat())?)
    }

    fn events(self, customer: &Customer) -> &[Event] {
        match self {
            Kind::CustomerMonths => &[],
            Kind::Sessions => &customer.sessions,
            Kind::Payments => &customer.payments,
            Kind::Tickets => &customer.tickets,
            Kind::Deliveries => &customer.deliveries,
            Kind::Messages => &customer.messages,
        }
    }
}
