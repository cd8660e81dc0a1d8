//! Sensor time series simulation for the `vehicle-sensors` demo dataset: each van's readings and maintenance events.
//!
//! The latent state of a van's drive belt is its remaining life in kilometers, `remaining_km`. Its effect on the
//! sensors is linear in the belt slip, `1 - remaining_km / 24,000`; no belt lasts longer than 24,000 km.
//!
//! The workshop replaces a belt when `remaining_km` falls below a random threshold with mean 0 and standard deviation
//! [`REPLACEMENT_NOISE_KM`]. This noise is unobservable, so it bounds the accuracy of any model.

use super::super::sampling::{RandomStreams, UniformDraws, exponential, hundredths, normal, round_half_up, tenths};
use super::fleet::{BELT, DEPOTS, FleetVehicle, MAINTENANCE_TYPES, MODELS, VehicleSampler};

/// Standard deviation of how early or late the workshop replaces a belt, in km.
pub const REPLACEMENT_NOISE_KM: f64 = 1_500.0;
/// Maximum belt lifetime in km. The slip is relative to it.
const MAX_BELT_KM: f64 = 24_000.0;
/// Number of readings per vehicle, if there are enough rows for at least ten vehicles.
const READINGS_PER_VEHICLE: u64 = 2_500;
/// Number of readings in a nine-hour shift.
const READINGS_PER_DAY: u64 = 27;
/// 2026-01-05, a Monday, in days since the Unix epoch.
pub const FIRST_DAY: i64 = 20_458;
/// Microseconds per minute.
const MINUTE_US: i64 = 60_000_000;
/// Hours between two readings.
const READING_INTERVAL_HOURS: f64 = 1.0 / 3.0;
/// Number of random stream counters and event IDs reserved for each vehicle.
const EVENTS_PER_VEHICLE: u64 = 100_000;

/// Indices of a reading's random streams. Each stream gives two uniform samples.
mod stream {
    pub const DRIVING: usize = 0;
    pub const VIBRATION: usize = 1;
    pub const COOLANT: usize = 2;
    pub const VOLTAGE: usize = 3;
    pub const WEATHER: usize = 4;
    pub const FAULT: usize = 5;
    pub const MISSING: usize = 6;
    pub const COUNT: usize = 7;
}

/// One sensor reading.
#[derive(Debug, Clone, PartialEq)]
pub struct SensorReading {
    /// One-based ID, unique across all vehicles.
    pub id: i64,
    pub vehicle: i64,
    pub at_us: i64,
    pub odometer_km: f64,
    pub speed_kmh: f64,
    pub rpm: i32,
    pub ambient_c: f64,
    pub coolant_c: Option<f64>,
    /// Vibration in mm/s.
    pub vibration: Option<f64>,
    pub voltage: Option<f64>,
    /// Index into the list of fault codes.
    pub fault: Option<usize>,
    /// Remaining belt life in km. It is latent and appears in no table.
    pub remaining_km: f64,
}

/// One maintenance event.
#[derive(Debug, Clone, PartialEq)]
pub struct MaintenanceEvent {
    pub id: i64,
    pub vehicle: i64,
    pub at_us: i64,
    pub odometer_km: f64,
    /// Index into the list of maintenance types.
    pub maintenance_type: usize,
    pub cost: f64,
}

/// The readings and maintenance events of one vehicle, each in time order.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct VehicleSeries {
    pub readings: Vec<SensorReading>,
    pub events: Vec<MaintenanceEvent>,
}

/// Generates vehicles and their time series.
pub struct FleetSimulator {
    rows: u64,
    vehicles: VehicleSampler,
    reading_streams: RandomStreams<{ stream::COUNT }>,
    belt_streams: RandomStreams<2>,
    event_streams: RandomStreams<2>,
    day_streams: RandomStreams<1>,
}

impl FleetSimulator {
    /// Creates a fleet with `rows` readings in total. Each vehicle has about 2,500, or fewer if that would leave fewer
    /// than ten vehicles.
    pub fn new(rows: u64, seed: u64) -> Self {
        Self {
            rows,
            vehicles: VehicleSampler::new(seed),
            reading_streams: RandomStreams::new(seed, "generate vehicle-sensors reading"),
            belt_streams: RandomStreams::new(seed, "generate vehicle-sensors belt"),
            event_streams: RandomStreams::new(seed, "generate vehicle-sensors event"),
            day_streams: RandomStreams::new(seed, "generate vehicle-sensors day"),
        }
    }

    /// Returns the number of vehicles.
    pub fn vehicles(&self) -> u64 {
        (self.rows / READINGS_PER_VEHICLE).max(10).min(self.rows)
    }

    /// Returns the maximum number of readings of any vehicle.
    pub fn readings_per_vehicle(&self) -> u64 {
        self.rows.div_ceil(self.vehicles())
    }

    /// Returns the vehicle with the given index.
    pub fn vehicle(&self, index: u64) -> FleetVehicle {
        self.vehicles.at(index)
    }

    /// Simulates the readings and maintenance events of the vehicle with the given index.
    pub fn series(&self, index: u64) -> VehicleSeries {
        let first_row = |index: u64| (u128::from(self.rows) * u128::from(index) / u128::from(self.vehicles())) as u64;
        let mut simulation = VehicleSimulation::start(self, index);
        for (n, row) in (first_row(index)..first_row(index + 1)).enumerate() {
            simulation.add_reading(n as u64, row);
            simulation.maintain();
        }
        simulation.series
    }

    /// Samples the belt with the given sequence number for a vehicle.
    fn belt(&self, vehicle: &FleetVehicle, number: u64) -> Belt {
        let draws = self.belt_streams.at(vehicle.id as u64 * EVENTS_PER_VEHICLE + number);
        let (life, replacement_draw) = draws.pair(0);
        let life_km = (MODELS[vehicle.model].belt_km * (1.0 + 0.12 * normal(life))).clamp(9_000.0, MAX_BELT_KM);
        let replaced_at = (REPLACEMENT_NOISE_KM * normal(replacement_draw)).clamp(-4_500.0, 4_500.0);
        Belt { number, life_km, replaced_at_km: replaced_at, used_fraction: draws.uniform(1) }
    }
}

/// One drive belt.
struct Belt {
    /// Sequence number among the belts of the vehicle.
    number: u64,
    /// Lifetime in km.
    life_km: f64,
    /// Remaining life at which the workshop replaces the belt; negative if it is replaced late.
    replaced_at_km: f64,
    /// Fraction of the lifetime, in (0, 1), that is used up before the first reading. Applies only to a vehicle's first
    /// belt.
    used_fraction: f64,
}

/// Simulation state of one vehicle.
struct VehicleSimulation<'a> {
    fleet: &'a FleetSimulator,
    vehicle: FleetVehicle,
    belt: Belt,
    remaining_km: f64,
    odometer_km: f64,
    /// Traffic speed as a standard normal autoregressive process.
    traffic: f64,
    next_oil_km: f64,
    next_tires_km: f64,
    series: VehicleSeries,
}

impl<'a> VehicleSimulation<'a> {
    /// Creates the state before the first reading. The first event is the earlier installation of the current belt.
    fn start(fleet: &'a FleetSimulator, index: u64) -> Self {
        let vehicle = fleet.vehicle(index);
        let belt = fleet.belt(&vehicle, 0);
        let driven_km = belt.used_fraction * belt.life_km;
        let odometer_km = vehicle.odometer_km + driven_km;
        let (oil, tires) = fleet.event_streams.at(vehicle.id as u64 * EVENTS_PER_VEHICLE).pair(0);
        let mut simulation = Self {
            remaining_km: belt.life_km - driven_km,
            belt,
            odometer_km: vehicle.odometer_km,
            traffic: 0.0,
            next_oil_km: odometer_km + 12_000.0 * oil,
            next_tires_km: odometer_km + 35_000.0 * tires,
            vehicle,
            fleet,
            series: VehicleSeries::default(),
        };
        // Date the installation by assuming 550 km per day, and place it at 17:00 (minute 1,020).
        let days_ago = (driven_km / 550.0) as i64 + 1;
        simulation.record_maintenance(BELT, (FIRST_DAY - days_ago) * 1_440 * MINUTE_US + 1_020 * MINUTE_US);
        simulation.odometer_km = odometer_km;
        simulation
    }

    /// Advances to the vehicle's `n`-th reading, whose index in the whole table is `row`.
    fn add_reading(&mut self, n: u64, row: u64) {
        let draws = self.fleet.reading_streams.at(row);
        let (day, at_us) = self.reading_time(n, &draws);
        let speed_kmh = self.speed(&draws);
        self.odometer_km += speed_kmh * READING_INTERVAL_HOURS;
        self.remaining_km -= speed_kmh * READING_INTERVAL_HOURS;
        let ambient_c = self.ambient(day, n, &draws);
        let reading = SensorReading {
            id: row as i64 + 1,
            vehicle: self.vehicle.id,
            at_us,
            odometer_km: tenths(self.odometer_km),
            speed_kmh: tenths(speed_kmh),
            rpm: self.rpm(speed_kmh, &draws),
            ambient_c: tenths(ambient_c),
            remaining_km: self.remaining_km,
            ..self.belt_sensors(speed_kmh, ambient_c, &draws)
        };
        self.series.readings.push(reading);
    }

    /// Returns the time of the `n`-th reading as (days since the first day, microseconds since the Unix epoch). Shifts
    /// run from Monday to Friday, with a reading every 20 minutes.
    fn reading_time(&self, n: u64, draws: &UniformDraws<'_>) -> (i64, i64) {
        let (workday, position) = ((n / READINGS_PER_DAY) as i64, (n % READINGS_PER_DAY) as i64);
        let day = workday / 5 * 7 + workday % 5;
        let (_, jitter) = draws.pair(stream::DRIVING);
        // Shifts start at 06:00 (minute 360) plus the vehicle's offset. Each reading is up to two minutes late.
        let minutes = (FIRST_DAY + day) * 1_440 + 360 + self.vehicle.shift_minutes + position * 20;
        (day, minutes * MINUTE_US + (jitter * 120.0) as i64 * 1_000_000)
    }

    /// Samples the mean speed since the last reading, in km/h.
    fn speed(&mut self, draws: &UniformDraws<'_>) -> f64 {
        let (traffic, _) = draws.pair(stream::DRIVING);
        self.traffic = 0.8 * self.traffic + 0.6 * normal(traffic);
        let urban_fraction = DEPOTS[self.vehicle.depot].2;
        (62.0 - 34.0 * urban_fraction + 19.0 * self.traffic).clamp(3.0, 118.0)
    }

    fn rpm(&self, speed_kmh: f64, draws: &UniformDraws<'_>) -> i32 {
        let (_, noise) = draws.pair(stream::WEATHER);
        round_half_up(850.0 + MODELS[self.vehicle.model].gearing * speed_kmh + 90.0 * normal(noise)).clamp(700.0, 4_500.0) as i32
    }

    /// Samples the ambient temperature: a seasonal trend, daily weather shared by all vehicles, and a peak during the
    /// day.
    fn ambient(&self, day: i64, n: u64, draws: &UniformDraws<'_>) -> f64 {
        let (local_noise, _) = draws.pair(stream::WEATHER);
        let weather = normal(self.fleet.day_streams.at(day as u64).uniform(0));
        let daytime_warmth = 1.0 - ((n % READINGS_PER_DAY) as f64 - 18.0).abs() / 18.0;
        2.0 + 0.09 * (day as f64).min(180.0) + 3.0 * weather + 5.0 * daytime_warmth + 0.4 * normal(local_noise)
    }

    /// Samples the sensor values that depend on the belt, some of which are missing.
    fn belt_sensors(&self, speed_kmh: f64, ambient_c: f64, draws: &UniformDraws<'_>) -> SensorReading {
        let (vibration, _) = draws.pair(stream::VIBRATION);
        let (coolant, _) = draws.pair(stream::COOLANT);
        let (voltage, _) = draws.pair(stream::VOLTAGE);
        let (missing_coolant_draw, missing_vibration_draw) = draws.pair(stream::MISSING);
        let (_, missing_voltage_draw) = draws.pair(stream::COOLANT);
        let slip = 1.0 - self.remaining_km / MAX_BELT_KM;
        let base_vibration = 1.1 + 0.018 * speed_kmh + MODELS[self.vehicle.model].vibration + self.vehicle.vibration;
        let vibration = base_vibration + 2.2 * slip + 0.35 * normal(vibration);
        let coolant = 82.0 + 7.0 * slip + 0.05 * (speed_kmh - 50.0) + 0.15 * (ambient_c - 12.0) + 2.5 * normal(coolant);
        let voltage = 14.3 - 0.8 * slip + 0.1 * normal(voltage);
        SensorReading {
            coolant_c: (missing_coolant_draw >= 0.02).then(|| tenths(coolant)),
            vibration: (missing_vibration_draw >= 0.01).then(|| hundredths(vibration.max(0.1))),
            voltage: (missing_voltage_draw >= 0.005).then(|| hundredths(voltage)),
            fault: sample_fault(slip, draws),
            ..zeroed_reading()
        }
    }

    /// Performs any maintenance that is due after the latest reading.
    fn maintain(&mut self) {
        let Some(last) = self.series.readings.last() else { return };
        let at_us = last.at_us;
        if self.remaining_km <= self.belt.replaced_at_km {
            self.record_maintenance(BELT, at_us + 6 * MINUTE_US);
            self.belt = self.fleet.belt(&self.vehicle, self.belt.number + 1);
            self.remaining_km = self.belt.life_km;
        }
        if self.odometer_km >= self.next_oil_km {
            // Maintenance type 1 is an oil change.
            self.record_maintenance(1, at_us + 8 * MINUTE_US);
            self.next_oil_km = self.odometer_km + 12_000.0 + self.interval_jitter(1_500.0);
        }
        if self.odometer_km >= self.next_tires_km {
            // Maintenance types 2 and 3 are a tire change and an inspection.
            self.record_maintenance(2, at_us + 10 * MINUTE_US);
            self.record_maintenance(3, at_us + 12 * MINUTE_US);
            self.next_tires_km = self.odometer_km + 35_000.0 + self.interval_jitter(4_000.0);
        }
    }

    /// Samples an exponential distance with mean `mean_km`, which is added to the next service interval.
    fn interval_jitter(&self, mean_km: f64) -> f64 {
        exponential(mean_km, self.event_draws().uniform(0))
    }

    fn event_draws(&self) -> UniformDraws<'_> {
        self.fleet.event_streams.at(self.vehicle.id as u64 * EVENTS_PER_VEHICLE + self.series.events.len() as u64)
    }

    /// Appends an event. `maintenance_type` is an index into [`MAINTENANCE_TYPES`].
    fn record_maintenance(&mut self, maintenance_type: usize, at_us: i64) {
        let cost = self.event_draws().uniform(1);
        let event = MaintenanceEvent {
            id: self.vehicle.id * EVENTS_PER_VEHICLE as i64 + self.series.events.len() as i64 + 1,
            vehicle: self.vehicle.id,
            at_us,
            odometer_km: tenths(self.odometer_km),
            maintenance_type,
            cost: hundredths(MAINTENANCE_TYPES[maintenance_type].1 * (0.85 + 0.3 * cost)),
        };
        self.series.events.push(event);
    }
}

/// Samples a fault code. Low voltage and overheating become likely as the belt wears out; catalyst faults occur at a
/// constant rate.
fn sample_fault(slip: f64, draws: &UniformDraws<'_>) -> Option<usize> {
    let (low_voltage, overheating) = draws.pair(stream::FAULT);
    let (_, catalyst) = draws.pair(stream::VIBRATION);
    let slip = slip.max(0.0);
    let cubed = slip * slip * slip;
    if low_voltage < 0.12 * cubed * cubed {
        Some(0)
    } else if overheating < 0.06 * cubed * cubed {
        Some(1)
    } else {
        (catalyst < 0.004).then_some(2)
    }
}

/// Returns a placeholder whose fields the sampling functions overwrite.
fn zeroed_reading() -> SensorReading {
    SensorReading {
        id: 0,
        vehicle: 0,
        at_us: 0,
        odometer_km: 0.0,
        speed_kmh: 0.0,
        rpm: 0,
        ambient_c: 0.0,
        coolant_c: None,
        vibration: None,
        voltage: None,
        fault: None,
        remaining_km: 0.0,
    }
}
