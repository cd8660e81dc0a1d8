//! Tests of type inference for single columns.
#![expect(clippy::unwrap_used, reason = "tests")]

use super::*;

#[test]
fn totals_row_causes_a_type_warning() {
    let times = ["2026-01-01", "2026-01-02", "2026-01-03", "2026-01-04", "2026-01-05", "Total"];
    let (inference, _) = observe(&times, /* lenient */ true);
    let warning = inference.warning_for_format("day", /* has_csv_options */ true).unwrap();
    assert!(warning.contains("`Total` is not a date or timestamp, although 83.3% of its values are"), "{warning}");
    let (inference, _) = observe(&["1", "2", "3", "4", "5", "Total"], /* lenient */ true);
    assert!(inference.warning_for_format("id", /* has_csv_options */ true).unwrap().contains("`Total` is not a number"));
    let (inference, _) = observe(&["2026-01-01", "2026-01-02", "soon", "later"], /* lenient */ true);
    assert_eq!(inference.warning_for_format("day", /* has_csv_options */ true), None, "a column of words");
}

#[test]
fn suspicious_strings_cause_warnings() {
    let warning_for = |values: &[&str]| {
        observe(values, /* lenient */ true).0.warning_for_format("c", /* has_csv_options */ true).unwrap_or_default()
    };
    assert!(warning_for(&["north", "south", "Total"]).contains("the last value of column `c` is `Total`"));
    assert!(warning_for(&[" north", " south"]).contains("begins with a space"));
    for number in ["2\u{a0}944", "39.1 mm"] {
        assert!(warning_for(&[number]).contains("if it is meant as a number"), "{number}");
    }
    assert_eq!(warning_for(&["12 Elm", "total", " partial"]), "");
}

/// Splitting a column into parts and merging their states does not change any result.
#[test]
fn merged_states_match_a_single_pass() {
    const VALUES: [&str; 24] = [
        "1.5",
        "-0.25",
        "12.125",
        "3",
        "007",
        "1e5",
        "1,234",
        "1,5",
        "1.234,5",
        "NA",
        "",
        "x",
        "true",
        "2026-01-31",
        "31.01.2026",
        "01/02/2026",
        "2026-01-31 10:00:00",
        "9999-12-31",
        "12345678901234567890",
        " 4.5 ",
        "nan",
        "-",
        "1 234,5",
        "0.5",
    ];
    let results = |inference: &TypeInference, options: &CsvOptions| {
        let training_types = [DataType::Boolean, DataType::Int64, DataType::Float64, DataType::Date32, types::timestamp_utc()];
        let compatible_types: Vec<_> = training_types.iter().map(|kind| inference.compatible_type(kind, options)).collect();
        let outlier = inference.mostly_numeric().map(|(percent, example)| (percent, example.to_owned()));
        (
            inference.data_type(options),
            compatible_types,
            inference.warning_for_format("c", /* has_csv_options */ true),
            outlier,
            inference.missing_count,
        )
    };
    let mut rng_state = 7_u64;
    let mut random_below = |bound: usize| {
        // A linear congruential generator, with Knuth's MMIX constants.
        rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (rng_state >> 33) as usize % bound
    };
    for round in 0..4000 {
        // Use few distinct values per round, because a mix of all of them is always inferred as a string.
        let distinct_values: Vec<&str> = (0..1 + round % 4).map(|_| VALUES[random_below(VALUES.len())]).collect();
        let values: Vec<&str> = (0..12).map(|_| distinct_values[random_below(distinct_values.len())]).collect();
        let (single_pass, options) = observe(&values, /* lenient */ true);
        let cuts = [random_below(13), random_below(13)];
        let (first, last) = (cuts[0].min(cuts[1]), cuts[0].max(cuts[1]));
        let mut merged = observe(&values[..first], /* lenient */ true).0;
        merged.merge(observe(&values[first..last], /* lenient */ true).0);
        merged.merge(observe(&values[last..], /* lenient */ true).0);
        assert_eq!(
            infer_locale(&CsvOptions { lenient: true, ..CsvOptions::default() }, &names(), &[merged.clone()]),
            options,
            "{values:?}"
        );
        assert_eq!(results(&merged, &options), results(&single_pass, &options), "{values:?} in parts at {first} and {last}");
    }
}

fn names() -> [String; 1] {
    ["c".to_owned()]
}

fn observe(values: &[&str], lenient: bool) -> (TypeInference, CsvOptions) {
    let options = CsvOptions { lenient, ..CsvOptions::default() };
    let mut inference = TypeInference::default();
    let column: StringArray = values.iter().map(|value| Some(*value)).chain([None]).collect();
    inference.observe_batch(&column, &options);
    let options = infer_locale(&options, &names(), std::slice::from_ref(&inference));
    (inference, options)
}

fn infer_strict(values: &[&str]) -> DataType {
    let (inference, options) = observe(values, /* lenient */ false);
    inference.data_type(&options)
}

fn infer_lenient(values: &[&str]) -> DataType {
    let (inference, options) = observe(values, /* lenient */ true);
    inference.data_type(&options)
}

#[test]
fn infers_the_narrowest_common_type() {
    for infer in [infer_strict, infer_lenient] {
        assert_eq!(infer(&["1", "-2"]), DataType::Int64);
        assert_eq!(infer(&["1", "2.5", "nan", "-inf", "1e-3"]), DataType::Float64);
        assert_eq!(infer(&["true", "False"]), DataType::Boolean);
        assert_eq!(infer(&["2026-01-31", "2026-02-01"]), DataType::Date32);
        assert_eq!(infer(&["2026-01-31", "2026-02-01T10:00:00Z"]), types::timestamp_utc());
        assert_eq!(infer(&["1", "x"]), DataType::Utf8);
        assert_eq!(infer(&["2026-01-31", "7"]), DataType::Utf8);
        assert_eq!(infer(&[]), DataType::Utf8);
        // Codes with leading zeros stay text.
        assert_eq!(infer(&["007", "123"]), DataType::Utf8);
        assert_eq!(infer(&["0", "0.5"]), DataType::Float64);
    }
}

#[test]
fn lenient_inference_handles_common_formats() {
    assert_eq!(
        [infer_strict(&["1", "NA"]), infer_strict(&["1", " 2"]), infer_strict(&["18123456789012340001"])],
        [DataType::Utf8, DataType::Utf8, DataType::Float64]
    );
    let cases: [(&[&str], DataType); 19] = [
        (&["1", "NA", " 2 ", "-"], DataType::Int64),
        (&["1.5", "N/A", "?"], DataType::Float64),
        (&["true", "null"], DataType::Boolean),
        (&["NA", "NA"], DataType::Utf8),
        (&["NA", "DE"], DataType::Utf8),
        (&["18123456789012340001", "7"], DataType::Utf8),
        (&["1e30", "100000000000000000000"], DataType::Float64),
        (&["1,5", "2"], DataType::Float64),
        (&["0101.21", "2203.5"], DataType::Utf8),
        (&["0101,21", "2203,5"], DataType::Utf8),
        (&["+491701234567"], DataType::Utf8),
        (&["1e5", "3e123456"], DataType::Utf8),
        (&["nan", "+7"], DataType::Int64),
        (&["1,200,300", "2"], DataType::Float64),
        (&["1,200", "2"], DataType::Utf8),
        (&["2026/1/5", "None"], DataType::Date32),
        (&["05.01.2026", "6.1.2026"], DataType::Date32),
        (&["1/31/2026 9:30", "2/1/2026 10:00"], types::timestamp_utc()),
        (&["1/5/2026", "2/6/2026"], DataType::Utf8),
    ];
    for (values, expected) in cases {
        assert_eq!(infer_lenient(values), expected, "{values:?}");
    }
}

#[test]
fn type_warnings_suggest_a_fix() {
    let warning_for =
        |values: &[&str]| observe(values, /* lenient */ true).0.warning_for_format("income", /* has_csv_options */ true);
    let mut incomes = vec!["12.5"; 24];
    assert_eq!(warning_for(&incomes), None);
    incomes.insert(7, "about 3");
    let text = warning_for(&incomes).unwrap_or_default();
    assert!(
        text.starts_with(
            "column `income` is read as text because `about 3` is not a number, although 96% of its values are numbers"
        ),
        "{text}"
    );
    assert_eq!((warning_for(&["1", "2", "a"]), warning_for(&["May Smith 12", "elm"])), (None, None));
    for (values, remedy) in [
        (["$12.50", "$3"], "replace(\"income\", '$', '')"),
        (["5 Mar 2026", "17 Apr 2026"], "to_date(\"income\", '%d %b %Y')"),
        (["1,200", "3,400"], "thousands: \",\""),
        (["1/5/2026", "2/6/2026"], "dates: dmy"),
        (["18123456789012340001", "7"], "too large for 64 bits"),
    ] {
        assert!(warning_for(&values).is_some_and(|text| text.contains(remedy)), "{values:?}: {:?}", warning_for(&values));
    }
}

#[test]
fn training_types_apply_if_all_values_parse() {
    let cases: [(&[&str], DataType, Option<DataType>); 12] = [
        (&[], DataType::Float64, Some(DataType::Float64)),
        (&[], DataType::Boolean, Some(DataType::Boolean)),
        (&["10115"], DataType::Utf8, Some(DataType::Utf8)),
        (&["3.0", "4"], DataType::Int64, Some(DataType::Int64)),
        (&["3.0", "4.5"], DataType::Int64, None),
        (&["3."], DataType::Int64, None),
        (&["007"], DataType::Int64, None),
        (&["3"], DataType::Int32, Some(DataType::Int64)),
        (&["3"], DataType::Float32, Some(DataType::Float64)),
        (&["2026-01-31"], types::timestamp_utc(), Some(types::timestamp_utc())),
        (&["2026-01-31T10:00:00Z"], DataType::Date32, None),
        (&["1.5"], DataType::Decimal128(10, 2), None),
    ];
    for (values, training_type, expected) in cases {
        for lenient in [false, true] {
            let (inference, options) = observe(values, lenient);
            assert_eq!(inference.compatible_type(&training_type, &options), expected, "{values:?} for {training_type}");
        }
    }
}
