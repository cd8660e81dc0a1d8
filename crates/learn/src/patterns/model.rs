//! The frequent patterns that were mined, and the association rules that follow from them.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::interner::StringInterner;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::{PatternList, PatternSyntax, index_items, remove_item};

/// Frequent itemsets or sequences, with their counts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PatternModel {
    pub(crate) syntax: PatternSyntax,
    pub(crate) min_confidence: f64,
    pub(crate) rows: u64,
    /// The frequent items in byte order.
    pub(crate) items: Vec<String>,
    /// The patterns of each length from 1, and the number of rows that contain each.
    pub(crate) levels: Vec<(PatternList, Vec<u64>)>,
}

/// A pattern's level, and its index within the level.
type PatternId = (usize, usize);

struct AssociationRule {
    antecedent: PatternId,
    consequent: u32,
    count: u64,
    confidence: f64,
}

impl PatternModel {
    fn list_patterns(&self) -> impl Iterator<Item = PatternId> {
        self.levels.iter().enumerate().flat_map(|(level, (_, counts))| (0..counts.len()).map(move |index| (level, index)))
    }

    fn count(&self, (level, index): PatternId) -> u64 {
        self.levels[level].1[index]
    }

    fn list_itemsets(&self, (level, index): PatternId) -> Vec<Vec<&str>> {
        let itemsets = self.levels[level].0.get(index).chunk_by(|_, next| next & 1 == 0);
        itemsets.map(|tokens| tokens.iter().map(|token| self.items[*token as usize / 2].as_str()).collect()).collect()
    }

    /// Returns the rules that reach the minimum confidence, the most confident first. Sequences have none.
    fn derive_rules(&self) -> Vec<AssociationRule> {
        let mut rules = Vec::new();
        for (level, index) in self.list_patterns().filter(|(level, _)| *level > 0 && !self.syntax.is_sequential()) {
            let (pattern, count) = (self.levels[level].0.get(index), self.count((level, index)));
            for (position, token) in pattern.iter().enumerate() {
                for antecedent in self.levels[level - 1].0.find(&remove_item(pattern, position)).map(|index| (level - 1, index)) {
                    let confidence = count as f64 / self.count(antecedent) as f64;
                    rules.extend((confidence >= self.min_confidence).then_some(AssociationRule {
                        antecedent,
                        consequent: token / 2,
                        count,
                        confidence,
                    }));
                }
            }
        }
        rules.sort_by(|a, b| b.confidence.total_cmp(&a.confidence).then(b.count.cmp(&a.count)));
        rules
    }
}

struct PatternScorer {
    model: PatternModel,
    index: StringInterner,
    /// The consequent and the confidence of the rules of each antecedent.
    rules: BTreeMap<PatternId, Vec<(u32, f64)>>,
}

impl PatternScorer {
    /// Returns the prediction and its score, or `None` for a null.
    fn predict_row(&self, shard: &EncodedShard, row: usize) -> Option<(String, f64)> {
        let (model, syntax) = (&self.model, &self.model.syntax);
        let (pairs, mut matches) =
            (syntax.parse(shard.columns.first()?.byte_value(row)?, |item| self.index.find(item.as_bytes())), Vec::new());
        for (level, (patterns, _)) in model.levels.iter().enumerate().take(pairs.len()) {
            patterns.for_each_match(&pairs, &mut |index| matches.push((level, index)));
        }
        if syntax.is_sequential() {
            let Some(best) = matches.into_iter().rev().max_by_key(|id| (id.0, model.count(*id))) else {
                return Some(Default::default());
            };
            let itemsets: Vec<String> = model.list_itemsets(best).iter().map(|items| items.join(&syntax.separator)).collect();
            return Some((itemsets.join(&syntax.itemset_separator), model.count(best) as f64 / model.rows as f64));
        }
        let mut confidences = BTreeMap::<u32, f64>::new();
        for (item, confidence) in matches.iter().filter_map(|id| self.rules.get(id)).flatten() {
            if pairs.binary_search(&(*item, 0)).is_err() {
                confidences.entry(*item).and_modify(|best| *best = best.max(*confidence)).or_insert(*confidence);
            }
        }
        let mut consequents = Vec::from_iter(confidences);
        consequents.sort_by(|a, b| b.1.total_cmp(&a.1));
        let names: Vec<&str> = consequents.iter().map(|(item, _)| model.items[*item as usize].as_str()).collect();
        Some((names.join(&syntax.separator), consequents.first().map_or(0.0, |(_, confidence)| *confidence)))
    }
}

impl ModelScorer for PatternScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        rows.map(|row| self.predict_row(shard, row).map_or(f64::NAN, |(_, score)| score)).collect()
    }

    fn link(&self, _: &mut [f64]) {}

    fn predict_text(&self, shard: &EncodedShard, rows: Range<usize>) -> Option<Vec<Option<String>>> {
        Some(rows.map(|row| self.predict_row(shard, row).map(|(text, _)| text)).collect())
    }
}

impl ModelTag for PatternModel {
    const TAG: &'static str = "patterns";
}

impl ModelKind for PatternModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Patterns
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let is_valid = |(length, (patterns, counts)): (usize, &(PatternList, Vec<u64>))| {
            (patterns.length, patterns.tokens.len()) == (length, length * counts.len())
                && patterns.tokens.iter().all(|token| *token as usize / 2 < self.items.len())
        };
        let has_all_items = self.levels.first().is_some_and(|(_, counts)| counts.len() == self.items.len());
        check_shape(schema.features.len() == 1 && has_all_items && (1..).zip(&self.levels).all(is_valid))
    }

    fn create_scorer(&self, _: SimdLevel, _: &EncodedSchema) -> Box<dyn ModelScorer> {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        self.derive_rules()
            .into_iter()
            .for_each(|rule| rules.entry(rule.antecedent).or_default().push((rule.consequent, rule.confidence)));
        Box::new(PatternScorer { model: self.clone(), index: index_items(&self.items), rules })
    }

    fn tables<'a>(&'a self, _: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let (mut patterns, support): (Vec<_>, _) =
            (self.list_patterns().collect(), move |count: u64| count as f64 / self.rows as f64);
        patterns.sort_by_key(|id| std::cmp::Reverse(self.count(*id)));
        if self.syntax.is_sequential() {
            let rows =
                patterns.into_iter().map(move |id| json!([self.list_itemsets(id), self.count(id), support(self.count(id))]));
            return vec![ModelTable::new("sequences", &["sequence", "count", "support"], rows)];
        }
        let itemsets =
            patterns.into_iter().map(move |id| json!([self.list_itemsets(id)[0], self.count(id), support(self.count(id))]));
        let rules = self.derive_rules().into_iter().map(move |AssociationRule { antecedent, consequent, count, confidence }| {
            let lift = confidence / support(self.count((0, consequent as usize)));
            json!([self.list_itemsets(antecedent)[0], self.items[consequent as usize], confidence, lift, support(count)])
        });
        vec![
            ModelTable::new("itemsets", &["items", "count", "support"], itemsets),
            ModelTable::new("rules", &["antecedent", "consequent", "confidence", "lift", "support"], rules),
        ]
    }
}
