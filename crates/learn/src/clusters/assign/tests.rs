//! Tests of the k-means kernels against plain loops in `f64`, with every instruction set.
#![expect(clippy::unwrap_used, reason = "tests")]

use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::philox::RandomStream;

use super::*;
use crate::clusters::nearest::{SquaredDistanceBounds, update_nearest};
use crate::clusters::screening::CenterScreen;

/// The last tile is incomplete.
const ROWS: usize = 3 * TILE_ROWS + 7;
/// Enough centers for distance bounds.
const MANY_CENTERS: usize = MIN_BOUNDED_CENTERS + 13;

/// A shard, and the same rows as plain points.
struct Dataset {
    schema: EncodedSchema,
    shard: EncodedShard,
    points: Vec<Vec<f64>>,
    weights: Option<Vec<f64>>,
    origin: Vec<f64>,
}

impl Dataset {
    fn new(rows: usize) -> Self {
        Self {
            schema: EncodedSchema::default(),
            shard: EncodedShard { rows, bounds: [0, rows, rows, rows], ..Default::default() },
            points: vec![Vec::new(); rows],
            weights: None,
            origin: Vec::new(),
        }
    }

    fn numeric(rows: usize, width: usize, value: impl Fn(usize, usize) -> f64) -> Self {
        Self::new(rows).with_numbers(width, [0.0, 1.0], value)
    }

    fn add_column(&mut self, kind: FeatureKind, column: EncodedColumn, coordinates: impl Fn(usize) -> Vec<f64>) {
        self.origin.extend(vec![0.0; kind.width()]);
        self.schema.features.push(EncodedFeature { name: self.origin.len().to_string(), kind });
        self.shard.columns.push(column);
        self.points.iter_mut().enumerate().for_each(|(i, point)| point.extend(coordinates(i)));
    }

    /// Adds numeric columns, in `f32` where that is lossless.
    fn with_numbers(mut self, width: usize, [shift, scale]: [f64; 2], value: impl Fn(usize, usize) -> f64) -> Self {
        for j in 0..width {
            let values: Vec<f64> = (0..self.shard.rows).map(|i| value(i, j)).collect();
            let column = match values.iter().all(|x| f64::from(*x as f32) == *x) {
                true => EncodedColumn::F32(values.iter().map(|x| *x as f32).collect()),
                false => EncodedColumn::F64(values.clone().into()),
            };
            self.add_column(FeatureKind::Numeric { shift, scale }, column, |i| vec![(values[i] - shift) * scale]);
        }
        self
    }

    /// Adds a column with three categories, which some rows lack.
    fn with_categories(mut self) -> Self {
        let kind = FeatureKind::Categorical { names: ["a", "b", "c"].map(String::from).to_vec() };
        let column = EncodedColumn::Code((0..self.shard.rows as u32).map(|i| i % 4).collect());
        self.add_column(kind, column, |i| (0..3).map(|j| f64::from(i % 4 == j)).collect());
        self
    }

    fn with_sparse_column(mut self) -> Self {
        let value = |i: usize, j: usize| if (i + j * j).is_multiple_of(4) { noise(i, j) as f32 } else { 0.0 };
        let mut offsets = vec![0];
        let mut entries = Vec::new();
        for i in 0..self.shard.rows {
            entries.extend((0..9).map(|j| (j as u32, value(i, j))).filter(|(_, x)| *x != 0.0));
            offsets.push(entries.len() as u32);
        }
        let coordinates = |i: usize| (0..9).map(|j| f64::from(value(i, j))).collect();
        self.add_column(FeatureKind::Sparse { width: 9 }, EncodedColumn::sparse(offsets, entries), coordinates);
        self
    }

    /// Adds weights, a third of which are 0.
    fn with_weights(self) -> Self {
        Self { weights: Some((0..self.shard.rows).map(|i| (i % 3) as f64 * (1.1 + noise(i, 99))).collect()), ..self }
    }

    fn with_origin(self, origin: &[f64]) -> Self {
        Self { origin: origin.to_vec(), ..self }
    }

    fn design(&self) -> DesignMatrix<'_> {
        DesignMatrix::new(&self.schema, &self.shard, 0..self.shard.rows).unwrap()
    }

    fn weight(&self, row: usize) -> f64 {
        self.weights.as_ref().map_or(1.0, |weights| weights[row])
    }

    fn assign(
        &self,
        level: SimdLevel,
        centers: &[f64],
        detail: AssignmentDetail,
        cache: &mut AssignmentCache,
    ) -> ClusterAssignment {
        let rows = (&FeatureSpace::from_schema(&self.schema), &self.design(), self.weights.as_deref());
        assign_rows(level, rows, (centers, &self.origin), detail, cache)
    }

    /// The assignment step as a plain loop.
    fn assign_plainly(&self, centers: &[f64]) -> ClusterAssignment {
        let width = self.origin.len();
        let is_sparse = self.design().is_all_sparse();
        let mut out = ClusterAssignment {
            sse: 0.0,
            weights: vec![0.0; centers.len() / width],
            sums: vec![0.0; centers.len()],
            farthest_rows: Vec::new(),
        };
        let centers = subtract(centers, &self.origin);
        for (row, point) in self.points.iter().enumerate() {
            let point = subtract(point, &self.origin);
            let (cluster, expanded_square) = find_plainly(&point, &centers);
            let mut squares = [0.0; 4];
            for (j, (x, c)) in point.iter().zip(&centers[cluster * width..]).enumerate() {
                out.sums[cluster * width + j] += self.weight(row) * x;
                squares[j % 4] += (x - c) * (x - c);
            }
            let direct_square = ((squares[0] + squares[2]) + (squares[1] + squares[3])).min(f64::INFINITY);
            let square = if is_sparse { expanded_square } else { direct_square };
            out.weights[cluster] += self.weight(row);
            out.sse += self.weight(row) * square;
            if self.weight(row) > 0.0 {
                out.farthest_rows.push((square, point.iter().zip(&self.origin).map(|(x, origin)| origin + x).collect()));
            }
        }
        out.farthest_rows.sort_by(|a, b| b.0.total_cmp(&a.0));
        out.farthest_rows.truncate(8);
        out.sums.iter_mut().enumerate().for_each(|(i, sum)| *sum += out.weights[i / width] * self.origin[i % width]);
        out
    }
}

/// Returns a pseudorandom number in [−1, 1).
fn noise(i: usize, j: usize) -> f64 {
    2.0 * RandomStream::new(1, "test", j as u64, 0).uniform(i as u128) - 1.0
}

fn subtract(points: &[f64], origin: &[f64]) -> Vec<f64> {
    points.iter().zip(origin.iter().cycle()).map(|(x, origin)| x - origin).collect()
}

/// Returns the first of the nearest centers, and the squared distance ‖x‖² + 2·(‖c‖²/2 − x·c) to it.
fn find_plainly(point: &[f64], centers: &[f64]) -> (usize, f64) {
    let norm = point.iter().fold(0.0, |sum, x| sum + x * x);
    let mut nearest = (0, f64::INFINITY);
    for (index, center) in centers.chunks(point.len()).enumerate() {
        let half_norm = center.iter().fold(0.0, |sum, c| sum + 0.5 * c * c);
        let square = norm + 2.0 * point.iter().zip(center).fold(half_norm, |sum, (x, c)| sum - x * c);
        let square = if square < 0.0 { 0.0 } else { square };
        if square < nearest.1 {
            nearest = (index, square);
        }
    }
    nearest
}

/// Returns the bits of the values. Those of a NaN are unspecified.
fn bits<'a>(values: impl IntoIterator<Item = &'a f64>) -> Vec<Option<u64>> {
    values.into_iter().map(|x| (!x.is_nan()).then_some(x.to_bits())).collect()
}

fn assert_matches(found: &ClusterAssignment, expected: &ClusterAssignment, detail: AssignmentDetail, case: &str) {
    assert_eq!(bits(&found.weights), bits(&expected.weights), "weights of {case}");
    assert_eq!(bits(&found.sums), bits(&expected.sums), "sums of {case}");
    let distance_bits = |assignment: &ClusterAssignment| {
        let farthest = assignment.farthest_rows.iter().flat_map(|(square, point)| std::iter::once(square).chain(point));
        bits(farthest.chain([&assignment.sse]))
    };
    if detail == AssignmentDetail::Distances {
        assert_eq!(distance_bits(found), distance_bits(expected), "distances of {case}");
    } else {
        let is_close = (found.sse - expected.sse).abs() <= 1e-7 * expected.sse + f64::MIN_POSITIVE;
        assert!(is_close || bits([&found.sse]) == bits([&expected.sse]), "loss of {case}: {} for {}", found.sse, expected.sse);
        assert!(found.farthest_rows.is_empty(), "farthest rows of {case}");
    }
}

/// Checks a series of assignment steps, with a cache for each instruction set. The centers move by each displacement
/// in turn. Returns the caches and the last centers.
fn check_steps(name: &str, data: &Dataset, mut centers: Vec<f64>, displacements: &[f64]) -> (Vec<AssignmentCache>, Vec<f64>) {
    let levels = SimdLevel::available();
    let mut caches: Vec<_> = levels.iter().map(|_| AssignmentCache::default()).collect();
    for (step, displacement) in displacements.iter().enumerate() {
        centers.iter_mut().enumerate().for_each(|(i, c)| *c += displacement * ((i * 7 % 5) as f64 - 2.0));
        let expected = data.assign_plainly(&centers);
        let detail = if step % 3 == 1 { AssignmentDetail::Distances } else { AssignmentDetail::Sums };
        for (level, cache) in levels.iter().zip(&mut caches) {
            let case = format!("{name}, {} centers, step {step}, {}", expected.weights.len(), level.name());
            assert_matches(&data.assign(*level, &centers, detail, cache), &expected, detail, &case);
        }
    }
    (caches, centers)
}

/// Returns datasets that are hard for the screen and the bounds, each with the scale of the distances between its rows.
fn hard_datasets() -> Vec<(String, Dataset, f64)> {
    let unit_vector = |i: usize, j: usize| noise(i, j) / (0..9).map(|j| noise(i, j) * noise(i, j)).sum::<f64>().sqrt();
    let mixed = Dataset::new(ROWS).with_numbers(2, [0.5, 3.0], noise).with_categories().with_sparse_column().with_weights();
    let far_groups = |i: usize, j: usize| noise(i, j) + 1e5 * (i % 2) as f64;
    let mut datasets: Vec<_> = [
        ("ties", Dataset::numeric(ROWS, 3, |i, j| (4.0 * noise(i, j)).round()).with_origin(&[0.1, 0.0, -0.3])),
        ("duplicates", Dataset::numeric(ROWS, 2, |i, j| noise(i % 5, j)).with_weights()),
        ("one feature", Dataset::numeric(ROWS, 1, noise)),
        ("single precision", Dataset::numeric(ROWS, 17, |i, j| f64::from(noise(i, j) as f32)).with_weights()),
        ("a large offset", Dataset::numeric(ROWS, 2, |i, j| 1e9 + noise(i, j)).with_origin(&[1e9, 1e9 + 0.25])),
        ("an offset without an origin", Dataset::numeric(ROWS, 2, |i, j| 1e7 + noise(i, j))),
        ("distant groups", Dataset::numeric(ROWS, 2, far_groups).with_origin(&[5e4, 5e4])),
        ("cosine distance", Dataset::numeric(ROWS, 9, unit_vector)),
        ("mixed columns", mixed),
        ("sparse columns", Dataset::new(ROWS).with_sparse_column().with_weights()),
    ]
    .map(|(name, data)| (name.to_string(), data, 1.0))
    .into();
    // Squares or values underflow or overflow, in `f32` or in `f64`.
    for scale in [1e-162, 1e-44, 1e-22, 1e-14, 7e14, 1.5e19, 3e38, 1e154] {
        datasets.push((format!("scale {scale:e}"), Dataset::numeric(ROWS, 2, |i, j| scale * noise(i, j)), scale));
    }
    datasets
}

#[test]
fn assignment_matches_a_plain_loop() {
    for (name, data, scale) in hard_datasets() {
        for count in [1, 7, MANY_CENTERS] {
            check_steps(&name, &data, data.points[..count].concat(), &[0.0, 1e-9 * scale, 2e-3 * scale, 0.3 * scale]);
        }
    }
}

/// The rows lie between two centers, off the middle by less or more than the rounding error of `f32`.
#[test]
fn screening_does_not_decide_near_ties() {
    for width in [2, 40] {
        let center = |index: usize, j: usize| 3.0 + noise(index, j);
        let value = |i: usize, j: usize| {
            let fraction = 0.5 + noise(i, 100) * [0.0, 1e-12, 1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3][i % 8];
            fraction * center(i % 3, j) + (1.0 - fraction) * center((i + 1) % 3, j)
        };
        let centers = (0..3 * width).map(|i| center(i / width, i % width)).collect();
        check_steps("near ties", &Dataset::numeric(4 * ROWS, width, value), centers, &[0.0]);
    }
}

/// Covers rows at centers, between centers, far away and with missing values, and centers that move a little, a lot
/// or not at all.
#[test]
fn cached_bounds_do_not_change_the_result() {
    let rows = 1_500;
    let value = |i: usize, j: usize| match i % 50 {
        0 => ((i * 31 + j * 17) % 5) as f64,
        1 => 1e30 * (i + j) as f64,
        2 if i % 5 == j => f64::NAN,
        3 => 1e6 + (i * 7 % 11) as f64 / 3.0,
        _ => (i % 9 * 10) as f64 + ((i * 7_919 + j * 104_729) % 1_009) as f64 / 100.0,
    };
    let data = Dataset::new(rows).with_numbers(3, [0.5, 2.0], value).with_weights().with_origin(&[3.0, -1.0, 0.0]);
    for count in [1, 5, 12, MANY_CENTERS] {
        let centers = (0..count * 3).map(|i| (i / 3 * 20) as f64).collect();
        let (caches, centers) = check_steps("outliers", &data, centers, &[0.0, 0.0, 0.01, 3.0, 0.3, 0.3, 1e-9]);
        for mut cache in caches {
            if count < MIN_BOUNDED_CENTERS {
                assert_eq!(cache.bytes(), 0, "few centers need no state per row");
                continue;
            }
            let unresolved = cache.bounds.move_centers(&CenterSearch::new(SimdLevel::detect(), &centers, &data.origin), rows);
            assert!(unresolved.len() < rows / 4, "{} rows are unresolved", unresolved.len());
        }
    }
}

#[test]
fn initialization_matches_a_plain_loop() {
    for (name, data, _) in hard_datasets() {
        let space = FeatureSpace::from_schema(&data.schema);
        let width = space.width();
        // A round has no candidates if every row equals an earlier one.
        let rounds = [0..1, 1..8, 8..8, 8..20];
        let mut expected = (vec![0; ROWS], vec![f64::INFINITY; ROWS]);
        for round in rounds.clone() {
            let centers = data.points[round.clone()].concat();
            let origin = space.mean_center(&centers);
            let centers = subtract(&centers, &origin);
            for (row, point) in data.points.iter().enumerate() {
                let (index, square) = find_plainly(&subtract(point, &origin), &centers);
                if square < expected.1[row] {
                    (expected.0[row], expected.1[row]) = ((round.start + index) as u32, square);
                }
            }
        }
        let mut expected_sums = vec![0.0; 20 * width];
        for (row, (point, index)) in data.points.iter().zip(&expected.0).enumerate() {
            expected_sums[*index as usize * width..].iter_mut().zip(point).for_each(|(sum, x)| *sum += data.weight(row) * x);
        }
        for level in SimdLevel::available() {
            let mut found = (vec![0; ROWS], vec![f64::INFINITY; ROWS]);
            for round in rounds.clone() {
                let centers = data.points[round.clone()].concat();
                update_nearest(level, (&space, &data.design()), (&centers, round.start as u32), (&mut found.0, &mut found.1));
            }
            assert_eq!((&found.0, bits(&found.1)), (&expected.0, bits(&expected.1)), "{name}, {}", level.name());
            let (sums, _) = sum_by_cluster(level, (&space, &data.design(), data.weights.as_deref()), &found.0, 20);
            assert_eq!(bits(&sums), bits(&expected_sums), "{name}, {}", level.name());
        }
    }
}

/// Returns the points of some rows as a tile.
fn to_tile(points: &[Vec<f64>]) -> Vec<[f64; TILE_ROWS]> {
    (0..points[0].len()).map(|j| std::array::from_fn(|row| points[row][j])).collect()
}

#[test]
fn search_bounds_enclose_the_true_distances() {
    for (name, data, _) in hard_datasets() {
        let centers = &data.points[..12];
        let points: Vec<_> = data.points[..TILE_ROWS].iter().map(|point| subtract(point, &data.origin)).collect();
        for level in SimdLevel::available() {
            let mut search = CenterSearch::new(level, &centers.concat(), &data.origin);
            let mut bounds = SquaredDistanceBounds::default();
            let clusters = search.find_nearest(&to_tile(&points), Some(&mut bounds));
            for (index, center) in centers.iter().enumerate() {
                for (row, point) in points.iter().enumerate() {
                    let square: f64 = subtract(point, &subtract(center, &data.origin)).iter().map(|x| x * x).sum();
                    let is_outside = match clusters[row] as usize == index {
                        true => square > bounds.upper[row],
                        false => square < bounds.lower[row],
                    };
                    assert!(!is_outside, "{name}, row {row}, center {index}, {}", level.name());
                }
            }
        }
    }
}

/// A kernel that counts the rows of a tile that screening decides.
struct CountCertain<'a>(&'a mut CenterScreen, &'a Tile);

impl SimdKernel for CountCertain<'_> {
    type Output = usize;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> usize {
        let screened = self.0.screen::<V::F32>(self.1, &mut BlockPrefetcher::default());
        (0..TILE_ROWS).filter(|row| screened.is_certain(*row)).count()
    }
}

#[test]
fn screening_decides_almost_all_rows_despite_a_distant_center() {
    let data = Dataset::numeric(11 * TILE_ROWS, 16, |i, j| if i == 0 { 1e4 } else { noise(i, j) });
    let centers = ClusterTable::from_centers(&data.points[..20].concat(), &data.origin);
    let half_norms: Vec<f64> = centers.points().map(|center| center.iter().map(|c| 0.5 * c * c).sum()).collect();
    let mut screen = CenterScreen::new(&centers, &half_norms);
    for level in SimdLevel::available() {
        let tiles = data.points.chunks(TILE_ROWS).skip(1);
        let certain: usize = tiles.map(|points| level.run(CountCertain(&mut screen, &to_tile(points)))).sum();
        assert!(certain >= 10 * TILE_ROWS - 3, "{certain} rows with {}", level.name());
    }
}
