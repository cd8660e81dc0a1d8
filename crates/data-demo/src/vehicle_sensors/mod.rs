//! Predictive maintenance dataset (`vehicle-sensors`): sensor readings of delivery vans every 20 minutes of a shift,
//! with maintenance records.
//!
//! The drive belt turns the water pump and the alternator. As it wears, vibration and coolant temperature rise and the
//! voltage falls ([`series`]). The label is the belt's remaining useful life in kilometers.
//!
//! Every value is a function of (seed, number of rows, vehicle). A vehicle's readings are generated together, because
//! each depends on the previous one. The number of rows determines the number of vehicles.

mod fleet;
mod series;
mod tables;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use self::series::FleetSimulator;
use super::{TableGenerator, TableLayout};

/// Table names.
pub const TABLES: &[&str] = &["readings", "vehicles", "maintenance"];

/// Returns the table generators for `rows` readings.
pub fn tables(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    let kinds = [FleetTable::Readings, FleetTable::Vehicles, FleetTable::Maintenance];
    kinds
        .into_iter()
        .map(|kind| Box::new(FleetTableGenerator { kind, fleet: FleetSimulator::new(rows, seed) }) as Box<dyn TableGenerator>)
        .collect()
}

/// The tables of `vehicle-sensors`.
#[derive(Debug, Clone, Copy)]
enum FleetTable {
    Readings,
    Vehicles,
    Maintenance,
}

/// Generator of one of the tables. The unit of generation is a vehicle: each index passed to `batch` yields all rows of
/// one vehicle.
struct FleetTableGenerator {
    kind: FleetTable,
    fleet: FleetSimulator,
}

impl TableGenerator for FleetTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[self.kind as usize]
    }

    fn schema(&self) -> SchemaRef {
        match self.kind {
            FleetTable::Readings => tables::readings_schema(),
            FleetTable::Vehicles => tables::vehicles_schema(),
            FleetTable::Maintenance => tables::maintenance_schema(),
        }
    }

    fn units(&self) -> u64 {
        self.fleet.vehicles()
    }

    fn noun(&self) -> &'static str {
        "vehicles"
    }

    fn rows_per_unit(&self) -> u64 {
        match self.kind {
            FleetTable::Readings => self.fleet.readings_per_vehicle(),
            FleetTable::Vehicles => 1,
            FleetTable::Maintenance => 10,
        }
    }

    fn layout(&self) -> TableLayout {
        match self.kind {
            FleetTable::Vehicles => TableLayout::Csv,
            _ => TableLayout::Parquet,
        }
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        match self.kind {
            FleetTable::Readings => tables::readings(&units.flat_map(|v| self.fleet.series(v).readings).collect::<Vec<_>>()),
            FleetTable::Vehicles => tables::vehicles(&units.map(|v| self.fleet.vehicle(v)).collect::<Vec<_>>()),
            FleetTable::Maintenance => tables::maintenance(&units.flat_map(|v| self.fleet.series(v).events).collect::<Vec<_>>()),
        }
    }
}

#[cfg(test)]
mod tests;
