//! Runs a large statement on a compute node, and exactly once.
//!
//! A node that is lost may have committed the statement, or may be paused and commit it later. Its sender therefore first
//! ends the node's epoch, under which alone the statement may commit. It then sends the statement elsewhere with the same batch
//! id, which either commits or returns the first result.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::{FutureExt, StreamExt};
use tidegate_change::{Code, Digest, Error, Result, SecretPlace};
use tidegate_cluster::metadata::{Epoch, NodeId};
use tidegate_query::Rows;
use tidegate_server::extension::NodeHandle;

use super::Step;
use super::workload::large_write;
use crate::context::Context;
use crate::delegation::{
    CallResult, DelegatedOrder, DelegatedStatement, DelegatedWork, StatementLoads, send,
};
use crate::error::{from_arrow, from_datafusion};
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::sources::ScanTally;
use crate::syntax::statement::Statement;

/// A statement fails after it has lost this many nodes, because it may be what kills them.
const LOSSES_MAX: usize = 3;
/// A node reports another epoch at its first statement, and after each takeover.
const NEW_EPOCHS_MAX: usize = 8;

pub(super) enum StatementPlace {
    Ran(Outcome),
    /// This node must still run it.
    Here,
}

/// Runs a statement on a compute node if it is large. A write that was sent has a retry key afterwards.
pub(super) async fn place(
    context: &Context,
    step: &Step,
    retry_key: &mut Option<(String, Digest)>,
) -> Result<StatementPlace> {
    let (Some(loads), Some(node)) = (&context.loads, context.engine.host.node()) else {
        return Ok(StatementPlace::Here);
    };
    if context.plans_only
        || node
            .embedded()
            .member()
            .state()
            .available_compute()
            .is_empty()
    {
        return Ok(StatementPlace::Here);
    }
    let mut sending = StatementSender {
        context,
        step,
        node,
        loads,
        retry_key: None,
        secret: None,
    };

    if let Statement::Query(query) = &step.located.statement {
        let (mut planner, plan) = Planner::for_reading(context, query).await?;
        if !planner.reads_files {
            let tally = ScanTally::attach(&mut planner.state);
            let rows = planner.result(plan.clone()).await;
            if !tally.close() {
                return Ok(StatementPlace::Ran(Outcome::query(rows?)));
            }
            if let Some(outcome) = sending.run().await? {
                return Ok(StatementPlace::Ran(outcome));
            }
        }
        return Ok(StatementPlace::Ran(Outcome::query(
            planner.result(plan).await?,
        )));
    }

    let Some(write) = large_write(context, node, &step.located.statement).await? else {
        return Ok(StatementPlace::Here);
    };
    let random = &node.embedded().options.random;
    let key =
        retry_key.get_or_insert_with(|| (format!("{:016x}", random.next_u64()), Digest::of(&[])));
    sending.retry_key = Some(key.clone());
    sending.secret = write.secret;
    Ok(sending
        .run()
        .await?
        .map_or(StatementPlace::Here, StatementPlace::Ran))
}

struct StatementSender<'a> {
    context: &'a Context,
    step: &'a Step,
    node: &'a NodeHandle,
    loads: &'a StatementLoads,
    retry_key: Option<(String, Digest)>,
    secret: Option<SecretPlace>,
}

impl StatementSender<'_> {
    /// Returns None if this node must run the statement.
    async fn run(&self) -> Result<Option<Outcome>> {
        let tables = self.node.embedded();
        let now = || std::time::Duration::from_nanos(tables.options.clock.monotonic_ns());
        let mut losses = 0;
        loop {
            let chosen = self.loads.choose(&tables.member().state(), now());
            let Some((delegate, token)) =
                chosen.filter(|(chosen, _)| *chosen != tables.member().node())
            else {
                return Ok(None);
            };
            let (epoch, result) = self.send_to(delegate).await?;
            let error = match result {
                CallResult::Done(outcome) => return Ok(Some(holding(outcome?, token))),
                CallResult::Unsuitable | CallResult::OtherEpoch(_) => return Ok(None),
                CallResult::Lost(error) => error,
            };
            if error.code() == Code::Cancelled {
                self.context.deadline.check_cancelled()?;
            }

            tracing::warn!(node = %delegate, %error, "a compute node failed during a statement");
            self.loads.avoid(delegate, now());
            if let Some(epoch) = epoch.filter(|_| self.step.part.writes) {
                let revoked = tables.coordinator.recovery.revoke(epoch).await;
                revoked.map_err(|cause| {
                    let message = format!(
                        "compute node {delegate} was lost, and may have committed the statement"
                    );
                    Error::new(Code::OutcomeUnknown, message)
                        .with_hint("check the table's history before you run it again")
                        .with_source(cause)
                })?;
            }
            losses += 1;
            if losses == LOSSES_MAX {
                return if self.has_committed() {
                    Ok(None)
                } else {
                    Err(error)
                };
            }
        }
    }

    /// Returns the result, and the epoch under which the node may have worked.
    async fn send_to(&self, delegate: NodeId) -> Result<(Option<Epoch>, CallResult)> {
        let context = self.context;
        let statement = DelegatedStatement {
            caller: context.caller.delegate(),
            sql: self.step.part.sql.clone(),
            line_offset: self.step.part.line_offset,
            number: self.step.number,
            session: context.session.clone(),
            consistency: context
                .consistency
                .map(|consistency| consistency.name().to_owned()),
            // A query has been planned here, and so has waited for its mirrors.
            skips_wait: context.skips_wait || self.step.part.is_query,
            timeout: context.deadline.remaining(),
            retry_key: self.retry_key.clone(),
            job_work: context.job_work.clone(),
            secret: self.secret.clone(),
        };
        let mut order = DelegatedOrder {
            work: DelegatedWork::Statement(Box::new(statement)),
            epoch: self
                .node
                .embedded()
                .member()
                .state()
                .coordinator_epoch(delegate),
        };

        let mut new_epochs = 0;
        loop {
            let call = send(
                self.node,
                delegate,
                &order,
                self.parameters()?,
                &context.warnings,
            );
            match call.boxed().await {
                CallResult::OtherEpoch(epoch) if new_epochs < NEW_EPOCHS_MAX => {
                    order.epoch = Some(epoch);
                }
                result => return Ok((order.epoch, result)),
            }
            new_epochs += 1;
        }
    }

    fn parameters(&self) -> Result<Vec<u8>> {
        if self.context.parameters.is_empty() {
            return Ok(Vec::new());
        }
        let values = self
            .context
            .parameters
            .iter()
            .map(|value| Ok(("", value.to_array()?)));
        let columns = values
            .collect::<Result<Vec<_>, _>>()
            .map_err(from_datafusion)?;
        tidegate_rpc::ipc::encode(&RecordBatch::try_from_iter(columns).map_err(from_arrow)?)
    }

    /// Whether a table has the statement's batch, so that running it again only returns the result.
    fn has_committed(&self) -> bool {
        let Some((id, _)) = &self.retry_key else {
            return false;
        };
        let id = self.step.batch_id(id);
        let state = self.node.embedded().member().state();
        let mut marks = state.tables.values().flat_map(|table| &table.marks);
        marks.any(|mark| mark.id.0 == id)
    }
}

/// Keeps a statement counted until its rows are read.
fn holding(mut outcome: Outcome, token: Arc<()>) -> Outcome {
    let schema = Arc::clone(outcome.rows.schema());
    let batches = outcome.rows.into_stream().inspect(move |_| {
        let _counted = &token;
    });
    outcome.rows = Rows::new(schema, batches);
    outcome
}
