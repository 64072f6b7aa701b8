//! Runs the statements and refreshes that other nodes send to this compute node.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::Cancellation;
use tidegate_cluster::metadata::{Epoch, State};
use tidegate_engine::monitoring::metrics;
use tidegate_rpc::internal::statement_service_server::StatementService;
use tidegate_rpc::internal::{RunStatementRequest, RunStatementResponse};
use tidegate_rpc::status::status_of;
use tidegate_server::grpc_methods;
use tonic::{Extensions, Request, Response, Status};

use super::{Service, messages};
use crate::context::Context;
use crate::delegation::{
    DelegatedOrder, DelegatedStatement, DelegatedWork, OrderReport, from_json, to_json,
};
use crate::error::from_datafusion;
use crate::execution::Deadline;
use crate::outcome::Outcome;
use crate::script::run::parse_delegated;

type StatementResponses = BoxStream<'static, Result<RunStatementResponse, Status>>;

#[derive(Debug)]
pub(super) struct DelegationApi(pub(super) Arc<Service>);

impl StatementService for DelegationApi {
    type RunStatementStream = StatementResponses;

    grpc_methods! {
        DelegationApi:
        fn run_statement(RunStatementRequest) -> StatementResponses;
    }
}

impl DelegationApi {
    async fn run_statement(
        &self,
        request: Request<RunStatementRequest>,
    ) -> Result<Response<StatementResponses>, Status> {
        let (_, extensions, request) = request.into_parts();
        let held = self.0.node.delay_drain();
        let responses = self.run(request, &extensions).boxed().await;
        let responses = responses.map_err(|error| status_of(&error));
        let code = responses
            .as_ref()
            .map_or_else(Status::code, |_| tonic::Code::Ok);
        metrics().count_rpc("RunStatement", &format!("{code:?}"));
        let responses = responses?.inspect(move |_| {
            let _until_the_last_row = &held;
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn run(
        &self,
        request: RunStatementRequest,
        extensions: &Extensions,
    ) -> Result<StatementResponses> {
        let Service {
            engine,
            node,
            lanes,
            ..
        } = &*self.0;
        if node.is_stopping() {
            return Err(Error::new(Code::Unavailable, "the node is shutting down"));
        }
        let order: DelegatedOrder = from_json(&request.order)?;
        match order.work {
            DelegatedWork::Statement(statement) => {
                self.statement(*statement, order.epoch, &request.parameters, extensions)
                    .await
            }
            DelegatedWork::Refresh {
                view,
                versions,
                is_slow,
            } => {
                let refresh =
                    lanes.refresh(&engine.as_delegate(node, None), view, versions, is_slow);
                Ok(responses(Outcome::status(
                    node.run(refresh).await?.unwrap_or_default(),
                )?))
            }
        }
    }

    async fn statement(
        &self,
        statement: DelegatedStatement,
        expected: Option<Epoch>,
        parameters: &[u8],
        extensions: &Extensions,
    ) -> Result<StatementResponses> {
        let Service {
            engine,
            node,
            mirrors,
            ..
        } = &*self.0;
        let step = parse_delegated(&statement).await?;
        if statement
            .secret
            .is_some_and(|secret| secret.read().is_err())
        {
            return Ok(stream::iter([report(&OrderReport::Unsuitable)]).boxed());
        }
        let mut epoch = None;
        if step.part.writes {
            let live = *epoch.insert(node.embedded().cluster().live_epoch().await?);
            if epoch != expected {
                return Ok(stream::iter([report(&OrderReport::OtherEpoch(live))]).boxed());
            }
        }

        let mut context = Context {
            session: statement.session,
            deadline: Deadline::after(statement.timeout),
            consistency: statement.consistency.map(|name| name.parse()).transpose()?,
            skips_wait: statement.skips_wait,
            mirrors: mirrors.clone(),
            retry_key: statement.retry_key,
            ..engine
                .as_delegate(node, epoch)
                .context(statement.caller.admit(extensions)?)
        };
        if !parameters.is_empty() {
            let row = tidegate_rpc::ipc::decode(parameters)?;
            let values = row
                .columns()
                .iter()
                .map(|column| ScalarValue::try_from_array(column, 0));
            context.parameters = values.collect::<Result<_, _>>().map_err(from_datafusion)?;
        }

        // The sender waits for the outcome of a write that is cancelled, so it cannot just close the call.
        let cancellation = context
            .deadline
            .cancellation
            .insert(Cancellation::default())
            .clone();
        let must_stop = |state: &State| {
            let mut stopping = state.jobs.unfinished().filter(|job| job.must_stop);
            stopping
                .find(|job| Some(&job.request.work) == statement.job_work.as_ref())
                .map(drop)
        };
        let mut run = context.run(vec![step]).boxed();
        let outcome = tokio::select! {
            outcome = &mut run => outcome,
            () = node.embedded().member().when(must_stop) => {
                cancellation.cancel();
                run.await
            }
        };
        Ok(responses(outcome?))
    }
}

fn report(report: &OrderReport) -> Result<RunStatementResponse, Status> {
    Ok(RunStatementResponse {
        report: to_json(report).map_err(|error| status_of(&error))?,
        ..RunStatementResponse::default()
    })
}

fn responses(outcome: Outcome) -> StatementResponses {
    let Outcome {
        rows,
        message,
        session,
        warnings,
    } = outcome;
    let started = report(&OrderReport::Started { message, session });
    let data = messages(Arc::clone(rows.schema()), rows).map_ok(|data| RunStatementResponse {
        report: String::new(),
        data_header: data.data_header,
        data_body: data.data_body,
    });
    let ended = stream::once(async move { report(&OrderReport::Ended(warnings.all())) });
    stream::iter([started]).chain(data).chain(ended).boxed()
}
