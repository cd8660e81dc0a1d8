//! Learning-to-rank dataset (`search-ranking`): a shop's search queries, each with 5 to 60 results graded from 0
//! (irrelevant) to 4 (perfect).
//!
//! The grade follows the document's latent [`SearchDocument::utility`] for the query, which combines text match,
//! popularity, freshness and relative price. Some columns are pure noise, some have missing values, and the scale of
//! the match scores differs between queries.
//!
//! Every value is a function of (seed, query, document).

mod columns;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_numeric::math;

use super::TableGenerator;
use super::sampling::{
    RandomStreams, UniformDraws, exponential, hundredths, normal, poisson, round_half_up, uniform_index, weighted_index,
};

/// Table names.
pub const TABLES: &[&str] = &["results"];

/// Returns the table generator for `rows` queries.
pub fn tables(rows: u64, seed: u64) -> Vec<Box<dyn TableGenerator>> {
    vec![Box::new(ResultTableGenerator { queries: rows, sampler: SearchSampler::new(seed) })]
}

/// Query topics, with their fraction of queries and the weights of freshness and price.
pub const TOPICS: [QueryTopic; 6] = [
    QueryTopic { name: "electronics", share: 0.28, freshness_weight: 0.5, price_weight: 0.6 },
    QueryTopic { name: "clothing", share: 0.24, freshness_weight: 0.3, price_weight: 0.4 },
    QueryTopic { name: "home", share: 0.18, freshness_weight: 0.0, price_weight: 0.5 },
    QueryTopic { name: "books", share: 0.12, freshness_weight: 0.2, price_weight: 0.1 },
    QueryTopic { name: "news", share: 0.10, freshness_weight: 1.2, price_weight: 0.0 },
    QueryTopic { name: "services", share: 0.08, freshness_weight: 0.1, price_weight: 0.3 },
];

/// A query topic.
pub struct QueryTopic {
    /// Value of the `topic` column.
    pub name: &'static str,
    /// Fraction of queries with this topic.
    pub share: f64,
    /// Weight of freshness in the utility.
    pub freshness_weight: f64,
    /// Weight of a low price in the utility.
    pub price_weight: f64,
}

/// Range of the number of documents per query.
pub const DOCUMENTS: Range<u64> = 5..61;
/// Minimum utility for the grades 1, 2, 3 and 4.
const GRADE_THRESHOLDS: [f64; 4] = [0.35, 1.15, 1.95, 2.75];

/// A search query.
#[derive(Debug, Clone, Copy)]
pub struct SearchQuery {
    index: u64,
    /// Index into [`TOPICS`].
    pub topic: usize,
    /// Number of documents retrieved.
    pub documents: u64,
    /// Number of words in the query text.
    word_count: u32,
    /// Number of searches per month.
    volume: f64,
    /// Scale factor of the query's match scores.
    scale: f64,
    /// Median price of the retrieved documents.
    typical_price: f64,
}

/// The latent attributes of a document retrieved for a query.
#[derive(Debug, Clone, Copy)]
pub struct SearchDocument {
    query: SearchQuery,
    /// Zero-based position among the documents of the query.
    position: u64,
    /// Strength of the query's match in the title, from 0 to 1.
    title: f64,
    /// Strength of the match in the body text, from 0 to 1.
    body: f64,
    /// Strength of the match in the anchor text of incoming links, from 0 to 1.
    anchors: f64,
    same_topic: bool,
    /// Popularity as a standard normal score.
    popularity: f64,
    age_days: f64,
    price: f64,
    /// The part of the utility that no column explains.
    noise: f64,
}

impl SearchQuery {
    /// Returns the one-based query ID.
    pub fn id(&self) -> i64 {
        self.index as i64 + 1
    }
}

impl SearchDocument {
    /// Returns the document's latent relevance to its query. The columns only show noisy versions of its components.
    pub fn utility(&self) -> f64 {
        let topic = &TOPICS[self.query.topic];
        let freshness = math::exp(-self.age_days / 60.0) - 0.4;
        let cheapness = math::ln(self.query.typical_price / self.price);
        let text_match = 2.2 * self.title + 1.1 * self.body + 0.5 * self.anchors + 1.2 * self.title * self.body - 2.1;
        let topic_bonus = if self.same_topic { 0.4 } else { -0.9 };
        text_match
            + topic_bonus
            + 0.45 * self.popularity
            + topic.freshness_weight * freshness
            + topic.price_weight * cheapness
            + self.noise
    }

    /// Returns the relevance grade from 0 to 4.
    pub fn grade(&self) -> i32 {
        let utility = self.utility();
        GRADE_THRESHOLDS.iter().filter(|threshold| utility >= **threshold).count() as i32
    }
}

/// Generates queries, documents and their observed features.
pub struct SearchSampler {
    queries: RandomStreams<3>,
    documents: RandomStreams<4>,
    observations: RandomStreams<8>,
}

impl SearchSampler {
    /// Creates a sampler for the given seed.
    pub fn new(seed: u64) -> Self {
        Self {
            queries: RandomStreams::new(seed, "search-ranking queries"),
            documents: RandomStreams::new(seed, "search-ranking documents"),
            observations: RandomStreams::new(seed, "search-ranking what is seen"),
        }
    }

    /// Returns the query with the given zero-based index.
    pub fn query(&self, index: u64) -> SearchQuery {
        let draws = self.queries.at(index);
        let ((topic, documents), (words, volume), (scale, price)) = (draws.pair(0), draws.pair(1), draws.pair(2));
        SearchQuery {
            index,
            topic: weighted_index(TOPICS.iter().map(|t| t.share), 1.0, topic),
            documents: DOCUMENTS.start + uniform_index(DOCUMENTS.end - DOCUMENTS.start, documents),
            word_count: 1 + poisson(1.8, words).min(8),
            volume: round_half_up(math::exp(4.0 + 1.8 * normal(volume))),
            scale: math::exp(2.0 + 0.5 * normal(scale)),
            typical_price: math::exp(3.5 + 1.1 * normal(price)),
        }
    }

    /// Returns the documents retrieved for a query.
    pub fn documents(&self, query: SearchQuery) -> impl Iterator<Item = SearchDocument> + '_ {
        (0..query.documents).map(move |position| self.document(query, position))
    }

    fn document(&self, query: SearchQuery, position: u64) -> SearchDocument {
        let draws = self.documents.at(document_index(query, position));
        let ((title, body), (anchors, topic), (popularity_draw, age), (price, noise)) =
            (draws.pair(0), draws.pair(1), draws.pair(2), draws.pair(3));
        // The body match is correlated with the title match.
        let title = title * title;
        SearchDocument {
            query,
            position,
            title,
            body: 0.5 * title + 0.5 * body,
            anchors: anchors * anchors,
            same_topic: topic < 0.8,
            popularity: normal(popularity_draw),
            age_days: exponential(120.0, age),
            price: query.typical_price * math::exp(0.5 * normal(price)),
            noise: 0.45 * normal(noise),
        }
    }

    fn observation_draws(&self, document: &SearchDocument) -> UniformDraws<'_> {
        self.observations.at(document_index(document.query, document.position))
    }

    /// Returns the row for a document: its label and noisy observed features.
    pub fn observe(&self, document: &SearchDocument) -> SearchResultRow {
        let (draws, query) = (self.observation_draws(document), &document.query);
        // Sixteen independent uniform samples, each of which supplies the noise or the missing-value decision of one
        // column.
        let ((a, b), (c, d), (e, f)) = (draws.pair(0), draws.pair(1), draws.pair(2));
        let ((g, h), (i, j), (k, l)) = (draws.pair(3), draws.pair(4), draws.pair(5));
        let ((m, n), (o, p)) = (draws.pair(6), draws.pair(7));
        let clicks =
            round_half_up(math::exp(2.0 + 0.9 * document.popularity + 0.3 * math::ln(1.0 + query.volume) + 0.6 * normal(c)));
        let reviews = f64::from(poisson(6.0 + 4.0 * math::exp(0.3 * document.popularity), e));
        let rating = (3.7 + 0.6 * document.popularity + 0.4 * normal(f)).clamp(1.0, 5.0);
        SearchResultRow {
            id: document_index(*query, document.position) as i64 + 1,
            query: query.id(),
            grade: document.grade(),
            topic: TOPICS[query.topic].name,
            word_count: query.word_count as i32,
            volume: query.volume,
            title_match: hundredths((document.title + 0.06 * normal(a)).clamp(0.0, 1.0)),
            body_match: hundredths(query.scale * (document.body + 0.07 * normal(b)).max(0.0)),
            anchor_match: hundredths(query.scale * (document.anchors + 0.1 * normal(g)).max(0.0)),
            exact_phrase: document.title > 0.8 && d < 0.7,
            same_topic: document.same_topic != (h < 0.05),
            clicks,
            click_rate: (i > 0.15).then(|| hundredths(100.0 * math::sigmoid(0.7 * document.popularity + 0.5 * normal(j) - 3.0))),
            rating: (reviews >= 4.0).then(|| hundredths(rating)),
            reviews: reviews as i32,
            age_days: (k > 0.06).then(|| round_half_up(document.age_days)),
            price: hundredths(document.price),
            inlinks: round_half_up(exponential(30.0, l)),
            spam_score: hundredths(m * m * m),
            load_ms: round_half_up(80.0 + exponential(200.0, n)),
            length: round_half_up(math::exp(6.0 + 0.8 * normal(o))),
            shelf: uniform_index(50, p) as i32,
        }
    }
}

/// Returns the global index of a document. Each query has a range of 64 indices.
fn document_index(query: SearchQuery, position: u64) -> u64 {
    query.index * 64 + position
}

/// One row of the table: the observed features of a document and its query.
pub struct SearchResultRow {
    id: i64,
    query: i64,
    grade: i32,
    topic: &'static str,
    word_count: i32,
    volume: f64,
    title_match: f64,
    body_match: f64,
    anchor_match: f64,
    exact_phrase: bool,
    same_topic: bool,
    clicks: f64,
    click_rate: Option<f64>,
    rating: Option<f64>,
    reviews: i32,
    age_days: Option<f64>,
    price: f64,
    inlinks: f64,
    spam_score: f64,
    load_ms: f64,
    length: f64,
    /// A random category that is unrelated to the grade.
    shelf: i32,
}

/// Generator of the `results` table. The unit of generation is a query: each index passed to `batch` yields all results
/// of one query.
struct ResultTableGenerator {
    queries: u64,
    sampler: SearchSampler,
}

impl TableGenerator for ResultTableGenerator {
    fn name(&self) -> &'static str {
        TABLES[0]
    }

    fn schema(&self) -> SchemaRef {
        columns::schema()
    }

    fn units(&self) -> u64 {
        self.queries
    }

    fn noun(&self) -> &'static str {
        "queries"
    }

    fn rows_per_unit(&self) -> u64 {
        33
    }

    fn batch(&self, units: Range<u64>) -> anyhow::Result<RecordBatch> {
        let documents = units.flat_map(|index| self.sampler.documents(self.sampler.query(index)));
        columns::batch(&documents.map(|document| self.sampler.observe(&document)).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_sizes_and_grade_distribution_are_in_range() {
        let sampler = SearchSampler::new(7);
        let queries: Vec<SearchQuery> = (0..3_000).map(|index| sampler.query(index)).collect();
        assert!(queries.iter().all(|q| DOCUMENTS.contains(&q.documents) && (1..=9).contains(&q.word_count)));
        let documents: Vec<SearchDocument> = queries.iter().flat_map(|q| sampler.documents(*q)).collect();
        let mean = documents.len() as f64 / queries.len() as f64;
        assert!((31.0..34.0).contains(&mean), "{mean} documents a query");
        let share = |grade: i32| documents.iter().filter(|d| d.grade() == grade).count() as f64 / documents.len() as f64;
        let shares: Vec<f64> = (0..5).map(share).collect();
        assert!(shares[0] > 0.4 && shares[0] < 0.75 && shares.windows(2).all(|s| s[0] > s[1]) && shares[4] > 0.01, "{shares:?}");
        let has_relevant_result = |q: &SearchQuery| sampler.documents(*q).any(|d| d.grade() > 0);
        let relevant_fraction = queries.iter().filter(|q| has_relevant_result(q)).count() as f64 / queries.len() as f64;
        assert!(
            relevant_fraction > 0.97 && relevant_fraction < 1.0,
            "{relevant_fraction} of the queries have something relevant"
        );
    }

    #[test]
    fn rows_are_functions_of_seed_and_query() {
        let rows = |seed: u64, units: Range<u64>| tables(100, seed)[0].batch(units).expect("a batch");
        let full_batch = rows(3, 0..50);
        assert_eq!(
            full_batch.slice(full_batch.num_rows() - rows(3, 40..50).num_rows(), rows(3, 40..50).num_rows()),
            rows(3, 40..50)
        );
        assert_ne!(rows(4, 0..50), full_batch);
    }
}
