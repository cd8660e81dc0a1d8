//! Shuffle writer: runs the partitions of a task in parallel, and appends their rows to the task's shuffle file.
//!
//! It takes the place of Ballista's writers, which spill to a file per partition and then copy those files.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::datatypes::{DataType, Schema};
use arrow::ipc::MetadataVersion;
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
use ballista_core::extension::SessionConfigExt;
use ballista_core::serde::protobuf::ShuffleWritePartition;
use datafusion::common::{Result, exec_datafusion_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use sheaf_sql_operators::shuffle::packing::{pack_batch, pack_schema};
use sheaf_sql_operators::shuffle::partitioner::{HashPartitioner, count_batch_bytes};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::shuffle::file::{ShuffleFileId, ShuffleFileWriter};
use crate::shuffle::held_results::HeldResults;

/// The alignment of buffers in bytes, with which readers can use decimals and string views without a copy.
const ALIGNMENT: usize = 16;

/// The assignment of a task's rows to blocks.
pub(crate) enum BlockAssignment {
    /// By the hash of these keys, to this many partitions.
    Hash(Vec<Arc<dyn PhysicalExpr>>, usize),
    /// Each partition of the task is one block, and has this number in its stage.
    PassThrough(Vec<usize>),
}

/// Writes the output of one task.
pub(crate) struct TaskWriter {
    pub(crate) input: Arc<dyn ExecutionPlan>,
    pub(crate) assignment: BlockAssignment,
    pub(crate) file: ShuffleFileId,
    pub(crate) path: PathBuf,
    /// Present if the output is the result of the query.
    pub(crate) results: Option<HeldResults>,
    pub(crate) token: CancellationToken,
    /// The runtime on which the partitions are computed.
    pub(crate) runtime: tokio::runtime::Handle,
}

/// The output that the partitions of a task share.
struct TaskOutput {
    file: ShuffleFileWriter,
    blocks: BTreeMap<usize, ShuffleWritePartition>,
}

/// The encoding of a task's output.
struct ExtentFormat {
    /// The schema in the file.
    schema: Schema,
    options: IpcWriteOptions,
    is_packed: bool,
}

impl ExtentFormat {
    /// Returns an encoder whose buffer holds the schema.
    fn create_encoder(&self) -> Result<StreamWriter<Vec<u8>>> {
        Ok(StreamWriter::try_new_with_options(Vec::new(), &self.schema, self.options.clone())?)
    }
}

impl TaskWriter {
    /// Runs `concurrency` partitions at a time. Returns the blocks that have rows, and the size of the file.
    pub(crate) async fn write(
        self: &Arc<Self>,
        concurrency: usize,
        context: &Arc<TaskContext>,
    ) -> Result<(Vec<ShuffleWritePartition>, u64)> {
        let codec = context.session_config().ballista_config().shuffle_compression_codec()?;
        let options = IpcWriteOptions::try_new(ALIGNMENT, false, MetadataVersion::V5)?.try_with_compression(codec)?;
        let is_packed = codec.is_some();
        let schema = if is_packed { pack_schema(&self.input.schema()) } else { self.input.schema().as_ref().clone() };
        let format = Arc::new(ExtentFormat { schema, options, is_packed });
        let file = ShuffleFileWriter::create(&self.path, format.create_encoder()?.get_ref())?;
        let output = Arc::new(Mutex::new(TaskOutput { file, blocks: BTreeMap::new() }));

        let mut partitions = 0..self.input.output_partitioning().partition_count();
        let mut running = JoinSet::new();
        loop {
            for partition in partitions.by_ref().take(concurrency - running.len()) {
                let write =
                    Arc::clone(self).write_partition(partition, Arc::clone(&format), Arc::clone(&output), Arc::clone(context));
                running.spawn_on(write, &self.runtime);
            }
            let Some(finished) = running.join_next().await else { break };
            finished.map_err(|error| exec_datafusion_err!("{error}"))??;
        }

        let mut output = output.lock().unwrap_or_else(PoisonError::into_inner);
        let file_bytes = output.file.finish()?;
        Ok((std::mem::take(&mut output.blocks).into_values().collect(), file_bytes))
    }

    async fn write_partition(
        self: Arc<Self>,
        input_partition: usize,
        format: Arc<ExtentFormat>,
        output: Arc<Mutex<TaskOutput>>,
        context: Arc<TaskContext>,
    ) -> Result<()> {
        let input = self.input.execute(input_partition, Arc::clone(&context))?;
        let (mut partitioner, first_partition) = match &self.assignment {
            BlockAssignment::Hash(keys, count) => (HashPartitioner::new(input, keys, *count, &context), 0),
            BlockAssignment::PassThrough(numbers) => {
                (HashPartitioner::new(input, &[], 1, &context), numbers.get(input_partition).copied().unwrap_or(input_partition))
            }
        };
        let schema = self.input.schema();
        let has_dictionaries =
            schema.flattened_fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        let mut encoder = format.create_encoder()?;
        let mut results = self.results.as_ref();

        while let Some((offset, batch)) = partitioner.next_batch().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            // An encoder omits the dictionaries that it has written before, which may be in another block.
            if has_dictionaries {
                encoder = format.create_encoder()?;
            }
            encoder.get_mut().clear();
            encoder.write(&if format.is_packed { pack_batch(&batch)? } else { batch.clone() })?;
            let decoded_bytes = count_batch_bytes(&batch)?;
            let partition = first_partition + offset;

            // After one extent has gone to the file, all later ones follow it, which keeps their order.
            results = results.filter(|results| results.try_hold(&self.file, partition, encoder.get_ref(), &self.token));
            let mut output = output.lock().unwrap_or_else(PoisonError::into_inner);
            if results.is_none() {
                output.file.append(partition, encoder.get_ref())?;
            }
            let block = output.blocks.entry(partition).or_insert_with(|| ShuffleWritePartition {
                partition_id: partition as u64,
                file_id: Some(self.file.task),
                ..ShuffleWritePartition::default()
            });
            block.num_batches += 1;
            block.num_rows += batch.num_rows() as u64;
            block.num_bytes += decoded_bytes as u64;
        }
        Ok(())
    }
}
