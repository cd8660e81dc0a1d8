//! Local exchange: hash repartitioning between the threads of one task, through queues in memory.
//!
//! Producers pause while the queues together exceed a limit. That alone could deadlock, because a merge or a join above
//! may need a row of one partition before it reads another. The limit therefore doubles whenever a consumer has waited
//! for [`STALL_TIME`] without any batch being read. Queued batches count against the memory pool and never spill: a
//! query that runs out of memory is repeated in stages.
//!
//! DataFusion's `RepartitionExec` instead buffers whenever any queue is empty, as is usual with a hot key. Each of its
//! queues also takes an equal share of the pool from the sorts and aggregates.

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arrow::array::RecordBatch;
use datafusion::common::{DataFusionError, Result, exec_datafusion_err, resources_datafusion_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
};
use futures::TryStreamExt;
use sheaf_sql_core::unary;
use sheaf_sql_operators::shuffle::partitioner::{HashPartitioner, count_batch_bytes};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

/// The initial limit of the queues, in bytes per partition.
const QUEUE_BYTES: usize = 2 << 20;
/// The time without a batch being read after which the limit may rise.
const STALL_TIME: Duration = Duration::from_millis(20);
/// The time without a batch being read after which a full pool is an error. A consumer may just be spilling.
const MEMORY_WAIT: Duration = Duration::from_secs(3);

type PlanRef = Arc<dyn ExecutionPlan>;
type Queue = mpsc::UnboundedSender<Result<(RecordBatch, QueuedBytes)>>;

/// Repartitions its input by hash. The input starts when the first partition is polled, and stops when all are dropped.
#[derive(Debug)]
pub(crate) struct LocalExchangeExec {
    input: PlanRef,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    properties: Arc<PlanProperties>,
    /// The partitions that have not been executed.
    consumers: Mutex<Vec<Option<Consumer>>>,
    metrics: ExecutionPlanMetricsSet,
}

impl LocalExchangeExec {
    /// Returns the replacement of `node`, if it is a hash repartition that does not merge sorted inputs.
    pub(crate) fn substitute(node: &PlanRef) -> Option<PlanRef> {
        let repartition = node.downcast_ref::<RepartitionExec>().filter(|repartition| !repartition.preserve_order())?;
        let Partitioning::Hash(keys, _) = repartition.partitioning() else { return None };
        Some(Arc::new(Self::new(Arc::clone(repartition.input()), keys.clone(), Arc::clone(node.properties()))))
    }

    fn new(input: PlanRef, keys: Vec<Arc<dyn PhysicalExpr>>, properties: Arc<PlanProperties>) -> Self {
        let partitions = properties.partitioning.partition_count();
        let (queues, receivers): (Vec<Queue>, Vec<_>) = (0..partitions).map(|_| mpsc::unbounded_channel()).unzip();
        let exchange = Arc::new(Exchange {
            input: Arc::clone(&input),
            keys: keys.clone(),
            queues: Mutex::new(queues),
            load: watch::Sender::new(QueueLoad { bytes: 0, limit: partitions * QUEUE_BYTES, waiting_consumers: 0 }),
        });
        let producers = Arc::new(OnceLock::new());
        let to_consumer = |queue| Some(Consumer { queue, exchange: Arc::clone(&exchange), producers: Arc::clone(&producers) });
        let consumers = Mutex::new(receivers.into_iter().map(to_consumer).collect());
        Self { input, keys, properties, consumers, metrics: ExecutionPlanMetricsSet::new() }
    }

    fn with_input(&self, input: PlanRef) -> Result<Self> {
        Ok(Self::new(input, self.keys.clone(), Arc::clone(&self.properties)))
    }
}

impl DisplayAs for LocalExchangeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LocalExchangeExec: partitioning={}", self.properties.partitioning)
    }
}

impl ExecutionPlan for LocalExchangeExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let consumer = self.consumers.lock().unwrap_or_else(PoisonError::into_inner)[partition].take();
        // A nested loop join reads its input again if it does not fit in memory, which needs shuffle files.
        let consumer =
            consumer.ok_or_else(|| resources_datafusion_err!("rows that were exchanged in memory are needed again"))?;
        let rows = MetricBuilder::new(&self.metrics).output_rows(partition);
        let batches = futures::stream::try_unfold(consumer, move |consumer| consumer.receive(Arc::clone(&context)));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.inspect_ok(move |batch| rows.add(batch.num_rows())))))
    }
}

/// The state of all queues. Producers are notified only when a batch is read or the limit rises.
#[derive(Debug)]
struct QueueLoad {
    bytes: usize,
    limit: usize,
    waiting_consumers: usize,
}

/// The memory of a batch, until it is read or its queue is dropped.
#[derive(Debug)]
struct QueuedBytes {
    memory: MemoryReservation,
    load: watch::Sender<QueueLoad>,
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.load.send_modify(|load| load.bytes -= self.memory.size());
    }
}

/// Counts a consumer as waiting until it is dropped.
struct WaitingConsumer<'a>(&'a Exchange);

impl Drop for WaitingConsumer<'_> {
    fn drop(&mut self) {
        self.0.update_silently(|load| load.waiting_consumers -= 1);
    }
}

#[derive(Debug)]
struct Consumer {
    queue: mpsc::UnboundedReceiver<Result<(RecordBatch, QueuedBytes)>>,
    exchange: Arc<Exchange>,
    producers: Arc<OnceLock<AbortOnDropHandle<()>>>,
}

impl Consumer {
    async fn receive(mut self, context: Arc<TaskContext>) -> Result<Option<(RecordBatch, Self)>> {
        self.producers.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self.exchange).run_producers(context))));
        let message = {
            self.exchange.update_silently(|load| load.waiting_consumers += 1);
            let _waiting = WaitingConsumer(&self.exchange);
            self.queue.recv().await
        };
        Ok(message.transpose()?.map(|(batch, _)| (batch, self)))
    }
}

#[derive(Debug)]
struct Exchange {
    input: PlanRef,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The queue of each partition, until the producers start.
    queues: Mutex<Vec<Queue>>,
    load: watch::Sender<QueueLoad>,
}

impl Exchange {
    /// Runs one producer per input partition. The queues close only after all have succeeded, or after an error.
    async fn run_producers(self: Arc<Self>, context: Arc<TaskContext>) {
        let queues = std::mem::take(&mut *self.queues.lock().unwrap_or_else(PoisonError::into_inner));
        let mut producers = JoinSet::new();
        for partition in 0..self.input.output_partitioning().partition_count() {
            producers.spawn(Arc::clone(&self).produce(partition, queues.clone(), Arc::clone(&context)));
        }
        while let Some(finished) = producers.join_next().await {
            if let Err(error) = finished.unwrap_or_else(|error| Err(exec_datafusion_err!("{error}"))) {
                let error = Arc::new(error);
                queues.iter().for_each(|queue| drop(queue.send(Err(DataFusionError::from(&error)))));
                return;
            }
        }
    }

    async fn produce(self: Arc<Self>, partition: usize, queues: Vec<Queue>, context: Arc<TaskContext>) -> Result<()> {
        let reservation = MemoryConsumer::new(format!("exchange[{partition}]")).register(context.memory_pool());
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let mut partitioner = HashPartitioner::new(input, &self.keys, queues.len(), &context);
        while let Some((target, batch)) = partitioner.next_batch().await? {
            let memory = reservation.new_empty();
            let bytes = count_batch_bytes(&batch)?;
            self.reserve(&memory, bytes).await?;
            self.update_silently(|load| {
                // The consumers have caught up, so an earlier stall is over.
                if load.bytes == 0 {
                    load.limit = (load.limit / 2).max(queues.len() * QUEUE_BYTES);
                }
                load.bytes += bytes;
            });
            // Sending fails if the consumer needs no more rows.
            drop(queues[target].send(Ok((batch, QueuedBytes { memory, load: self.load.clone() }))));
            self.wait_for_room().await;
        }
        Ok(())
    }

    /// Reserves the memory of a batch. If sorts have filled the pool, batches pass one at a time beyond its limit.
    async fn reserve(&self, memory: &MemoryReservation, bytes: usize) -> Result<()> {
        let mut changes = self.load.subscribe();
        while let Err(error) = memory.try_grow(bytes) {
            if changes.borrow_and_update().bytes == 0 {
                memory.grow(bytes);
                break;
            }
            if tokio::time::timeout(MEMORY_WAIT, changes.changed()).await.is_err() {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn wait_for_room(&self) {
        let is_full = |load: &QueueLoad| load.bytes > load.limit;
        let mut changes = self.load.subscribe();
        while is_full(&changes.borrow_and_update()) {
            if tokio::time::timeout(STALL_TIME, changes.changed()).await.is_err() {
                self.load.send_if_modified(|load| {
                    let is_stalled = is_full(load) && load.waiting_consumers > 0;
                    if is_stalled {
                        load.limit = 2 * load.bytes;
                    }
                    is_stalled
                });
            }
        }
    }

    fn update_silently(&self, update: impl FnOnce(&mut QueueLoad)) {
        self.load.send_if_modified(|load| {
            update(load);
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array};
    use datafusion::datasource::memory::MemorySourceConfig;
    use datafusion::execution::runtime_env::RuntimeEnvBuilder;
    use datafusion::physical_expr::expressions::Column;
    use datafusion::physical_plan::common::collect;

    use super::*;

    /// Exchanges 16 MiB, and reads one partition to its end before the other. Returns the number of rows.
    async fn read_in_turn(memory: usize) -> Result<usize> {
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..8192));
        let batch = RecordBatch::try_from_iter([("k", column)])?;
        let input = MemorySourceConfig::try_new_exec(&[vec![batch.clone(); 256]], batch.schema(), None)?;
        let partitioning = Partitioning::Hash(vec![Arc::new(Column::new("k", 0))], 2);
        let repartition: PlanRef = Arc::new(RepartitionExec::try_new(input, partitioning)?);
        let exchange = LocalExchangeExec::substitute(&repartition).expect("it is a hash repartition");

        let runtime = RuntimeEnvBuilder::new().with_memory_limit(memory, 1.0).build_arc()?;
        let context = Arc::new(TaskContext::default().with_runtime(runtime));
        let mut batches = collect(exchange.execute(0, Arc::clone(&context))?).await?;
        batches.extend(collect(exchange.execute(1, context)?).await?);
        Ok(batches.iter().map(RecordBatch::num_rows).sum())
    }

    #[tokio::test]
    async fn an_unread_partition_is_buffered_up_to_the_memory_limit() {
        assert_eq!(read_in_turn(32 << 20).await.expect("it fits"), 256 * 8192);
        let error = read_in_turn(1 << 20).await.expect_err("it does not fit");
        assert!(matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)), "{error}");
    }
}
