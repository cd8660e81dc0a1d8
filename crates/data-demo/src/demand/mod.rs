//! Demand forecasting dataset (`demand`): two years of daily sales per product in ten bakeries.
//!
//! There are no rows for Sundays, holidays and renovations, when a shop is closed. The label is the number of units
//! sold.
//!
//! Every value is a function of (seed, shop and product, day).

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use sheaf_numeric::math;

use super::TableGenerator;
use super::arrays::{self, booleans, dates, floats, ints};
use super::sampling::{RandomStreams, hundredths, normal, poisson, uniform_index};

/// Table names.
pub const TABLES: &[&str] = &["sales"];

/// 2024-01-01, a Monday, in days since the Unix epoch.
const FIRST_DAY: i32 = 19_723;
/// Number of days in 2024 and 2025.
const DAYS: i32 = 731;
/// Days of the year on which all shops are closed.
const HOLIDAYS: [i32; 7] = [0, 89, 92, 121, 276, 358, 359];
const SHOPS: u64 = 10;
/// Duration of a renovation in days.
const RENOVATION_DAYS: i32 = 12;

/// Returns the table generator for `products` time series.
pub fn tables(products: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    let sales = SalesTableGenerator {
        products,
        shops: RandomStreams::new(seed, "demand shops"),
        series: RandomStreams::new(seed, "demand products"),
        days: RandomStreams::new(seed, "demand days"),
    };
    vec![Box::new(sales)]
}

/// Generator of the `sales` table. The unit of generation is the time series of one product in one shop.
struct SalesTableGenerator {
    /// Number of time series, which are distributed over the shops in turn.
    products: u64,
    shops: RandomStreams<2>,
    series: RandomStreams<4>,
    days: RandomStreams<4>,
}

/// The sales of one product in one shop on one day.
struct Sale {
    shop: i32,
    product: i32,
    /// Date in days since the Unix epoch.
    day: i32,
    price: f64,
    promotion: bool,
    units_sold: i32,
}

impl SalesTableGenerator {
    /// Returns whether the shop is open `day` days after [`FIRST_DAY`]. It is closed on Sundays, on holidays and during
    /// its one renovation.
    fn is_open(&self, shop: u64, day: i32) -> bool {
        let renovation_start = 60 + uniform_index(500, self.shops.at(shop).uniform(0)) as i32;
        day % 7 != 6 && !HOLIDAYS.contains(&(day % 366)) && !(renovation_start..renovation_start + RENOVATION_DAYS).contains(&day)
    }

    /// Generates the time series with the given index, with one row per day on which the shop is open.
    fn generate_series(&self, series_index: u64) -> Vec<Sale> {
        let (shop, product, series_draws) = (series_index % SHOPS, series_index / SHOPS, self.series.at(series_index));
        let base_demand = 6.0 * math::exp(0.8 * normal(series_draws.uniform(0)) + 0.3 * normal(self.shops.at(shop).uniform(1)));
        let (seasonal_amplitude, price) =
            (0.5 * normal(series_draws.uniform(1)), hundredths(1.2 + 4.0 * series_draws.uniform(2)));
        let (mut popularity, mut sales) = (0.0, Vec::new());
        for day in 0..DAYS {
            let day_draws = self.days.at(series_index * DAYS as u64 + day as u64);
            // Popularity is an autoregressive process that persists for several weeks.
            popularity = 0.97 * popularity + 0.1 * normal(day_draws.uniform(0));
            if !self.is_open(shop, day) {
                continue;
            }
            let promotion = day_draws.uniform(1) < 0.08;
            // The seasonal effect is a triangle wave from -1 at the turn of the year to 1 at midyear, times the
            // amplitude.
            let season = seasonal_amplitude * (1.0 - f64::from((day % 366 - 183).abs()) / 91.5);
            let weekday_effect = [0.0, -0.1, -0.05, 0.0, 0.2, 0.5][(day % 7) as usize];
            let mean = base_demand * math::exp(popularity + season + weekday_effect + if promotion { 0.5 } else { 0.0 });
            let units = poisson(mean.min(150.0), day_draws.uniform(2)) as i32;
            let price = if promotion { hundredths(price * 0.8) } else { price };
            sales.push(Sale {
                shop: shop as i32 + 1,
                product: product as i32 + 1,
                day: FIRST_DAY + day,
                price,
                promotion,
                units_sold: units,
            });
        }
        sales
    }
}

impl TableGenerator for SalesTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[0]
    }

    fn schema(&self) -> SchemaRef {
        arrays::schema(&[
            ("shop_id", DataType::Int32, false),
            ("product_id", DataType::Int32, false),
            ("day", DataType::Date32, false),
            ("price", DataType::Float64, false),
            ("promotion", DataType::Boolean, false),
            ("units", DataType::Int32, false),
        ])
    }

    fn units(&self) -> u64 {
        self.products
    }

    fn noun(&self) -> &'static str {
        "products"
    }

    fn rows_per_unit(&self) -> u64 {
        600
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        let rows: Vec<Sale> = units.flat_map(|unit| self.generate_series(unit)).collect();
        let columns = vec![
            ints(rows.iter().map(|row| row.shop)),
            ints(rows.iter().map(|row| row.product)),
            dates(rows.iter().map(|row| row.day)),
            floats(rows.iter().map(|row| row.price)),
            booleans(rows.iter().map(|row| row.promotion)),
            ints(rows.iter().map(|row| row.units_sold)),
        ];
        Ok(RecordBatch::try_new(self.schema(), columns)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_days_have_no_rows_and_saturdays_sell_most() {
        let sales = tables(300, 7).remove(0);
        let batch = sales.batch(0..300).expect("a batch");
        let days = arrow::array::AsArray::as_primitive::<arrow::datatypes::Date32Type>(batch.column(2)).clone();
        let units = arrow::array::AsArray::as_primitive::<arrow::datatypes::Int32Type>(batch.column(5)).clone();
        // (total units sold, row count) for each weekday, starting with Monday.
        let mut sold = [(0.0, 0.0); 7];
        for (day, units) in days.values().iter().zip(units.values()) {
            let (sum, count) = &mut sold[((day - FIRST_DAY) % 7) as usize];
            (*sum, *count) = (*sum + f64::from(*units), *count + 1.0);
        }
        assert_eq!(sold[6].1, 0.0, "Sundays");
        assert!(sold[5].0 / sold[5].1 > 1.3 * sold[0].0 / sold[0].1, "{sold:?}");
        assert!((580.0..620.0).contains(&(batch.num_rows() as f64 / 300.0)), "{}", batch.num_rows());
    }
}
