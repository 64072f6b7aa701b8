//! Rows and changes as Arrow streams.

use std::sync::Arc;
use std::time::Duration;

use arrow::ipc::writer::IpcWriteOptions;
use arrow_flight::encode::FlightDataEncoderBuilder;
use arrow_flight::error::FlightError;
use arrow_flight::{
    FlightData, FlightDescriptor, FlightEndpoint, FlightInfo, SchemaAsIpc, SchemaResult, Ticket,
};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::Opened;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::export::rows_of_task;
use tidegate_engine::reader::tickets;
use tidegate_rpc::batch::version_message;
use tidegate_rpc::flight::{
    ErasedKeysTicket, ExportRequest, ExportTicket, ReadTicket, StreamEnd, Ticket as Wanted,
    from_json, to_json,
};
use tidegate_rpc::status::status_of;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Extensions, Request, Status};

use super::table_of;
use crate::services::Answers;
use crate::serving::Serving;
use crate::transport::deadline;

/// A client that stops reading an export for so long loses its turn.
const EXPORT_IDLE_MAX: Duration = Duration::from_secs(300);

/// The rows of a ticket.
pub(super) async fn rows(
    serving: &Serving,
    request: &Request<Ticket>,
) -> Result<Answers<FlightData>> {
    let ticket = &request.get_ref().ticket;
    let opened = if let Ok(ExportTicket { export }) = serde_json::from_slice(ticket) {
        Caller::of(request.extensions())?.require(Permission::Read(&export.table))?;
        deadline::bounded(request.metadata(), exported(serving, export)).await?
    } else if let Ok(ErasedKeysTicket { erased_keys: table }) = serde_json::from_slice(ticket) {
        // The hashes show whether a guessed key was erased, so only a caller who may verify a pipeline gets them.
        Caller::of(request.extensions())?.require(Permission::Monitor)?;
        Caller::of(request.extensions())?.require(Permission::Read(&table))?;
        let work = async {
            let reader = serving.embedded.current_reader().await?;
            Box::pin(tickets::erased_keys(&reader, &table)).await
        };
        let rows = deadline::bounded(request.metadata(), work).await?;
        Opened { rows, until: None }
    } else {
        let wanted: Wanted = from_json("ticket", ticket)?;
        authorize(request.extensions(), &wanted)?;
        let work = async {
            let reader = serving.embedded.current_reader().await?;
            tickets::open(&reader, wanted).await
        };
        deadline::bounded(request.metadata(), work).await?
    };
    let schema = Arc::clone(opened.rows.schema());
    let mut encoder = FlightDataEncoderBuilder::new().with_schema(Arc::clone(&schema));
    if let Some(until) = opened.until {
        let end = StreamEnd {
            until: until.map(version_message),
        };
        encoder = encoder.with_metadata(to_json("the end of a stream", &end)?.into());
    }
    let rows = opened.rows.into_stream_as(schema);
    let messages = encoder.build(rows.map_err(|error| FlightError::from(status_of(&error))));
    Ok(messages.map_err(Status::from).boxed())
}

/// The files of an export, which keeps its turn until they are sent.
async fn exported(serving: &Serving, request: ExportRequest) -> Result<Opened> {
    let (turn, files) = serving.export_files(request).await?;
    let schema = Arc::clone(files.schema());
    let (mut files, (sender, pieces)) = (files.into_stream(), mpsc::channel(1));
    let mut running = JoinSet::new();
    running.spawn(async move {
        let _held = turn;
        while let Some(piece) = files.try_next().await? {
            sender
                .send_timeout(piece, EXPORT_IDLE_MAX)
                .await
                .map_err(|_| {
                    let seconds = EXPORT_IDLE_MAX.as_secs();
                    Error::new(
                        Code::TimedOut,
                        format!("the client received nothing of the export for {seconds} s"),
                    )
                })?;
        }
        Ok(())
    });
    Ok(Opened {
        rows: rows_of_task(schema, pieces, running),
        until: None,
    })
}

/// How a version of a table, or what a ticket in a command asks for, is read.
pub(super) async fn flight_info(
    serving: &Serving,
    request: &Request<FlightDescriptor>,
) -> Result<FlightInfo> {
    authorize(request.extensions(), &wanted(request.get_ref())?)?;
    let work = info(serving, request.get_ref());
    deadline::bounded(request.metadata(), work).await
}

async fn info(serving: &Serving, descriptor: &FlightDescriptor) -> Result<FlightInfo> {
    let reader = serving.embedded.current_reader().await?;
    let wanted = match wanted(descriptor)? {
        Wanted::Read(ticket) => Wanted::Read(tickets::pinned(&reader, ticket).await?),
        other => other,
    };
    let opened = tickets::open(&reader, wanted.clone()).await?;
    let ticket = Ticket::new(to_json("a ticket", &wanted)?);
    FlightInfo::new()
        .try_with_schema(opened.rows.schema())
        .map(|info| {
            info.with_descriptor(descriptor.clone())
                .with_endpoint(FlightEndpoint::new().with_ticket(ticket))
        })
        .map_err(|e| Error::internal("failed to encode the schema").with_source(e))
}

/// The columns of a table, or of what a ticket in a command asks for.
pub(super) async fn schema(
    serving: &Serving,
    request: &Request<FlightDescriptor>,
) -> Result<SchemaResult> {
    let work = async {
        let wanted = wanted(request.get_ref())?;
        Caller::of(request.extensions())?.require(Permission::Inspect(table_in(&wanted)))?;
        tickets::open(&serving.embedded.current_reader().await?, wanted).await
    };
    let opened = deadline::bounded(request.metadata(), work).await?;
    let options = IpcWriteOptions::default();
    SchemaAsIpc::new(opened.rows.schema(), &options)
        .try_into()
        .map_err(|e: arrow::error::ArrowError| {
            Error::internal("failed to encode the schema").with_source(e)
        })
}

/// The tables that the caller may read.
pub(super) async fn flights(
    serving: &Serving,
    extensions: &Extensions,
) -> Result<Answers<FlightInfo>> {
    let caller = Caller::of(extensions)?;
    let serving = serving.clone();
    let names: Vec<String> = serving
        .embedded
        .current_reader()
        .await?
        .names_after(None)
        .filter(|name| caller.allows(Permission::Read(name)))
        .map(str::to_owned)
        .collect();
    let infos = futures::stream::iter(names).then(move |name| {
        let serving = serving.clone();
        async move {
            let descriptor = FlightDescriptor::new_path(vec![name]);
            let info = info(&serving, &descriptor).await;
            info.map_err(|e| status_of(&e))
        }
    });
    Ok(infos.boxed())
}

/// Shuffle tickets share `DoGet` with clients, so the gate cannot restrict them to nodes.
pub(super) fn authorize_shuffle(serving: &Serving, extensions: &Extensions) -> Result<()> {
    let caller = Caller::of(extensions)?;
    serving
        .peers
        .require(extensions)
        .map_err(|error| caller.deny("", error))
}

fn authorize(extensions: &Extensions, wanted: &Wanted) -> Result<()> {
    Caller::of(extensions)?.require(Permission::Read(table_in(wanted)))
}

fn table_in(wanted: &Wanted) -> &str {
    match wanted {
        Wanted::Read(ticket) => &ticket.table,
        Wanted::Changes(ticket) => &ticket.table,
        Wanted::Stream(ticket) => &ticket.table,
        Wanted::Rejects(ticket) => &ticket.table,
    }
}

/// A path is a table at its newest version, a command is a ticket.
fn wanted(descriptor: &FlightDescriptor) -> Result<Wanted> {
    if !descriptor.cmd.is_empty() {
        return from_json("command", &descriptor.cmd);
    }
    Ok(Wanted::Read(ReadTicket {
        table: table_of(descriptor)?,
        ..ReadTicket::default()
    }))
}
