//! Fictional fleet for the `vehicle-sensors` demo dataset: van models, depots, maintenance types, fault codes, and the
//! static attributes of each vehicle.

use super::super::sampling::{RandomStreams, normal, uniform_index, weighted_index};

/// A van model.
pub struct VanModel {
    /// Value of the `model` column.
    pub name: &'static str,
    /// Fraction of the fleet; the fractions sum to 1.
    pub share: f64,
    /// Typical lifetime of a drive belt in km.
    pub belt_km: f64,
    /// Vibration offset of the model in mm/s.
    pub vibration: f64,
    /// Engine speed per road speed, rpm per km/h.
    pub gearing: f64,
    /// Payload in kg.
    pub payload_kg: i32,
}

/// All models.
pub const MODELS: [VanModel; 4] = [
    VanModel { name: "atlas", share: 0.35, belt_km: 17_000.0, vibration: 0.0, gearing: 17.0, payload_kg: 1_200 },
    VanModel { name: "brisk", share: 0.30, belt_km: 15_000.0, vibration: 0.3, gearing: 19.5, payload_kg: 900 },
    VanModel { name: "carrier", share: 0.20, belt_km: 19_000.0, vibration: 0.5, gearing: 15.5, payload_kg: 1_800 },
    VanModel { name: "dart", share: 0.15, belt_km: 16_000.0, vibration: -0.2, gearing: 20.5, payload_kg: 650 },
];

/// Depots, with their fraction of the fleet and their fraction of urban driving.
pub const DEPOTS: [(&str, f64, f64); 5] =
    [("airport", 0.20, 0.25), ("centre", 0.25, 0.70), ("harbour", 0.20, 0.45), ("north", 0.15, 0.35), ("south", 0.20, 0.40)];

/// Maintenance types with their typical cost.
pub const MAINTENANCE_TYPES: [(&str, f64); 4] = [("drive_belt", 420.0), ("oil", 160.0), ("tyres", 780.0), ("inspection", 90.0)];
/// Index of `drive_belt` in [`MAINTENANCE_TYPES`].
pub const BELT: usize = 0;

/// Fault codes: low voltage, overheating, catalyst.
pub const FAULTS: [&str; 3] = ["P0562", "P0217", "P0420"];

/// The static attributes of one vehicle.
#[derive(Debug, Clone, PartialEq)]
pub struct FleetVehicle {
    /// One-based vehicle ID.
    pub id: i64,
    /// Index into [`MODELS`].
    pub model: usize,
    /// Year of manufacture.
    pub year: i32,
    /// Index into [`DEPOTS`].
    pub depot: usize,
    /// Vibration offset of this vehicle in mm/s. It is latent and appears in no table.
    pub vibration: f64,
    /// Start of the vehicle's shift, in minutes after 06:00.
    pub shift_minutes: i64,
    /// Initial odometer reading in km.
    pub odometer_km: f64,
}

/// Generates vehicles from a seed.
pub struct VehicleSampler(RandomStreams<4>);

impl VehicleSampler {
    /// Creates a sampler for the given seed.
    pub fn new(seed: u64) -> Self {
        Self(RandomStreams::new(seed, "generate vehicle-sensors vehicle"))
    }

    /// Returns the vehicle with the given zero-based index.
    pub fn at(&self, index: u64) -> FleetVehicle {
        let draws = self.0.at(index);
        let (model, depot) = draws.pair(0);
        let (year, shift) = draws.pair(1);
        let (vibration, km) = draws.pair(2);
        let year = 2_018 + uniform_index(8, year) as i32;
        FleetVehicle {
            id: index as i64 + 1,
            model: weighted_index(MODELS.iter().map(|m| m.share), 1.0, model),
            year,
            depot: weighted_index(DEPOTS.iter().map(|d| d.1), 1.0, depot),
            vibration: 0.08 * normal(vibration),
            shift_minutes: uniform_index(90, shift) as i64,
            odometer_km: 30_000.0 + 45_000.0 * f64::from(2_025 - year) * (0.8 + 0.4 * km),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_one() {
        let assert_is_one = |sum: f64| assert!((sum - 1.0).abs() < 1e-9, "{sum}");
        assert_is_one(MODELS.iter().map(|m| m.share).sum());
        assert_is_one(DEPOTS.iter().map(|d| d.1).sum());
        assert_eq!(MAINTENANCE_TYPES[BELT].0, "drive_belt");
    }
}
