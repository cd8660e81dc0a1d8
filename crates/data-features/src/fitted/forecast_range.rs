//! Range check of forecasts: counts those that lie far beyond every past value of their series.

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use serde::{Deserialize, Serialize};
use sheaf_job_spec::forecast::SERIES_COLUMN;

use crate::features::column_types::{cast_to, to_f64};
use crate::features::{FeatureType, FitError};

/// The prepared columns that the check reads.
pub(crate) const RANGE_COLUMNS: [&str; 3] = [SERIES_COLUMN, "forecast_plausible_min", "forecast_plausible_max"];

/// The forecasts outside the plausible range of their series.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImplausibleForecasts {
    rows: u64,
    /// The first name of their series.
    series: Option<String>,
}

impl ImplausibleForecasts {
    /// Checks the predictions `scored` of the `prepared` rows.
    pub fn find(prepared: &RecordBatch, scored: &RecordBatch) -> Result<Self, FitError> {
        let find_column = |rows: &RecordBatch, name: &str| {
            rows.column_by_name(name).cloned().ok_or_else(|| FitError::Data(format!("the forecasts have no column `{name}`")))
        };
        let read_numbers = |rows: &RecordBatch, name: &str| -> Result<Vec<f64>, FitError> {
            Ok(to_f64(&cast_to(name, &find_column(rows, name)?, FeatureType::Float64)?, FeatureType::Float64))
        };
        let [series_column, min_column, max_column] = RANGE_COLUMNS;
        let names = find_column(prepared, series_column)?;
        let minima = read_numbers(prepared, min_column)?;
        let maxima = read_numbers(prepared, max_column)?;

        let mut found = Self::default();
        for (row, forecast) in read_numbers(scored, "prediction")?.into_iter().enumerate() {
            if forecast < minima[row] || forecast > maxima[row] {
                let name = array_value_to_string(&names, row).map_err(|error| FitError::Data(error.to_string()))?;
                found.merge(Self { rows: 1, series: Some(name) });
            }
        }
        Ok(found)
    }

    /// Adds the forecasts of other rows, in any order.
    pub fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.series = self.series.take().into_iter().chain(other.series).min();
    }

    /// Returns the warning, if there are any.
    pub fn describe(&self) -> Option<String> {
        let series = self.series.as_ref()?;
        Some(format!(
            "forecast: forecasts far beyond every past value of their series: {}, such as in `{series}`; unless a trend or a \
             planned event explains them, check the latest values of the history and those of `forecast.known`",
            self.rows
        ))
    }
}
