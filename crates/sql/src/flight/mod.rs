//! SQL on a node: Flight SQL, SQL tickets, and the console's queries.
//!
//! The node keeps no state between calls. Tickets and prepared statements carry their SQL (`handle`), which is
//! planned and authorized again whenever it runs. A compute node also runs the work that is `delegated` to it.

mod console;
mod delegated;
mod handle;
mod metadata;
mod parameters;
mod server_info;

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{Int64Type, Schema, SchemaRef};
use arrow::ipc::writer::IpcWriteOptions;
use arrow_flight::encode::FlightDataEncoderBuilder;
use arrow_flight::error::FlightError;
use arrow_flight::sql::{
    ActionCreatePreparedStatementResult, Command, DoPutPreparedStatementResult, DoPutUpdateResult,
    ProstMessageExt, TicketStatementQuery,
};
use arrow_flight::{
    Action, FlightDescriptor, FlightEndpoint, FlightInfo, PutResult, SchemaAsIpc, SchemaResult,
    Ticket,
};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use tidegate_change::Result;
use tidegate_query::Rows;
use tidegate_rpc::flight::from_json;
use tidegate_rpc::internal::statement_service_server::StatementServiceServer;
use tidegate_rpc::sql::{KIND, MESSAGE, SESSION};
use tidegate_rpc::status::status_of;
use tidegate_server::extension::{
    Extensions, FlightMessages, FlightSql, Mirrors, NodeHandle, SqlCall, is_sql_command,
};

use crate::context::{Context, Engine};
use crate::delegation::StatementLoads;
use crate::dml::AFFECTED_ROWS;
use crate::error::{from_arrow, unsupported};
use crate::execution::Deadline;
use crate::plan::session_state;
use crate::triggers::{RefreshLanes, schedule};
use crate::views::MaterializedViews;
use delegated::DelegationApi;
use handle::{Handle, command_of};

/// Adds SQL to a node.
///
/// # Errors
/// If the directory for temporary files cannot be created.
pub fn install(node: &NodeHandle, extensions: &mut Extensions) -> Result<()> {
    let state = session_state(
        node.embedded().memory().queries(),
        Some(node.embedded().scratch_directory()?.keep()),
    )?;
    let service = Arc::new(Service {
        engine: Arc::new(Engine {
            host: Arc::new(node.clone()),
            state: Arc::new(state),
            views: &MaterializedViews,
        }),
        node: node.clone(),
        mirrors: extensions.mirrors.clone(),
        loads: Arc::default(),
        lanes: Arc::default(),
    });
    if node.config().is_compute() {
        let api = StatementServiceServer::new(DelegationApi(Arc::clone(&service)));
        extensions
            .services
            .add_service(api.max_decoding_message_size(usize::MAX));
    }
    extensions.tasks.push(Box::pin(schedule(
        Engine::clone(&service.engine),
        node.clone(),
        Arc::clone(&service.lanes),
    )));
    node.eraser().refresh_views_with(&service.engine);
    extensions.queries = Some(Arc::<Service>::clone(&service));
    extensions.flight_sql = Some(service);
    Ok(())
}

#[derive(Debug)]
struct Service {
    engine: Arc<Engine>,
    node: NodeHandle,
    mirrors: Option<Arc<dyn Mirrors>>,
    loads: Arc<StatementLoads>,
    lanes: Arc<RefreshLanes>,
}

impl Service {
    fn context(&self, call: SqlCall) -> Context {
        Context {
            deadline: Deadline::after(Some(call.timeout)),
            consistency: call.consistency,
            mirrors: self.mirrors.clone(),
            loads: Some(Arc::clone(&self.loads)),
            ..self.engine.context(call.caller)
        }
    }
}

impl FlightSql for Service {
    /// A statement that writes runs here, because clients need not fetch its result.
    fn info(
        &self,
        call: SqlCall,
        descriptor: FlightDescriptor,
    ) -> BoxFuture<'_, Result<FlightInfo>> {
        Box::pin(async move {
            let (context, command) = (self.context(call), command_of(&descriptor.cmd)?);
            let (schema, ticket) = match Handle::of(&command)? {
                None => (
                    metadata::rows(&context, command).await?.schema(),
                    descriptor.cmd.to_vec(),
                ),
                Some(handle) => {
                    let (schema, handle) = match handle.describe(context.clone()).await? {
                        Some(schema) => (schema, handle.planned_with(context.consistency)),
                        None => {
                            let result = collect(handle.run(context).await?).await?;
                            (result.schema(), Handle::finished(&result)?)
                        }
                    };
                    (
                        schema,
                        TicketStatementQuery {
                            statement_handle: handle.encode_to_vec().into(),
                        }
                        .as_any()
                        .encode_to_vec(),
                    )
                }
            };
            let info = FlightInfo::new()
                .try_with_schema(&schema)
                .map_err(from_arrow)?;
            Ok(info
                .with_descriptor(descriptor)
                .with_endpoint(FlightEndpoint::new().with_ticket(Ticket::new(ticket))))
        })
    }

    fn schema<'a>(
        &'a self,
        call: SqlCall,
        command: &'a [u8],
    ) -> BoxFuture<'a, Result<SchemaResult>> {
        Box::pin(async move {
            let (context, command) = (self.context(call), command_of(command)?);
            let schema = match Handle::of(&command)? {
                None => metadata::rows(&context, command).await?.schema(),
                Some(handle) => handle
                    .describe(context)
                    .await?
                    .ok_or_else(|| unsupported("GetSchema for a statement that writes"))?,
            };
            encoded(&schema)
        })
    }

    fn get<'a>(&'a self, call: SqlCall, ticket: &'a [u8]) -> BoxFuture<'a, Result<FlightMessages>> {
        Box::pin(async move {
            let context = self.context(call);
            if !is_sql_command(ticket) {
                let outcome = context.run_ticket(&from_json("ticket", ticket)?).await?;
                let kind = if outcome.message.is_some() {
                    "status"
                } else {
                    "rows"
                };
                let entries = [
                    (KIND, Some(kind.to_owned())),
                    (MESSAGE, outcome.message),
                    (SESSION, outcome.session),
                ];
                let mut schema = outcome.rows.schema().as_ref().clone();
                schema.metadata.extend(
                    entries
                        .into_iter()
                        .filter_map(|(key, value)| Some((key.to_owned(), value?))),
                );
                return Ok(messages(Arc::new(schema), outcome.rows));
            }
            let command = command_of(ticket)?;
            let rows = match Handle::of(&command)? {
                None => crate::outcome::single(metadata::rows(&context, command).await?),
                Some(handle) => handle.run(context).await?,
            };
            Ok(messages(Arc::clone(rows.schema()), rows))
        })
    }

    fn put<'a>(
        &'a self,
        call: SqlCall,
        command: &'a [u8],
        messages: FlightMessages,
    ) -> BoxFuture<'a, Result<PutResult>> {
        Box::pin(async move {
            let (context, command) = (self.context(call), command_of(command)?);
            let handle = Handle::of(&command)?.ok_or_else(|| not_offered(&command))?;
            let limit = self.node.config().limits.flight_message_bytes.as_length();
            let bound = context
                .deadline
                .bound(Box::pin(handle.bind(messages, limit)))
                .await?;
            if matches!(command, Command::CommandPreparedStatementQuery(_)) {
                let [handle] = bound.as_slice() else {
                    return Err(unsupported("a query with other than one row of parameters"));
                };
                let result = DoPutPreparedStatementResult {
                    prepared_statement_handle: Some(handle.encode_to_vec().into()),
                };
                return Ok(PutResult {
                    app_metadata: result.encode_to_vec().into(),
                });
            }
            let mut record_count = 0_i64;
            for handle in bound {
                let mut rows = handle.run(context.clone()).await?;
                while let Some(batch) = rows.next_batch().await? {
                    let counts = batch
                        .column_by_name(AFFECTED_ROWS)
                        .and_then(|counts| counts.as_primitive_opt::<Int64Type>());
                    record_count =
                        record_count.saturating_add(counts.map_or(0, |counts| counts.value(0)));
                }
            }
            Ok(PutResult {
                app_metadata: DoPutUpdateResult { record_count }.encode_to_vec().into(),
            })
        })
    }

    fn action(
        &self,
        call: SqlCall,
        action: Action,
    ) -> BoxFuture<'_, Result<Option<arrow_flight::Result>>> {
        Box::pin(async move {
            if action.r#type == "ClosePreparedStatement" {
                return Ok(None);
            }
            let refused = || unsupported(&format!("Flight action {}", action.r#type));
            if action.r#type != "CreatePreparedStatement" {
                return Err(refused());
            }
            let handle = Handle::of(&command_of(&action.body)?)?.ok_or_else(refused)?;
            let (parameters, result) = handle.prepare(self.context(call)).await?;
            let bytes = |schema: Option<SchemaRef>| {
                let schema = schema.as_deref().map(encoded).transpose();
                schema.map(|schema| schema.unwrap_or_default().schema)
            };
            let result = ActionCreatePreparedStatementResult {
                prepared_statement_handle: handle.encode_to_vec().into(),
                dataset_schema: bytes(result)?,
                parameter_schema: bytes(parameters)?,
            };
            Ok(Some(arrow_flight::Result::new(
                result.as_any().encode_to_vec(),
            )))
        })
    }
}

fn not_offered(command: &Command) -> tidegate_change::Error {
    unsupported(&format!(
        "Flight SQL {}",
        command.type_url().rsplit('.').next().unwrap_or_default()
    ))
}

fn encoded(schema: &Schema) -> Result<SchemaResult> {
    SchemaAsIpc::new(schema, &IpcWriteOptions::default())
        .try_into()
        .map_err(from_arrow)
}

fn messages(schema: SchemaRef, rows: Rows) -> FlightMessages {
    let batches = rows
        .into_stream_as(Arc::clone(&schema))
        .map_err(|error| FlightError::from(status_of(&error)));
    FlightDataEncoderBuilder::new()
        .with_schema(schema)
        .build(batches)
        .err_into()
        .boxed()
}

/// Bytes of a result that is returned in one piece.
const COLLECTED_BYTES_MAX: usize = 64 << 20;

async fn collect(mut rows: Rows) -> Result<RecordBatch> {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    while let Some(batch) = rows.next_batch().await? {
        for column in batch.columns() {
            bytes += column
                .to_data()
                .get_slice_memory_size()
                .map_err(from_arrow)?;
        }
        if bytes > COLLECTED_BYTES_MAX {
            return Err(unsupported("a result of more than 64 MiB in this call")
                .with_hint("run the query by itself over Flight SQL"));
        }
        batches.push(batch);
    }
    concat_batches(rows.schema(), &batches).map_err(from_arrow)
}
