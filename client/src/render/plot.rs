//! Text charts: horizontal bars and sparklines.

use super::OutputStyle;

/// Partial blocks, indexed by their width in eighths of a character.
const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
/// Sparkline characters, from lowest to highest.
const SPARKLINE_CHARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// ASCII replacements for [`SPARKLINE_CHARS`].
const ASCII_SPARKLINE_CHARS: [char; 8] = ['_', '.', '-', '~', '=', '+', '*', '#'];

/// Returns a bar that fills `fraction` (0 to 1) of `width` columns. Any positive fraction is visible.
pub fn bar(fraction: f64, width: usize, style: &OutputStyle) -> String {
    let fraction = if fraction.is_finite() { fraction.clamp(0.0, 1.0) } else { 0.0 };
    if style.plain {
        let full = (fraction * width as f64).round() as usize;
        return "#".repeat(full.max(usize::from(fraction > 0.0)));
    }
    let eighths = (fraction * width as f64 * 8.0).round() as usize;
    let eighths = eighths.max(usize::from(fraction > 0.0));
    format!("{}{}", "█".repeat(eighths / 8), EIGHTHS[eighths % 8])
}

/// Returns a sparkline of at most `width` columns, scaled between the minimum and maximum of `values`.
///
/// Longer inputs are sampled evenly from the first value to the last. Non-finite values are drawn as spaces.
pub fn sparkline(values: &[f64], width: usize, style: &OutputStyle) -> String {
    let columns = values.len().min(width);
    let finite = || values.iter().copied().filter(|v| v.is_finite());
    let (low, high) = (finite().fold(f64::INFINITY, f64::min), finite().fold(f64::NEG_INFINITY, f64::max));
    let symbols = if style.plain { ASCII_SPARKLINE_CHARS } else { SPARKLINE_CHARS };
    let symbol_for = |value: f64| match value {
        v if !v.is_finite() => ' ',
        v if high > low => symbols[(((v - low) / (high - low)) * 7.0).round() as usize],
        _ => symbols[0],
    };
    let sample_index = |column: usize| column * (values.len() - 1) / (columns - 1).max(1);
    (0..columns).map(|column| symbol_for(values[sample_index(column)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_bars() {
        let (terminal, plain) = (OutputStyle::terminal(80), OutputStyle::plain(80));
        assert_eq!(bar(0.5, 10, &terminal), "█████");
        assert_eq!(bar(0.4375, 4, &terminal), "█▊");
        assert_eq!(bar(1e-6, 10, &terminal), "▏");
        assert_eq!(bar(0.0, 10, &terminal), "");
        assert_eq!(bar(7.0, 3, &terminal), "███");
        assert_eq!(bar(0.26, 10, &plain), "###");
        assert_eq!(bar(1e-6, 10, &plain), "#");
        assert_eq!(bar(f64::NAN, 10, &plain), "");
    }

    #[test]
    fn draws_sparklines() {
        let terminal = OutputStyle::terminal(80);
        assert_eq!(sparkline(&[8.0, 7.0, 6.0, 5.0, 4.0, 3.0, 2.0, 1.0], 80, &terminal), "█▇▆▅▄▃▂▁");
        assert_eq!(sparkline(&[8.0, 7.0, 6.0, 5.0, 4.0, 3.0, 2.0, 1.0], 4, &terminal), "█▆▄▁");
        assert_eq!(sparkline(&[1.0, f64::NAN, 0.0], 80, &OutputStyle::plain(80)), "# _");
        assert_eq!(sparkline(&[0.5, 0.5], 80, &terminal), "▁▁");
        assert_eq!(sparkline(&[], 80, &terminal), "");
    }
}
