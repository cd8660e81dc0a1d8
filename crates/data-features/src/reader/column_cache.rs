//! Cache of the prepared columns that several phases of a job encode in different ways, such as the target.
//!
//! The first phase keeps them in the input cache, so that the others need not open every file or repeat a join.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use sheaf_data_formats::columns::batches::{BATCH_ROWS, new_batch_with_dictionaries};
use sheaf_data_formats::source::DatasetSource;
use sheaf_data_shards::loader::UnitLoader;
use sheaf_data_storage::stores::metadata_cache::{ContentKey, InputCache};

use crate::encoding::EncodingSpec;
use crate::encoding::prepared::PreparedShard;

/// The number of short load units up to which reading them again takes no noticeable time.
const MAX_UNCACHED_UNITS: usize = 64;

/// One reader's access to the cached columns of a dataset.
#[derive(Debug)]
pub(super) struct ColumnCache {
    cache: Arc<InputCache>,
    dataset_key: String,
    reused_columns: BTreeSet<String>,
    needs_row_ids: bool,
}

impl ColumnCache {
    /// Returns `None` if decoding a column again costs no more than the memory to keep it.
    pub(super) fn open(loader: &UnitLoader, encoding: &EncodingSpec) -> Option<Self> {
        let dataset = &loader.dataset;
        let short_units = dataset.units.iter().filter(|unit| unit.source_rows < BATCH_ROWS as u64).count();
        let is_costly = short_units > MAX_UNCACHED_UNITS || !dataset.extras.lookup_tables.is_empty();
        // Materialized rows may come from Python, whose results the key does not identify.
        (is_costly && dataset.source != DatasetSource::Materialized).then(|| Self {
            cache: Arc::clone(loader.stores.input_cache()),
            dataset_key: format!("{} in shards of {}", dataset.cache_key(), dataset.shard_rows),
            reused_columns: encoding.reused_columns.clone(),
            needs_row_ids: encoding.reads_row_ids(),
        })
    }

    /// Offers the reused columns and the row IDs of a shard to the cache.
    pub(super) fn insert(&self, shard: &PreparedShard) {
        let schema = shard.batch.schema_ref();
        let columns: Vec<usize> = self.reused_columns.iter().filter_map(|name| schema.index_of(name).ok()).collect();
        if !columns.is_empty() {
            let batch = shard.batch.project(&columns).expect("the columns are in the schema");
            let bytes = batch.get_array_memory_size() + size_of_val(&shard.row_ids[..]);
            self.cache.insert(self.key(shard.index), Arc::new(PreparedShard { batch, ..shard.clone() }), bytes);
        }
    }

    /// Returns a shard, if all columns of `schema` are cached.
    pub(super) fn get(&self, index: u32, schema: &SchemaRef) -> Option<PreparedShard> {
        let shard: Arc<PreparedShard> = self.cache.get(self.key(index))?.downcast().ok()?;
        if self.needs_row_ids && shard.row_ids.is_empty() {
            return None;
        }
        let columns = schema.fields().iter().map(|field| shard.batch.column_by_name(field.name()).cloned());
        let batch = new_batch_with_dictionaries(schema, columns.collect::<Option<_>>()?, shard.batch.num_rows()).ok()?;
        Some(PreparedShard { index, batch, row_ids: if self.needs_row_ids { shard.row_ids.clone() } else { Vec::new() } })
    }

    fn key(&self, shard: u32) -> ContentKey {
        ContentKey::for_description(&format!("columns of shard {shard} of {}", self.dataset_key))
    }
}
