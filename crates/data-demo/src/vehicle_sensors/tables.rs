//! Arrow schemas and record batch conversion for the `vehicle-sensors` demo dataset.
//!
//! Schemas list their columns as (name, type, nullable).

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};

use super::super::arrays::{self, floats, floats_or_null, ints, longs, strings, strings_or_null, timestamps};
use super::fleet::{DEPOTS, FAULTS, FleetVehicle, MAINTENANCE_TYPES, MODELS};
use super::series::{MaintenanceEvent, SensorReading};

/// Returns the schema of `readings`, which holds the sensor values.
pub fn readings_schema() -> SchemaRef {
    arrays::schema(&[
        ("reading_id", DataType::Int64, false),
        ("vehicle_id", DataType::Int64, false),
        ("at", arrays::timestamp_type(), false),
        ("odometer_km", DataType::Float64, false),
        ("speed_kmh", DataType::Float64, false),
        ("rpm", DataType::Int32, false),
        ("ambient_c", DataType::Float64, false),
        ("coolant_c", DataType::Float64, true),
        ("vibration", DataType::Float64, true),
        ("voltage", DataType::Float64, true),
        ("fault_code", DataType::Utf8, true),
    ])
}

/// Converts readings to a record batch with [`readings_schema`].
pub fn readings(rows: &[SensorReading]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.vehicle)),
        timestamps(rows.iter().map(|r| r.at_us)),
        floats(rows.iter().map(|r| r.odometer_km)),
        floats(rows.iter().map(|r| r.speed_kmh)),
        ints(rows.iter().map(|r| r.rpm)),
        floats(rows.iter().map(|r| r.ambient_c)),
        floats_or_null(rows.iter().map(|r| r.coolant_c)),
        floats_or_null(rows.iter().map(|r| r.vibration)),
        floats_or_null(rows.iter().map(|r| r.voltage)),
        strings_or_null(rows.iter().map(|r| r.fault.map(|f| FAULTS[f]))),
    ];
    Ok(RecordBatch::try_new(readings_schema(), columns)?)
}

/// Returns the schema of `vehicles`, which holds static attributes.
pub fn vehicles_schema() -> SchemaRef {
    arrays::schema(&[
        ("vehicle_id", DataType::Int64, false),
        ("model", DataType::Utf8, false),
        ("model_year", DataType::Int32, false),
        ("depot", DataType::Utf8, false),
        ("payload_kg", DataType::Int32, false),
    ])
}

/// Converts vehicles to a record batch with [`vehicles_schema`].
pub fn vehicles(rows: &[FleetVehicle]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        strings(rows.iter().map(|r| MODELS[r.model].name)),
        ints(rows.iter().map(|r| r.year)),
        strings(rows.iter().map(|r| DEPOTS[r.depot].0)),
        ints(rows.iter().map(|r| MODELS[r.model].payload_kg)),
    ];
    Ok(RecordBatch::try_new(vehicles_schema(), columns)?)
}

/// Returns the schema of `maintenance`, which holds workshop events.
pub fn maintenance_schema() -> SchemaRef {
    arrays::schema(&[
        ("event_id", DataType::Int64, false),
        ("vehicle_id", DataType::Int64, false),
        ("at", arrays::timestamp_type(), false),
        ("odometer_km", DataType::Float64, false),
        ("work", DataType::Utf8, false),
        ("cost", DataType::Float64, false),
    ])
}

/// Converts maintenance events to a record batch with [`maintenance_schema`].
pub fn maintenance(rows: &[MaintenanceEvent]) -> anyhow::Result<RecordBatch> {
    let columns = vec![
        longs(rows.iter().map(|r| r.id)),
        longs(rows.iter().map(|r| r.vehicle)),
        timestamps(rows.iter().map(|r| r.at_us)),
        floats(rows.iter().map(|r| r.odometer_km)),
        strings(rows.iter().map(|r| MAINTENANCE_TYPES[r.maintenance_type].0)),
        floats(rows.iter().map(|r| r.cost)),
    ];
    Ok(RecordBatch::try_new(maintenance_schema(), columns)?)
}
