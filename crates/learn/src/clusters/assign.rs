//! The assignment step of k-means: finds the nearest center of each row in a shard, and sums the rows of each cluster.
//!
//! Distance bounds from the previous iteration let most rows skip the comparison with all centers (Hamerly, "Making
//! k-means even faster", 2010). The bounds never change the result: if rounding could matter, the row is compared with
//! all centers.

use serde::{Deserialize, Serialize};

use super::points::{Block, Centres, PointBlock, Space, not_below_zero, square};
use crate::algorithm::Merge;
use crate::kernels::level::Kernel;
use crate::kernels::{Design, LANES, Level, Vector};

/// The number of rows farthest from their centers that a step keeps, to reinitialize empty clusters.
const FAR: usize = 8;
/// The number of rows whose distances to their own centers are computed together.
const FEW: usize = 4;
/// The target number of coordinates in one chunk of rows.
const TOGETHER: usize = 1 << 14;

/// The per-cluster sums for one set of centers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Assigned {
    /// Σ weight · squared distance.
    pub(super) sse: f64,
    pub(super) weights: Vec<f64>,
    /// The weighted sum of the points of each cluster, concatenated.
    pub(super) sums: Vec<f64>,
    /// The squared distance and coordinates of the rows that are farthest from their centers.
    pub(super) far: Vec<(f64, Vec<f64>)>,
}

pub(super) fn add(left: &mut [f64], right: &[f64]) {
    left.iter_mut().zip(right).for_each(|(l, r)| *l += r);
}

impl Merge for Assigned {
    fn merge(&mut self, right: Self) {
        self.sse += right.sse;
        add(&mut self.weights, &right.weights);
        add(&mut self.sums, &right.sums);
        self.far.extend(right.far);
        self.far.sort_by(|a, b| b.0.total_cmp(&a.0));
        self.far.truncate(FAR);
    }
}

impl Assigned {
    pub(super) fn is_far(&self, square: f64) -> bool {
        self.far.len() < FAR || self.far.last().is_some_and(|(last, _)| square > *last)
    }

    #[cold]
    pub(super) fn keep(&mut self, square: f64, point: Vec<f64>) {
        let place = self.far.partition_point(|(other, _)| *other >= square);
        self.far.insert(place, (square, point));
        self.far.truncate(FAR);
    }
}

/// The assignments and distance bounds that a shard carries from one iteration to the next.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The centers of the previous iteration, relative to the origin and concatenated.
    centres: Vec<f64>,
    /// For each row, its center and a lower bound on the distance to every other center. A negative bound means
    /// unknown.
    rows: Vec<(u32, f32)>,
}

impl Known {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(self.rows.as_slice())
    }
}

/// Assigns each row to the nearest of the concatenated `centers`, and sums the rows of each cluster. `origin` must be
/// the same in all iterations, and 0 for non-numeric features.
///
/// # Panics
/// Panics if the design matrix has no features, or a different number than `space`.
pub(super) fn assign(
    level: Level,
    (space, design, weight): (&Space, &Design<'_>, Option<&[f64]>),
    (centres, origin): (&[f64], &[f64]),
    known: &mut Known,
) -> Assigned {
    let width = design.width;
    assert!(space.width() == width && width > 0, "the design matrix must match the feature space");
    if design.is_all_sparse() {
        return super::sparse::assign(design, weight, centres, origin);
    }
    let moved: Vec<f64> = centres.chunks_exact(width).flat_map(|centre| centre.iter().zip(origin).map(|(c, o)| c - o)).collect();
    let count = moved.len() / width;
    if known.centres.len() != moved.len() || known.rows.len() != design.rows {
        *known = Known { centres: Vec::new(), rows: vec![(0, -1.0); design.rows] };
    }
    let out = Assigned { sse: 0.0, weights: vec![0.0; count], sums: vec![0.0; count * width], far: Vec::new() };
    let bounds = Bounds::new(&moved, &known.centres, (width, design.rows));
    let packed = Centres::new(centres, origin);
    let mut out =
        level.run(Assign { space, design, weight, origin, centres: &moved, packed, bounds, rows: &mut known.rows, out });
    known.centres = moved;
    for (sums, weight) in out.sums.chunks_exact_mut(width).zip(&out.weights) {
        sums.iter_mut().zip(origin).for_each(|(sum, origin)| *sum += weight * origin);
    }
    out
}

/// Distance bounds that follow from the positions of the centers.
struct Bounds {
    /// For each center, a lower bound on the distance to the nearest other center.
    apart: Vec<f64>,
    /// For each center, an upper bound on how far any other center has moved.
    others_moved: Vec<f64>,
    /// The computed squared distances differ from ‖x − c‖² by less than this fraction of ‖x‖² + ‖c‖².
    share: f64,
    /// The largest ‖c‖².
    largest: f64,
}

impl Bounds {
    fn new(centres: &[f64], before: &[f64], (width, rows): (usize, usize)) -> Self {
        // This is well above the rounding error of a dot product of this length.
        let share = 4.0 * (width + 8) as f64 * f64::EPSILON;
        let count = centres.len() / width;
        let each = || centres.chunks_exact(width);
        let mut others_moved = vec![0.0; count];
        for (own, (now, before)) in each().zip(before.chunks_exact(width)).enumerate() {
            let moved = square(now, before).sqrt() * (1.0 + share);
            let others =
                others_moved.iter_mut().enumerate().filter(|(other, most)| *other != own && (moved.is_nan() || moved > **most));
            others.for_each(|(_, most)| *most = moved);
        }
        // The pairwise distances between centers pay off only if there are many rows.
        let mut apart = vec![0.0; count];
        if count * count < rows {
            for (own, (centre, apart)) in each().zip(&mut apart).enumerate() {
                let others = each().enumerate().filter(|(other, _)| *other != own);
                *apart = others.map(|(_, other)| square(centre, other)).fold(f64::INFINITY, f64::min).sqrt() * (1.0 - share);
            }
        }
        let largest = each().map(|centre| centre.iter().map(|c| c * c).sum()).fold(0.0, f64::max);
        Self { apart, others_moved, share, largest }
    }
}

/// The SIMD kernel of the assignment step.
struct Assign<'a> {
    space: &'a Space,
    design: &'a Design<'a>,
    weight: Option<&'a [f64]>,
    origin: &'a [f64],
    /// The centers relative to the origin, concatenated. `packed` holds them in the layout of the distance kernel.
    centres: &'a [f64],
    packed: Centres,
    bounds: Bounds,
    rows: &'a mut [(u32, f32)],
    out: Assigned,
}

/// Working buffers for one chunk of rows.
struct Chunk {
    /// The coordinates of the rows, block by block.
    points: Vec<[f64; LANES]>,
    /// ‖x‖² of each row. The next two fields hold its cluster and its squared distance to that center.
    norms: Vec<f64>,
    clusters: Vec<u32>,
    squares: Vec<f64>,
    /// The rows that must be compared with all centers.
    open: Vec<u32>,
    /// The coordinates of one block of unresolved rows.
    gathered: Vec<[f64; LANES]>,
    /// Their values of ‖c‖²/2 − x·c for all centers.
    all: Vec<[[f64; LANES]; Centres::SIDE_BY_SIDE]>,
}

impl Kernel for Assign<'_> {
    type Output = Assigned;

    #[inline(always)]
    fn run<V: Vector>(mut self) -> Assigned {
        let (width, all) = (self.design.width, self.design.rows);
        let blocks = (TOGETHER / LANES / width).clamp(1, 64);
        let rows = blocks * LANES;
        let mut chunk = Chunk {
            points: vec![[0.0; LANES]; width * blocks],
            norms: vec![0.0; rows],
            clusters: vec![0; rows],
            squares: vec![0.0; rows],
            open: Vec::with_capacity(rows),
            gathered: vec![[0.0; LANES]; width],
            all: vec![[[0.0; LANES]; Centres::SIDE_BY_SIDE]; self.packed.halves.len()],
        };
        for first in (0..all).step_by(rows) {
            let end = all.min(first + rows);
            chunk.open.clear();
            for (block, at) in (first..end).step_by(LANES).enumerate() {
                self.follow(&mut chunk, block, at, LANES.min(end - at));
            }
            for from in (0..chunk.open.len()).step_by(LANES) {
                self.look::<V>(&mut chunk, from, first);
            }
            for (block, at) in (first..end).step_by(LANES).enumerate() {
                self.sum_up(&chunk, block, at, LANES.min(end - at));
            }
        }
        self.out
    }
}

impl Assign<'_> {
    /// Reads a block of rows and computes the distances to their previous centers. Rows whose bounds cannot prove that
    /// this center is still the nearest are marked as unresolved.
    #[inline(always)]
    fn follow(&mut self, chunk: &mut Chunk, block: usize, at: usize, rows: usize) {
        let width = self.design.width;
        let points = &mut chunk.points[block * width..][..width];
        self.space.fill(self.design, self.origin, at, rows, points);
        let mut norms = [0.0; LANES];
        for line in points.iter() {
            for lane in 0..LANES {
                norms[lane] += line[lane] * line[lane];
            }
        }
        chunk.norms[block * LANES..][..LANES].copy_from_slice(&norms);
        let known = &mut self.rows[at..at + rows];
        let (mut clusters, mut lower) = ([0; LANES], [-1.0; LANES]);
        for (lane, (cluster, least)) in known.iter().enumerate() {
            (clusters[lane], lower[lane]) = (*cluster, f64::from(*least));
        }
        let mut squares = own(points, self.centres, &self.packed, &clusters);
        let mut is_open = [true; LANES];
        for lane in 0..LANES {
            let (cluster, doubt) = (clusters[lane] as usize, self.bounds.share * (norms[lane] + self.bounds.largest));
            squares[lane] = not_below_zero(norms[lane] + 2.0 * squares[lane]);
            let kept = lower[lane] - self.bounds.others_moved[cluster];
            let apart = self.bounds.apart[cluster] - (squares[lane] + doubt).sqrt();
            let bound = if kept > apart { kept } else { apart };
            lower[lane] = bound;
            // The negated form also marks the row as unresolved if any value is NaN.
            is_open[lane] = !(lower[lane] > 0.0 && bound * bound > squares[lane] + 2.0 * doubt);
        }
        chunk.clusters[block * LANES..][..LANES].copy_from_slice(&clusters);
        chunk.squares[block * LANES..][..LANES].copy_from_slice(&squares);
        for (lane, known) in known.iter_mut().enumerate() {
            known.1 = rounded_down(lower[lane]);
            if is_open[lane] {
                chunk.open.push((block * LANES + lane) as u32);
            }
        }
    }

    /// Compares one block of unresolved rows with all centers.
    #[inline(always)]
    fn look<V: Vector>(&mut self, chunk: &mut Chunk, from: usize, first: usize) {
        let width = self.design.width;
        let open = &chunk.open[from..chunk.open.len().min(from + LANES)];
        let mut norms = [0.0; LANES];
        for (lane, row) in open.iter().enumerate() {
            let (block, own) = (*row as usize / LANES, *row as usize % LANES);
            norms[lane] = chunk.norms[*row as usize];
            for (line, points) in chunk.gathered.iter_mut().zip(&chunk.points[block * width..][..width]) {
                line[lane] = points[own];
            }
        }
        self.packed.each::<V>(&chunk.gathered, &mut chunk.all);
        let (mut at, mut least, mut next) = ([0; LANES], [f64::INFINITY; LANES], [f64::INFINITY; LANES]);
        for (centre, products) in (0..self.packed.count as u32).zip(chunk.all.as_flattened()) {
            for lane in 0..LANES {
                let square = not_below_zero(norms[lane] + 2.0 * products[lane]);
                let nearer = square < least[lane];
                let farther = if square < next[lane] { square } else { next[lane] };
                next[lane] = if nearer { least[lane] } else { farther };
                at[lane] = if nearer { centre } else { at[lane] };
                least[lane] = if nearer { square } else { least[lane] };
            }
        }
        for (lane, row) in open.iter().enumerate() {
            let row = *row as usize;
            (chunk.clusters[row], chunk.squares[row]) = (at[lane], least[lane]);
            let doubt = self.bounds.share * (norms[lane] + self.bounds.largest);
            self.rows[first + row] = (at[lane], rounded_down((next[lane] - doubt).sqrt()));
        }
    }

    #[inline(always)]
    fn sum_up(&mut self, chunk: &Chunk, block: usize, at: usize, rows: usize) {
        let width = self.design.width;
        let points = &chunk.points[block * width..][..width];
        for lane in 0..rows {
            let (cluster, square) = (chunk.clusters[block * LANES + lane] as usize, chunk.squares[block * LANES + lane]);
            let weight = self.weight.map_or(1.0, |weight| weight[at + lane]);
            self.out.sse += weight * square;
            self.out.weights[cluster] += weight;
            let sums = &mut self.out.sums[cluster * width..][..width];
            if self.weight.is_none() {
                for (sum, line) in sums.iter_mut().zip(points) {
                    *sum += line[lane];
                }
            } else {
                for (sum, line) in sums.iter_mut().zip(points) {
                    *sum += weight * line[lane];
                }
            }
            if weight > 0.0 && self.out.is_far(square) {
                self.out.keep(square, PointBlock::Dense(points).point(self.origin, lane));
            }
        }
    }
}

/// Returns ‖c‖²/2 − x·c for each row of a block and its own center, in the same order of operations as the full
/// distance kernel.
#[inline(always)]
fn own(points: &Block, centres: &[f64], packed: &Centres, clusters: &[u32; LANES]) -> [f64; LANES] {
    let (width, mut out) = (points.len(), [0.0; LANES]);
    for (part, clusters) in clusters.as_chunks::<FEW>().0.iter().enumerate() {
        let mut sums = [0.0; FEW];
        for few in 0..FEW {
            sums[few] = packed.halves.as_flattened()[clusters[few] as usize];
        }
        let [a, b, c, d] = *clusters;
        let [a, b, c, d] = [
            &centres[a as usize * width..],
            &centres[b as usize * width..],
            &centres[c as usize * width..],
            &centres[d as usize * width..],
        ];
        let pairs = a[..width].iter().zip(&b[..width]).zip(c[..width].iter().zip(&d[..width]));
        for (line, ((a, b), (c, d))) in points.iter().zip(pairs) {
            let own = [*a, *b, *c, *d];
            for few in 0..FEW {
                sums[few] -= line[part * FEW + few] * own[few];
            }
        }
        out[part * FEW..][..FEW].copy_from_slice(&sums);
    }
    out
}

/// Rounds a lower bound down to f32. Returns −1 (unknown) if it is NaN or too small.
#[inline(always)]
fn rounded_down(bound: f64) -> f32 {
    let (least, most) = (1e-30, f64::from(f32::MAX));
    if bound >= most {
        f32::MAX
    } else if bound > least {
        (bound * (1.0 - 1e-6)) as f32
    } else {
        -1.0
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::shard::{Column, EncodedShard, Feature, FeatureKind, Schema};

    /// Covers rows at centers, between centers, far away and with missing values, and centers that move a little, a lot
    /// or not at all.
    #[test]
    fn what_is_known_never_shows() {
        let rows = 1_500;
        let value = |i: usize, j: usize| match i % 50 {
            0 => ((i * 31 + j * 17) % 5) as f64,
            1 => 1e30 * (i + j) as f64,
            2 if i % 5 == j => f64::NAN,
            3 => 1e6 + (i * 7 % 11) as f64 / 3.0,
            _ => (i % 9 * 10) as f64 + ((i * 7_919 + j * 104_729) % 1_009) as f64 / 100.0,
        };
        let feature = |j: usize| Feature { name: j.to_string(), kind: FeatureKind::Numeric { shift: 0.5, scale: 2.0 } };
        let schema = Schema { features: (0..3).map(feature).collect(), classes: Vec::new() };
        let columns = (0..3).map(|j| Column::F64((0..rows).map(|i| value(i, j)).collect())).collect();
        let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, ..Default::default() };
        let design = Design::new(&schema, &shard, 0..rows).unwrap();
        let (space, weight) = (Space::of(&schema), (0..rows).map(|i| (i % 3) as f64).collect::<Vec<_>>());
        for count in [1, 5, 12] {
            let mut known = Known::default();
            let mut centres: Vec<f64> = (0..count * 3).map(|i| (i / 3 * 20) as f64).collect();
            for step in 0..12 {
                let mut spared = 0;
                for level in Level::available() {
                    let find = |known: &mut Known| {
                        let found = assign(level, (&space, &design, Some(&weight)), (&centres, &[3.0, -1.0, 0.0]), known);
                        let far: Vec<_> =
                            found.far.iter().flat_map(|(square, point)| std::iter::once(square).chain(point)).collect();
                        let all = found.weights.iter().chain(&found.sums).chain([&found.sse]).chain(far);
                        all.map(|x| x.to_bits()).collect::<Vec<_>>()
                    };
                    assert_eq!(find(&mut known), find(&mut Known::default()), "{count} centres, step {step}, {}", level.name());
                    spared += known.rows.iter().filter(|(_, least)| *least > 0.0).count();
                }
                assert!(spared > rows / 2, "bounds of {spared} rows");
                let moves = [0.0, 0.01, 3.0, 1e-9][step % 4];
                centres.iter_mut().enumerate().for_each(|(i, c)| *c += moves * ((i * 7 % 5) as f64 - 2.0));
            }
        }
    }
}
