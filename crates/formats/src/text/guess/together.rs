//! Locale inference from all columns of a table: the decimal separator, the thousands separator and the date order.

use sheaf_job::{CsvOptions, DateOrder};

use super::{Commas, Days, Guess};

/// Returns the options, completed with the separators and the date order where the columns together leave no ambiguity.
///
/// If the delimiter is a comma, a value with commas may also be a list, so stronger evidence is required.
pub(in crate::text) fn settled(options: &CsvOptions, names: &[String], guesses: &[Guess]) -> CsvOptions {
    let mut out = options.clone();
    if !options.lenient {
        return out;
    }
    let may_be_list = options.delimiter == Some(',');
    let numbers = || guesses.iter().filter(|guess| guess.seen);
    let is_sure = |commas: Commas| commas.all && if may_be_list { commas.is_single } else { commas.is_sure };
    let sure = |of: fn(&Guess) -> Commas| numbers().filter(|guess| !guess.float).any(|guess| is_sure(of(guess)));
    let decimals = sure(|guess| guess.decimals);
    // A column with decimal points shows that commas are not the table's decimal separator.
    let points = numbers().any(|guess| guess.float && !guess.decimals.all);
    match (options.decimal, options.thousands) {
        (None, None) if decimals && !points => out.decimal = Some(','),
        (None | Some('.'), None) if sure(|guess| guess.groups) && !decimals => out.thousands = Some(','),
        _ => {}
    }
    if out.decimal == Some(',') && out.thousands.is_none() {
        let has_points = |guess: &Guess| guess.seen && guess.float && !guess.decimals.all;
        let columns = names.iter().zip(guesses).filter(|(name, guess)| has_points(guess) && !out.points.contains(name));
        let columns: Vec<String> = columns.map(|(name, _)| name.clone()).collect();
        out.points.extend(columns);
    }
    if options.dates.is_none() {
        let only = |of: fn(Days) -> bool| numbers().any(|guess| guess.days.turned && of(guess.days));
        out.dates = match (only(|d| d.dmy && !d.mdy), only(|d| d.mdy && !d.dmy)) {
            (true, false) => Some(DateOrder::Dmy),
            (false, true) => Some(DateOrder::Mdy),
            _ => None,
        };
    }
    out
}

/// Returns a warning for each column whose points are read as thousands separators only because the table uses decimal
/// commas.
pub(in crate::text) fn taken_for_thousands(options: &CsvOptions, names: &[String], guesses: &[Guess]) -> Vec<String> {
    if !options.lenient || options.decimal != Some(',') || guesses.iter().any(|guess| guess.decimals.all && guess.both) {
        return Vec::new();
    }
    let columns =
        names.iter().zip(guesses).filter(|(name, guess)| guess.float && guess.decimals.all && !options.points.contains(name));
    let told = |(name, guess): (&String, &Guess)| {
        let shown = guess.pointed.as_ref()?;
        let read = shown.replace('.', "");
        Some(format!(
            "column `{name}`: `{shown}` is read as {read} because the table uses decimal commas; if the point is a decimal point, set `csv: {{points: {name}}}`"
        ))
    };
    columns.filter_map(told).collect()
}

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;
    use arrow::datatypes::DataType;

    use super::*;

    fn names() -> [String; 1] {
        ["c".to_owned()]
    }

    /// In a comma-delimited file, a comma inside a field may separate the items of a list.
    #[test]
    fn lists_between_commas_are_text() {
        let commas = CsvOptions { lenient: true, delimiter: Some(','), ..CsvOptions::default() };
        for (values, expected) in [
            (["3,7", "1,2"], DataType::Utf8),
            (["101,202,303", "404"], DataType::Utf8),
            (["1,234,567", "404"], DataType::Float64),
            (["1,234.50", "4"], DataType::Float64),
            (["1.234,50", "4"], DataType::Float64),
        ] {
            let mut guess = Guess::default();
            guess.see_all(&StringArray::from(values.to_vec()), &commas);
            let options = settled(&commas, &names(), std::slice::from_ref(&guess));
            assert_eq!(guess.data_type(&options), expected, "{values:?}");
        }
    }

    #[test]
    fn points_beside_commas_are_fractions_where_they_can_be_nothing_else() {
        let given = CsvOptions { lenient: true, decimal: Some(','), ..CsvOptions::default() };
        let told = |value: &str| {
            let mut guess = Guess::default();
            guess.see_all(&StringArray::from(vec![value]), &given);
            let options = settled(&given, &names(), std::slice::from_ref(&guess));
            (options.points.len(), taken_for_thousands(&options, &names(), &[guess]).len())
        };
        assert_eq!([told("48.13"), told("48.137"), told("48"), told("1.234,5")], [(1, 0), (0, 1), (0, 0), (0, 0)]);
    }
}
