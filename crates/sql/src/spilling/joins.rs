//! A hash join that spills to disk if its build side does not fit in memory.
//!
//! The build side is read first. If it fits, DataFusion's join runs as planned. Otherwise both sides are split into
//! buckets by their keys, and the same join runs on each pair. Equal keys share a bucket, so the result is correct for
//! all kinds of joins. A pair that is still too large is split again.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DataFusionError, JoinType, Result, resources_err};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryReservation, UnboundedMemoryPool,
};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{
    ExecutionPlan, ExecutionPlanProperties, Partitioning, execute_stream,
};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::buckets::{Bucket, Side, held_bytes};
use super::{Batches, Plan, in_place_of, part_of};

/// A join may hold rows while no more than this part of the pool is in use. The operators above it need the rest.
const POOL_PERCENT_MAX: usize = 50;
/// However full the pool is, a join may take one part in this many. It would otherwise split its rows without end.
const GUARANTEED_PARTS: usize = 16;
/// Four splits give 65,536 buckets. One that is still too large has few keys, which no split separates.
const SPLITS_MAX: u32 = 4;

/// Adds the checks that a join needs while it runs, and returns other operators as they are.
type Prepare = dyn Fn(Plan) -> Result<Plan> + Send + Sync;

/// Replaces a hash join. Returns None for other operators.
pub(crate) fn spilling_join(
    node: &Plan,
    prepare: impl Fn(Plan) -> Result<Plan> + Send + Sync + 'static,
) -> Result<Option<Plan>> {
    let Some(planned) = node.downcast_ref::<HashJoinExec>() else {
        return Ok(None);
    };
    // `subqueries` expands every other form of `NOT IN`.
    if planned.null_aware && (planned.on().len() > 1 || planned.filter().is_some()) {
        return Ok(None);
    }

    let join = Arc::new(Join {
        planned: planned.builder().build()?,
        prepare: Box::new(prepare),
    });
    let shared = SharedStart::default();
    let open = move |partition, context: Arc<TaskContext>| {
        let (started, partition) = match join.planned.mode {
            PartitionMode::Partitioned => (Arc::clone(&join).start(Some(partition), &context), 0),
            _ => (shared.take(&join, &context), partition),
        };
        let rows = async move {
            let plan = started.await.map_err(DataFusionError::Shared)?;
            let batches = plan.execute(partition, context)?;
            Result::<_>::Ok(holding(batches.boxed(), plan))
        };
        Ok(stream::once(rows).try_flatten().boxed())
    };
    Ok(Some(in_place_of(node, open)))
}

/// Reads a build side, and then gives the plan that joins it.
type Started = Shared<BoxFuture<'static, Result<Plan, Arc<DataFusionError>>>>;

/// The start of a join whose partitions have the same build side, and how many of them have taken it.
#[derive(Default)]
struct SharedStart(Mutex<Option<(Started, usize)>>);

impl SharedStart {
    /// The last partition removes it, so that the build side is freed when their streams end.
    fn take(&self, join: &Arc<Join>, context: &Arc<TaskContext>) -> Started {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = || (Arc::clone(join).start(None, context), 0);
        let (started, taken) = slot.take().unwrap_or_else(first);
        if taken + 1 < join.partitions() {
            *slot = Some((started.clone(), taken + 1));
        }
        started
    }
}

struct Join {
    planned: HashJoinExec,
    prepare: Box<Prepare>,
}

impl Join {
    fn partitions(&self) -> usize {
        self.planned.properties().partitioning.partition_count()
    }

    /// Starts one partition that has its own build side, or else all partitions.
    fn start(self: Arc<Self>, partition: Option<usize>, context: &Arc<TaskContext>) -> Started {
        let plan = self.plan(partition, Arc::clone(context));
        plan.map(|plan| plan.map_err(Arc::new)).boxed().shared()
    }

    async fn plan(
        self: Arc<Self>,
        partition: Option<usize>,
        context: Arc<TaskContext>,
    ) -> Result<Plan> {
        let left = self.planned.left();
        let right = self.planned.right();
        let mut build = left.execute(partition.unwrap_or(0), Arc::clone(&context))?;
        // The probe side reserves its memory in the statement's pool, whichever context the join has.
        let probe = match partition {
            Some(number) => part_of(right, right.execute(number, Arc::clone(&context))?.boxed()),
            None => {
                let input = Arc::clone(right);
                let context = Arc::clone(&context);
                in_place_of(right, move |number, _| {
                    Ok(input.execute(number, Arc::clone(&context))?.boxed())
                })
            }
        };

        let memory = Memory::new(&context, partition.map_or(1, |_| self.partitions()));
        let mut held = Vec::new();
        let mut bytes = 0;
        let mut fits = true;
        while fits && let Some(batch) = build.try_next().await? {
            bytes += held_bytes(&batch)?;
            fits = memory.reserve(bytes);
            held.push(Ok(batch));
        }

        if fits {
            let join = self.with_inputs(part_of(left, stream::iter(held).boxed()), probe)?;
            let join = (self.prepare)(Arc::new(join))?;
            let running = Arc::clone(&join);
            let context = unlimited(&context);
            return Ok(in_place_of(&join, move |number, _| {
                let _reserved = &memory;
                Ok(running.execute(number, Arc::clone(&context))?.boxed())
            }));
        }

        let spilled = Arc::new(Spilled {
            join: Arc::clone(&self),
            memory,
            context: Arc::clone(&context),
        });
        let build = stream::iter(held).chain(build).boxed();
        let rows = spilled.split_and_join(build, execute_stream(probe, context)?.boxed(), 0);
        self.as_planned(rows, partition.is_none())
    }

    /// The join of other inputs, of which the first has one partition.
    fn with_inputs(&self, build: Plan, probe: Plan) -> Result<HashJoinExec> {
        let join = self
            .planned
            .builder()
            .with_new_children(vec![build, probe])?;
        let join = join.with_partition_mode(PartitionMode::CollectLeft);
        join.reset_state().recompute_properties().build()
    }

    /// Gives the rows of all buckets the partitions, the order and the limit that later operators rely on.
    fn as_planned(&self, rows: Batches, has_all_partitions: bool) -> Result<Plan> {
        let planned = self.planned.builder().build_exec()?;
        let mut plan = part_of(&planned, rows);
        if has_all_partitions && self.partitions() > 1 {
            let partitioning = match planned.output_partitioning() {
                Partitioning::UnknownPartitioning(count) => Partitioning::RoundRobinBatch(*count),
                other => other.clone(),
            };
            plan = Arc::new(RepartitionExec::try_new(plan, partitioning)?);
        }
        if let Some(order) = planned.output_ordering() {
            plan = Arc::new(SortExec::new(order.clone(), plan).with_preserve_partitioning(true));
        }
        if let Some(rows) = planned.fetch() {
            plan = Arc::new(LocalLimitExec::new(plan, rows));
        }
        Ok(plan)
    }
}

/// A join whose build side did not fit.
struct Spilled {
    join: Arc<Join>,
    /// It is kept from one bucket to the next, or the operators above would take it.
    memory: Memory,
    context: Arc<TaskContext>,
}

impl Spilled {
    fn split_and_join(self: Arc<Self>, build: Batches, probe: Batches, depth: u32) -> Batches {
        let pairs = async move {
            let planned = &self.join.planned;
            let (left_keys, right_keys) = planned.on().iter().cloned().unzip();
            // DataFusion builds the smaller side, which may be the subquery of `NOT IN`.
            let keeps_right = matches!(
                planned.join_type(),
                JoinType::RightAnti | JoinType::RightMark
            );
            let left = Side {
                schema: planned.left().schema(),
                keys: left_keys,
                is_excluded: planned.null_aware && keeps_right,
            };
            let right = Side {
                schema: planned.right().schema(),
                keys: right_keys,
                is_excluded: planned.null_aware && !keeps_right,
            };
            let left = left.split(build, depth, &self.context).await?;
            let right = right.split(probe, depth, &self.context).await?;

            let pairs = stream::iter(left.into_iter().zip(right));
            let rows =
                pairs.map(move |(left, right)| Arc::clone(&self).join(left, right, depth + 1));
            Result::<_>::Ok(rows.try_flatten())
        };
        stream::once(pairs).try_flatten().boxed()
    }

    /// Joins a pair of buckets. The smaller one is held, so a frequent key on one side does no harm.
    fn join(self: Arc<Self>, left: Bucket, right: Bucket, depth: u32) -> Result<Batches> {
        let planned = &self.join.planned;
        let swaps = right.bytes < left.bytes && !planned.null_aware;
        if !self
            .memory
            .reserve(if swaps { right.bytes } else { left.bytes })
        {
            if depth == SPLITS_MAX {
                return resources_err!("both sides of a join have too many rows with the same key");
            }
            return Ok(self.split_and_join(left.read(), right.read(), depth));
        }

        let left = part_of(planned.left(), left.read());
        let right = part_of(planned.right(), right.read());
        let join = self.join.with_inputs(left, right)?;
        let join = join.builder().with_fetch(None).build()?;
        let join: Plan = if swaps {
            join.swap_inputs(PartitionMode::CollectLeft)?
        } else {
            Arc::new(join)
        };
        let join = join.transform_up(|node| (self.join.prepare)(node).map(Transformed::yes))?;
        let rows = join.data.execute(0, unlimited(&self.context))?;
        Ok(holding(rows.boxed(), self))
    }
}

/// The memory of one build side. DataFusion's join does not reserve it again.
struct Memory {
    reservation: MemoryReservation,
    context: Arc<TaskContext>,
    /// The build sides of the join that are held concurrently.
    builds: usize,
}

impl Memory {
    fn new(context: &Arc<TaskContext>, builds: usize) -> Self {
        Self {
            reservation: MemoryConsumer::new("rows of a join").register(context.memory_pool()),
            context: Arc::clone(context),
            builds,
        }
    }

    /// Grows the reservation to so many bytes, if the pool allows it.
    fn reserve(&self, bytes: usize) -> bool {
        let pool = self.context.memory_pool();
        let missing = bytes.saturating_sub(self.reservation.size());
        let is_allowed = match pool.memory_limit() {
            MemoryLimit::Finite(limit) => {
                missing == 0
                    || bytes <= limit / GUARANTEED_PARTS / self.builds
                    || pool.reserved() + missing <= limit / 100 * POOL_PERCENT_MAX
            }
            MemoryLimit::Infinite | MemoryLimit::Unknown => true,
        };
        if is_allowed {
            self.reservation.grow(missing);
        }
        is_allowed
    }
}

/// The same context with a pool that refuses nothing.
fn unlimited(context: &TaskContext) -> Arc<TaskContext> {
    let runtime = RuntimeEnv {
        memory_pool: Arc::new(UnboundedMemoryPool::default()),
        ..RuntimeEnv::clone(&context.runtime_env())
    };
    let context = TaskContext::default()
        .with_session_config(context.session_config().clone())
        .with_runtime(Arc::new(runtime));
    Arc::new(context)
}

/// Keeps a value until the rows end, or are dropped.
fn holding(batches: Batches, value: impl Send + 'static) -> Batches {
    let end = stream::once(async move { drop(value) });
    batches.chain(end.filter_map(|()| async { None })).boxed()
}
