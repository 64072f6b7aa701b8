//! The released methods that return the types of Arrow 59. They decode the same messages as their successors.

use std::fmt;
use std::sync::Arc;

use arrow_59::array::{RecordBatch, RecordBatchOptions};
use arrow_59::datatypes::SchemaRef;
use arrow_flight::FlightData;
use arrow_flight_59::decode::{DecodedPayload, FlightDataDecoder};
use arrow_flight_59::error::FlightError;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use tidegate_change::{Result, TableVersion};
use tidegate_rpc::flight::{ExportRequest, Ticket};
use tidegate_rpc::sql::{MESSAGE, SESSION, SqlTicket};
use tonic::Streaming;

use super::{invalid_data, last_version, missing_schema};
use crate::client::Client;

/// A [`crate::BatchStream`] in the types of Arrow 59.
pub struct RowStream {
    /// The columns.
    pub schema: SchemaRef,
    /// For a stream reader: the version that the rows reach, if there was anything to read.
    pub until: Option<TableVersion>,
    /// The rows.
    pub batches: BoxStream<'static, Result<RecordBatch>>,
}

impl fmt::Debug for RowStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowStream")
            .field("schema", &self.schema)
            .field("until", &self.until)
            .finish_non_exhaustive()
    }
}

/// A [`crate::SqlOutput`] in the types of Arrow 59.
#[derive(Debug)]
pub struct SqlResult {
    /// The rows of a query, or a summary of any other statement.
    pub rows: RowStream,
    /// What the statement did; None for a query.
    pub message: Option<String>,
    /// The session to run the next statement in.
    pub session: Option<String>,
}

impl Client {
    /// [`Self::fetch_rows`] for Arrow 59.
    ///
    /// # Errors
    /// The same as that method.
    pub async fn rows(&self, ticket: &Ticket) -> Result<RowStream> {
        self.decode_59(self.row_frames(ticket).await?).await
    }

    /// [`Self::fetch_export`] for Arrow 59.
    ///
    /// # Errors
    /// The same as that method.
    pub async fn export(&self, export: ExportRequest) -> Result<RowStream> {
        self.decode_59(self.export_frames(export).await?).await
    }

    /// [`Self::fetch_erased_keys`] for Arrow 59.
    ///
    /// # Errors
    /// The same as that method.
    pub async fn erased_keys(&self, table: &str) -> Result<RowStream> {
        self.decode_59(self.erased_key_frames(table).await?).await
    }

    /// [`Self::run_sql`] for Arrow 59.
    ///
    /// # Errors
    /// The same as that method.
    pub async fn sql(&self, ticket: &SqlTicket) -> Result<SqlResult> {
        let mut rows = self.decode_59(self.sql_frames(ticket).await?).await?;
        let mut metadata = std::mem::take(&mut Arc::make_mut(&mut rows.schema).metadata);

        let schema = Arc::clone(&rows.schema);
        let without_metadata = move |batch: Result<RecordBatch>| {
            let (_, columns, count) = batch?.into_parts();
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options)
                .map_err(invalid_data)
        };
        rows.batches = rows.batches.map(without_metadata).boxed();
        Ok(SqlResult {
            rows,
            message: metadata.remove(MESSAGE),
            session: metadata.remove(SESSION),
        })
    }

    async fn decode_59(&self, frames: Streaming<FlightData>) -> Result<RowStream> {
        let frames = frames.map_ok(|frame| arrow_flight_59::FlightData {
            flight_descriptor: None,
            data_header: frame.data_header,
            app_metadata: frame.app_metadata,
            data_body: frame.data_body,
        });
        let client = self.clone();
        let messages = FlightDataDecoder::new(frames.map_err(FlightError::from));
        let mut messages = messages.map_err(move |error| match error {
            FlightError::Tonic(status) => client.broken(&status),
            other => invalid_data(other),
        });

        let first = messages.try_next().await?.ok_or_else(missing_schema)?;
        let DecodedPayload::Schema(schema) = first.payload else {
            return Err(missing_schema());
        };

        let batches = messages.try_filter_map(|message| {
            future::ok(match message.payload {
                DecodedPayload::RecordBatch(batch) => Some(batch),
                DecodedPayload::Schema(_) | DecodedPayload::None => None,
            })
        });
        Ok(RowStream {
            schema,
            until: last_version(&first.inner.app_metadata)?,
            batches: batches.boxed(),
        })
    }
}
