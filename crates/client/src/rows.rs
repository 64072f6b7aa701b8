//! Rows and changes as Arrow batches, over Flight.

use std::fmt;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow_flight::decode::{DecodedPayload, FlightDataDecoder};
use arrow_flight::error::FlightError;
use arrow_flight::flight_service_client::FlightServiceClient;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_rpc::batch::version_from;
use tidegate_rpc::flight::{
    ErasedKeysTicket, ExportRequest, ExportTicket, StreamEnd, Ticket, from_json, to_json,
};

use crate::client::{ANSWER_BYTES_MAX, Client};
use crate::repeat::Repeat;

/// The rows of a ticket as they arrive, in the types of [`crate::arrow`].
pub struct BatchStream {
    /// The columns.
    pub schema: SchemaRef,
    /// For a stream reader: the version that the rows reach, if there was anything to read.
    pub until: Option<TableVersion>,
    /// The rows.
    pub batches: BoxStream<'static, Result<RecordBatch>>,
}

impl fmt::Debug for BatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchStream")
            .field("schema", &self.schema)
            .field("until", &self.until)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// The rows of a ticket. A stream that breaks returns an error, and its earlier rows are not sent again.
    ///
    /// # Errors
    /// The node's reason to refuse the ticket. Errors of reading come with the rows.
    pub async fn fetch_rows(&self, ticket: &Ticket) -> Result<BatchStream> {
        self.fetch(&to_json("a ticket", ticket)?, Repeat::Always)
            .await
    }

    /// A version of a table as plain Parquet files; see [`ExportTicket`].
    ///
    /// # Errors
    /// The node's reason to refuse the request. Errors of reading come with the rows.
    pub async fn fetch_export(&self, export: ExportRequest) -> Result<BatchStream> {
        let ticket = to_json("a ticket", &ExportTicket { export })?;
        self.fetch(&ticket, Repeat::Always).await
    }

    /// The hashes of a table's erased keys; see [`ErasedKeysTicket`].
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND` or `PERMISSION_DENIED`.
    pub async fn fetch_erased_keys(&self, table: &str) -> Result<BatchStream> {
        let ticket = ErasedKeysTicket {
            erased_keys: table.to_owned(),
        };
        self.fetch(&to_json("a ticket", &ticket)?, Repeat::Always)
            .await
    }

    /// Sends an encoded ticket, and decodes the answer.
    pub(crate) async fn fetch(&self, ticket: &[u8], repeat: Repeat) -> Result<BatchStream> {
        let answer = self.call(repeat, |channel| {
            let ticket = arrow_flight::Ticket::new(ticket.to_vec());
            async move {
                let mut service =
                    FlightServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
                service.do_get(self.request(ticket)).await
            }
        });
        let frames = answer.await?.into_inner();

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
        Ok(BatchStream {
            schema,
            until: last_version(&first.inner.app_metadata)?,
            batches: batches.boxed(),
        })
    }
}

/// The version that a stream's rows reach, from the metadata of its first message.
fn last_version(metadata: &[u8]) -> Result<Option<TableVersion>> {
    if metadata.is_empty() {
        return Ok(None);
    }
    let end: StreamEnd = from_json("the end of a stream", metadata)?;
    end.until.map(version_from).transpose()
}

fn missing_schema() -> Error {
    Error::internal("the response does not start with its schema")
}

pub(crate) fn invalid_data(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::internal("the response is not valid Arrow data").with_source(error)
}
