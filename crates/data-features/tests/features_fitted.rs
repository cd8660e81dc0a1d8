//! Reference tests of text vectorizers, power and quantile transforms, PCA and feature selection.
//!
//! Expected values come from scikit-learn 1.9.1. The call that produced them is in a comment above each.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, StringArray};
use arrow::record_batch::RecordBatch;
use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::features::FeatureOp;
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_learn_core::shard::{EncodedShard, FeatureKind};
use sheaf_learn_statistics::word_vectors::WordEmbeddings;
use sheaf_numeric::philox::RandomStream;

use crate::fitting::{encode, fit, job, shards};

const TEXTS: [&str; 5] = ["The cat sat on the mat.", "A dog and a cat!", "Dogs chase the CAT, the cat runs", "", "mat or mat"];
/// scikit-learn's `token_pattern`.
const PATTERN: &str = r"\b\w\w+\b";
const X: [f64; 10] = [0.5, 3.0, 1.0, 40.0, 2.0, 2.0, 9.0, 0.1, 2.0, 120.0];

fn numbers(values: &[f64]) -> ArrayRef {
    Arc::new(Float64Array::from(values.to_vec()))
}

/// Fits the steps over shards of three rows, and encodes all rows as one shard.
fn encoded(columns: Vec<(&str, ArrayRef)>, features: Value, rest: Value) -> (FeaturePipeline, EncodedShard) {
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let mut all = json!({"features": features});
    all.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
    let job = job(all);
    let (pipeline, _, _) = fit(&job, &batch, 3).unwrap();
    let shard = encode(&EncodingSpec::features(&job, &pipeline), &shards(&batch, batch.num_rows())).unwrap().remove(0);
    (pipeline, shard)
}

fn vectorize_texts(step: &str, keys: Value) -> (FeatureKind, Vec<Vec<(u32, f32)>>) {
    let mut args = json!({"columns": ["text"], "lowercase": true, "pattern": PATTERN, "ngrams": 1, "stop_words": null});
    args.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let texts: ArrayRef = Arc::new(StringArray::from(TEXTS.to_vec()));
    let (pipeline, shard) = encoded(vec![("text", texts)], json!([{ (step): args }]), json!({}));
    (pipeline.schema.features[0].kind.clone(), (0..TEXTS.len()).map(|row| shard.columns[0].entries(row)).collect())
}

fn assert_sparse_close(found: &[Vec<(u32, f32)>], expected: &[Vec<(u32, f64)>]) {
    assert_eq!(found.len(), expected.len());
    for (row, (found, expected)) in found.iter().zip(expected).enumerate() {
        let fits = |(a, b): (&(u32, f32), &(u32, f64))| a.0 == b.0 && (f64::from(a.1) - b.1).abs() < 1e-7;
        assert!(found.len() == expected.len() && found.iter().zip(expected).all(fits), "row {row}: {found:?}, not {expected:?}");
    }
}

#[test]
fn words_are_counted_and_weighted_as_by_scikit_learn() {
    // CountVectorizer(min_df=2)
    let (kind, rows) = vectorize_texts("count_words", json!({"min_texts": 2}));
    assert_eq!(kind, FeatureKind::BagOfWords { names: ["cat", "mat", "the"].map(String::from).to_vec() });
    assert_sparse_close(
        &rows,
        &[vec![(0, 1.0), (1, 1.0), (2, 2.0)], vec![(0, 1.0)], vec![(0, 2.0), (2, 2.0)], vec![], vec![(1, 2.0)]],
    );
    // TfidfVectorizer(ngram_range=(1, 2))
    let (kind, rows) = vectorize_texts("tf_idf", json!({"ngrams": [1, 2], "norm": "l2"}));
    let names = [
        "and",
        "and cat",
        "cat",
        "cat runs",
        "cat sat",
        "cat the",
        "chase",
        "chase the",
        "dog",
        "dog and",
        "dogs",
        "dogs chase",
        "mat",
        "mat or",
        "on",
        "on the",
        "or",
        "or mat",
        "runs",
        "sat",
        "sat on",
        "the",
        "the cat",
        "the mat",
    ];
    assert_eq!(kind, FeatureKind::BagOfWords { names: names.map(String::from).to_vec() });
    assert_sparse_close(
        &rows,
        &[
            vec![
                (2, 0.2081294626289828),
                (4, 0.31077473598402466),
                (12, 0.25073110019505274),
                (14, 0.31077473598402466),
                (15, 0.31077473598402466),
                (19, 0.31077473598402466),
                (20, 0.31077473598402466),
                (21, 0.5014622003901055),
                (22, 0.25073110019505274),
                (23, 0.31077473598402466),
            ],
            vec![
                (0, 0.4741246485558491),
                (1, 0.4741246485558491),
                (2, 0.31752680284846835),
                (8, 0.4741246485558491),
                (9, 0.4741246485558491),
            ],
            vec![
                (2, 0.35795825125772984),
                (3, 0.267248037886475),
                (5, 0.267248037886475),
                (6, 0.267248037886475),
                (7, 0.267248037886475),
                (10, 0.267248037886475),
                (11, 0.267248037886475),
                (18, 0.267248037886475),
                (21, 0.4312280684726542),
                (22, 0.4312280684726542),
            ],
            vec![],
            vec![(12, 0.6816421538267085), (13, 0.42243894001637916), (16, 0.42243894001637916), (17, 0.42243894001637916)],
        ],
    );
    // HashingVectorizer(n_features=16, norm=None)
    let (kind, rows) = vectorize_texts("hash_words", json!({"size": 16, "signed": true}));
    assert_eq!(kind, FeatureKind::Sparse { width: 16 });
    assert_sparse_close(
        &rows,
        &[
            vec![(4, 1.0), (11, -1.0), (14, -2.0)],
            vec![(5, -1.0), (7, 1.0), (13, -1.0)],
            vec![(7, 2.0), (8, -1.0), (9, 1.0), (13, 1.0), (14, -2.0)],
            vec![],
            vec![(7, 1.0), (11, -2.0)],
        ],
    );
}

#[test]
fn spark_idf_formula() {
    let (_, rows) = vectorize_texts("tf_idf", json!({"idf": "spark", "norm": "none", "max_terms": 1}));
    // The most frequent word is `cat` (4 times, tied with `the`). It occurs in 3 of 5 texts, so its IDF is ln(6/4).
    assert_sparse_close(
        &rows,
        &[vec![(0, 1.5_f64.ln())], vec![(0, 1.5_f64.ln())], vec![(0, 2.0 * 1.5_f64.ln())], vec![], vec![]],
    );
}

/// Applies `features` to one column of `values` and returns the first feature.
fn transformed(features: Value, values: &[f64]) -> Vec<f64> {
    let (pipeline, shard) = encoded(vec![("x", numbers(values))], features, json!({}));
    let FeatureKind::Numeric { shift, scale } = pipeline.schema.features[0].kind else { panic!("a number") };
    (0..values.len()).map(|row| (shard.columns[0].number(row).unwrap() - shift) * scale).collect()
}

fn assert_close(found: &[f64], expected: &[f64], tolerance: f64) {
    let near = found.iter().zip(expected).all(|(a, b)| (a - b).abs() <= tolerance);
    assert!(found.len() == expected.len() && near, "{found:?} is not {expected:?}");
}

#[test]
fn powers_and_quantiles_are_those_of_scikit_learn() {
    let power = |method: &str| json!([{"power": {"columns": ["x"], "method": method, "standardize": true}}]);
    // PowerTransformer()
    assert_close(
        &transformed(power("yeo-johnson"), &X),
        &[
            -1.0986064862698826,
            0.08291467922654375,
            -0.6947389783236079,
            1.4358136846145382,
            -0.20979156209017574,
            -0.20979156209017574,
            0.7926258851703942,
            -1.5989274692185182,
            -0.20979156209017574,
            1.710293371071057,
        ],
        1e-5,
    );
    // PowerTransformer(method="box-cox")
    assert_close(
        &transformed(power("box-cox"), &X),
        &[
            -0.9139216403476049,
            0.07100793594477078,
            -0.5190439114309972,
            1.3041624269355931,
            -0.14180351998361082,
            -0.14180351998361082,
            0.6198374522954735,
            -1.903472738369733,
            -0.14180351998361082,
            1.7668410349233292,
        ],
        1e-5,
    );
    let quantiles = |output: &str| json!([{"quantile_transform": {"columns": ["x"], "quantiles": 10, "output": output}}]);
    // QuantileTransformer(n_quantiles=10). scikit-learn maps the three 2s to 0.5 instead, because rounding shifts one
    // of its quantiles.
    let middle = 4.0 / 9.0;
    let expected = [1.0 / 9.0, 2.0 / 3.0, 2.0 / 9.0, 8.0 / 9.0, middle, middle, 7.0 / 9.0, 0.0, middle, 1.0];
    assert_close(&transformed(quantiles("uniform"), &X), &expected, 1e-12);
    // QuantileTransformer(n_quantiles=10, output_distribution="normal"), with scipy.stats.norm.ppf(4/9) for the 2s.
    let [low, half] = [-0.7647096737863871, -0.13971029888186212];
    let normal = [
        -1.22064034884735,
        0.43072729929545744,
        low,
        1.2206403488473496,
        half,
        half,
        -low,
        -5.199337582605575,
        half,
        5.199337582605575,
    ];
    assert_close(&transformed(quantiles("normal"), &X), &normal, 1e-6);
}

#[test]
fn pca_agrees_with_scikit_learn() {
    let columns = vec![
        ("a", numbers(&X)),
        ("b", numbers(&[60.5, 4.0, 1.05, 44.5, 3.0, 3.0, 29.0, 0.6, 3.5, 120.25])),
        (
            "c",
            numbers(&[
                0.0,
                0.14285714285714285,
                0.5714285714285714,
                1.2857142857142858,
                2.2857142857142856,
                3.5714285714285716,
                5.142857142857143,
                7.0,
                9.142857142857142,
                11.571428571428571,
            ]),
        ),
    ];
    let step = json!([{"pca": {"columns": ["a", "b", "c"], "components": 2, "whiten": false, "as": "pc"}}]);
    let (pipeline, shard) = encoded(columns, step, json!({}));
    let names: Vec<&str> = pipeline.schema.features.iter().map(|feature| feature.name.as_str()).collect();
    assert_eq!(names, ["pc_1", "pc_2"]);
    let values = |column: usize| -> Vec<f64> { (0..10).map(|row| shard.columns[column].number(row).unwrap()).collect() };
    // PCA(2)
    assert_close(
        &values(0),
        &[
            11.866968628696686,
            -27.02614821669735,
            -30.519010217618572,
            27.814065592492188,
            -28.357719676231184,
            -28.308883419238672,
            -4.694231894856053,
            -31.222871694994485,
            -27.737675264792507,
            138.18550616323998,
        ],
        1e-9,
    );
    assert_close(
        &values(1),
        &[
            -36.1499158637903,
            4.780374798985923,
            5.451411040619839,
            3.1888448228707276,
            5.015133592841202,
            5.167299371741891,
            -7.675084180811344,
            5.883582396208906,
            5.4803602080525495,
            8.857993813280572,
        ],
        1e-9,
    );
}

#[test]
fn univariate_feature_selection() {
    let rows = 60;
    let target: Vec<f64> = (0..rows).map(|i| f64::from(i % 2)).collect();
    let noise: Vec<f64> = (0..rows).map(|i| f64::from(i * 7 % 13)).collect();
    let near: Vec<f64> = (0..rows).map(|i| f64::from(i % 2 * 5 + i * 7 % 13)).collect();
    let words: ArrayRef =
        Arc::new((0..rows).map(|i| Some(if i % 2 == 0 || i == 7 { "even" } else { "odd" })).collect::<StringArray>());
    let columns = || {
        let constant = vec![1.0; rows as usize];
        vec![
            ("noise", numbers(&noise)),
            ("near", numbers(&near)),
            ("word", words.clone()),
            ("still", numbers(&constant)),
            ("y", numbers(&target)),
        ]
    };
    let left = |keys: Value, columns_of: Value| {
        let mut args = json!({"columns": columns_of, "by": "test"});
        args.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let rest = json!({"columns": {"target": "y"}, "train": {"algorithm": "gradient_boosting", "params": {"task": "binary"}}});
        let (pipeline, _) = encoded(columns(), json!([{"select": args}]), rest);
        pipeline.schema.features.into_iter().map(|feature| feature.name).collect::<Vec<_>>()
    };
    let all = json!(["noise", "near", "word", "still"]);
    assert_eq!(left(json!({"top": 1}), all.clone()), ["word"]);
    assert_eq!(left(json!({"top": 2}), all.clone()), ["near", "word"]);
    assert_eq!(left(json!({"fwe": 0.01}), all.clone()), ["near", "word"]);
    assert_eq!(left(json!({"fdr": 0.01}), all), ["near", "word"]);
    assert_eq!(left(json!({"by": "variance", "above": 0.0}), json!(["noise", "still"])), ["noise", "near", "word"]);
}

/// Fits `word2vec` on two identical columns and returns the vectors of the first. Each text consists of `the` and words
/// from one of four ten-word topics.
fn word_vectors(keys: Value, shard_rows: usize) -> Result<Arc<WordEmbeddings>, String> {
    let stream = RandomStream::new(1, "topics", 0, 0);
    let word = |at: u128| match at % 4 {
        0 => "the".to_owned(),
        _ => format!("t{}w{}", stream.bits(at / 8 * 8) % 4, stream.bits(at) % 10),
    };
    let words: Vec<String> = (0..9_600).map(word).collect();
    let texts: ArrayRef = Arc::new(StringArray::from_iter_values(words.chunks(8).map(|text| text.join(" "))));
    let batch = RecordBatch::try_from_iter([("a", Arc::clone(&texts)), ("b", texts)]).unwrap();
    let mut args = json!({
        "columns": ["a", "b"], "lowercase": true, "vector_size": 10, "window": 5, "min_count": 5, "negative": 5, "sample": 0.01,
        "epochs": 2, "learning_rate": 0.025,
    });
    args.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let (pipeline, _, _) = fit(&job(json!({"features": [{"word2vec": args}]})), &batch, shard_rows).map_err(|e| e.to_string())?;
    let (FeatureOp::Embed(a), FeatureOp::Embed(b)) = (&pipeline.steps[0].ops[0], &pipeline.steps[1].ops[0]) else {
        panic!("no vectors")
    };
    assert_eq!((&a.vectors, pipeline.schema.features.len()), (&b.vectors, 20));
    Ok(Arc::clone(&a.vectors))
}

#[test]
fn words_of_a_topic_are_neighbors_with_one_and_forty_shards() {
    for shard_rows in [1_200, 30] {
        let vectors = word_vectors(json!({}), shard_rows).unwrap();
        let dot = |a: &str, b: &str| {
            vectors.vector_of(a).unwrap().iter().zip(vectors.vector_of(b).unwrap()).map(|(a, b)| a * b).sum::<f32>()
        };
        let words: Vec<&str> = vectors.words().iter().map(String::as_str).filter(|word| *word != "the").collect();
        assert_eq!(words.len(), 40);
        for &a in &words {
            for &b in &words {
                let cosine = dot(a, b) / (dot(a, a) * dot(b, b)).sqrt();
                let fits = if a[..2] == b[..2] { cosine > 0.8 } else { cosine < 0.5 };
                assert!(fits, "{a} and {b} in shards of {shard_rows}: {cosine}");
            }
        }
    }
}

#[test]
fn word2vec_enforces_its_limits() {
    assert_eq!(word_vectors(json!({"max_terms": 1}), 600).unwrap().words(), ["the"]);
    for (keys, remedy) in [
        (json!({"min_count": 2401}), "lower `min_count`"),
        (json!({"max_terms": 200_001}), "set it to at most 200000"),
        (json!({"learning_rate": 1.0, "sample": 0.0}), "lower `learning_rate`"),
    ] {
        let error = word_vectors(keys, 1_200).unwrap_err();
        assert!(error.contains(remedy), "{error}");
    }
}
