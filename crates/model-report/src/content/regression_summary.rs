//! The regression summary of an unpenalized linear model, for the terminal and the HTML reports.

use sheaf_learn::algorithms::glm::summary_table::SummaryTerm;
use sheaf_model_registry::job_result::JobResult;

use crate::format;
use crate::table::TitledTable;

/// Smaller p-values are shown as this bound, as in R.
const MIN_P_VALUE: f64 = 2e-16;

/// Returns the table of coefficients and the table of fit statistics, or nothing if the result has no summary.
pub fn summary_tables(result: &JobResult) -> Vec<TitledTable> {
    let Some(summary) = &result.summary else { return Vec::new() };
    let number = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), format::number);
    let format_term = |term: &SummaryTerm| {
        let p_value =
            if term.p_value.is_some_and(|p| p < MIN_P_VALUE) { format!("<{MIN_P_VALUE:e}") } else { number(term.p_value) };
        let [lower, upper] = [0, 1].map(|bound| term.confidence_interval.map(|interval| interval[bound]));
        let cells = [term.name.clone()].into_iter().chain([term.estimate, term.standard_error, term.statistic].map(number));
        cells.chain([p_value]).chain([lower, upper, term.robust_standard_error].map(number)).collect()
    };
    let statistics = [
        ("null deviance", summary.null_deviance, Some(summary.null_df)),
        ("residual deviance", summary.deviance, Some(summary.residual_df)),
        ("AIC", summary.aic, None),
        ("dispersion", summary.dispersion, None),
        ("theta", summary.theta, None),
    ];
    // Models are compared by differences of these values, so large ones keep their decimals.
    let format_statistic = |(name, value, df): (&str, Option<f64>, Option<u64>)| {
        let text = if (100.0..1e12).contains(&value?.abs()) { format!("{:.2}", value?) } else { number(value) };
        Some(vec![name.to_owned(), text, df.map(format::count).unwrap_or_default()])
    };
    let title = format!("coefficients ({} family, {} link)", summary.family, summary.link);
    let headers = ["coefficient", "std. error", &summary.statistic, "p-value", "2.5%", "97.5%", "robust s.e."];
    let statistics = statistics.into_iter().filter_map(format_statistic).collect();
    vec![
        TitledTable::new(title, "feature", headers, summary.terms.iter().map(format_term).collect()),
        TitledTable::new("goodness of fit".to_owned(), "statistic", ["value", "degrees of freedom"], statistics),
    ]
}
