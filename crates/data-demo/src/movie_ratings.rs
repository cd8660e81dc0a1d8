//! Recommender dataset (`movie-ratings`): users rate the movies that they watched with 1 to 5 stars.
//!
//! Users and movies have latent factors, whose dot product is the user's affinity for the movie. A user is offered
//! movies according to a long-tailed popularity, and mostly watches those with a high affinity. Both the stars and the
//! choice of movies therefore show the user's taste.
//!
//! Every value is a function of (seed, number of users, user).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::datatypes::{DataType, SchemaRef};
use sheaf_numeric::math;

use super::TableGenerator;
use super::arrays::{self, ints, longs};
use super::sampling::{RandomStreams, UniformDraws, normal, round_half_up};

/// Table names.
pub const TABLES: &[&str] = &["ratings"];

/// The genres, one for each latent factor.
const GENRES: [&str; 8] = ["action", "animation", "comedy", "documentary", "drama", "horror", "romance", "scifi"];
/// The maximum number of movies that are offered to a user.
const MAX_OFFERS: u64 = 4_096;
/// The offset of the Zipf-Mandelbrot law: the popularity of a movie is proportional to `1 / (rank + offset)`.
const POPULARITY_OFFSET: f64 = 20.0;

/// Returns the table generator for `users` users.
pub fn tables(users: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    vec![Box::new(RatingTableGenerator::new(users, seed))]
}

struct LatentMovie {
    /// The genre and a number, such as `comedy-17`.
    key: String,
    factors: [f64; GENRES.len()],
    /// The number of stars that the movie gets above the average.
    quality: f64,
}

impl LatentMovie {
    fn sample(index: u64, draws: &UniformDraws<'_>) -> Self {
        let genre = index as usize % GENRES.len();
        let mut factors = sample_factors(draws).map(|factor| 0.2 * factor);
        factors[genre] += 0.8;
        Self { key: format!("{}-{}", GENRES[genre], index + 1), factors, quality: 0.4 * normal(draws.uniform(GENRES.len())) }
    }
}

fn sample_factors(draws: &UniformDraws<'_>) -> [f64; GENRES.len()] {
    std::array::from_fn(|slot| normal(draws.uniform(slot)))
}

struct RatingRow {
    user: u64,
    movie: usize,
    stars: i32,
}

/// Generator of the `ratings` table. The unit of generation is a user.
struct RatingTableGenerator {
    users: u64,
    /// The movies in descending order of popularity.
    movies: Vec<LatentMovie>,
    tastes: RandomStreams<9>,
    offers: RandomStreams<2>,
}

impl RatingTableGenerator {
    fn new(users: u64, seed: u64) -> Self {
        let streams = RandomStreams::<9>::new(seed, "movie-ratings movies");
        let movie_count = (users / 5).clamp(400, 100_000);
        Self {
            users,
            movies: (0..movie_count).map(|index| LatentMovie::sample(index, &streams.at(index))).collect(),
            tastes: RandomStreams::new(seed, "movie-ratings users"),
            offers: RandomStreams::new(seed, "movie-ratings offers"),
        }
    }

    /// Returns the ratings of a user: at least one, and at most one for each movie.
    fn sample_ratings(&self, user: u64) -> Vec<RatingRow> {
        let user_draws = self.tastes.at(user);
        let (taste, (activity, generosity)) = (sample_factors(&user_draws), user_draws.pair(GENRES.len()));
        let offer_count = (math::exp(5.0 + 0.8 * normal(activity)) as u64).clamp(20, MAX_OFFERS);
        let log_range = math::ln(1.0 + self.movies.len() as f64 / POPULARITY_OFFSET);
        let (mut watched, mut rows) = (BTreeSet::new(), Vec::new());
        for offer in 0..offer_count {
            let draws = self.offers.at(user * MAX_OFFERS + offer);
            let (popularity, choice) = draws.pair(0);
            let rank = POPULARITY_OFFSET * (math::exp(popularity * log_range) - 1.0);
            let movie = (rank as usize).min(self.movies.len() - 1);
            let affinity: f64 = taste.iter().zip(&self.movies[movie].factors).map(|(a, b)| a * b).sum();
            if (offer == 0 || choice < math::sigmoid(2.5 * affinity - 2.0)) && watched.insert(movie) {
                let expected = 2.9 + 0.7 * affinity + self.movies[movie].quality + 0.3 * normal(generosity);
                let stars = round_half_up(expected + 0.5 * normal(draws.uniform(1))).clamp(1.0, 5.0) as i32;
                rows.push(RatingRow { user, movie, stars });
            }
        }
        rows
    }
}

impl TableGenerator for RatingTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[0]
    }

    fn schema(&self) -> SchemaRef {
        arrays::schema(&[
            ("user_id", DataType::Int64, false),
            ("movie", DataType::Utf8, false),
            ("stars", DataType::Int32, false),
        ])
    }

    fn units(&self) -> u64 {
        self.users
    }

    fn noun(&self) -> &'static str {
        "users"
    }

    fn rows_per_unit(&self) -> u64 {
        42
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        let rows: Vec<RatingRow> = units.flat_map(|user| self.sample_ratings(user)).collect();
        let movies: ArrayRef =
            Arc::new(StringArray::from_iter_values(rows.iter().map(|row| self.movies[row.movie].key.as_str())));
        let columns = vec![longs(rows.iter().map(|row| row.user as i64 + 1)), movies, ints(rows.iter().map(|row| row.stars))];
        Ok(RecordBatch::try_new(self.schema(), columns)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_unique_and_popularity_is_skewed() {
        let generator = RatingTableGenerator::new(10_000, 7);
        let rows: Vec<RatingRow> = (0..500).flat_map(|user| generator.sample_ratings(user)).collect();
        assert_eq!(rows.iter().map(|row| (row.user, row.movie)).collect::<BTreeSet<_>>().len(), rows.len());
        assert_eq!(rows.iter().map(|row| row.stars).collect::<BTreeSet<_>>(), BTreeSet::from([1, 2, 3, 4, 5]));
        let in_top_tenth = rows.iter().filter(|row| row.movie < generator.movies.len() / 10).count();
        assert!(3 * in_top_tenth > rows.len(), "{in_top_tenth} of {}", rows.len());
    }
}
