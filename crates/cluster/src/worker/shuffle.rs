//! Rows on their way between nodes: record batches as messages of Arrow Flight.
//!
//! A stream tells its schema anew where it changes. Both ends work batch by batch: what was sent and not taken yet is
//! bounded by the window of the connection and a few messages.

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow_flight::FlightData;
use arrow_flight::decode::{DecodedPayload, FlightDataDecoder};
use arrow_flight::encode::{DictionaryHandling, FlightDataEncoderBuilder};
use arrow_flight::error::FlightError;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use tidegate_apply::job::{CallError, Called, Rows};
use tidegate_change::{Code, Error, Result, row_sizes};
use tidegate_rpc::status::status_of;
use tonic::Status;

use crate::worker::Fetch;
use crate::worker::grpc::lost_or_decided;

/// Bytes of rows in a message, about.
pub const MESSAGE_BYTES: usize = 1 << 20;
/// Bytes of a message at most: one with a single row may be larger than the rest. A source's record has 64 MiB at most.
pub const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// How a ticket of this module begins; those of the public interface begin with a brace.
const TICKET_PREFIX: &[u8] = b"work:";

/// The ticket for rows that a worker holds.
///
/// # Errors
/// `INTERNAL` when it cannot be written.
pub fn ticket_of(fetch: &Fetch) -> Result<Vec<u8>> {
    let json = serde_json::to_vec(fetch)
        .map_err(|e| Error::internal("a ticket cannot be written").with_source(e))?;
    Ok([TICKET_PREFIX, &json].concat())
}

/// What a ticket asks of a worker; None for one of the public interface.
///
/// # Errors
/// `INVALID_ARGUMENT` for one that says nothing.
pub fn fetch_of(ticket: &[u8]) -> Result<Option<Fetch>> {
    let Some(json) = ticket.strip_prefix(TICKET_PREFIX) else {
        return Ok(None);
    };
    serde_json::from_slice(json)
        .map(Some)
        .map_err(|e| Error::new(Code::InvalidArgument, "a ticket cannot be read").with_source(e))
}

/// Rows in batches of about the size of a message, so that no more are on their way than are taken.
pub fn cut(rows: Rows) -> Rows {
    let pieces = rows.map_ok(|batch| {
        let mut cut = Vec::new();
        halve(batch, &mut cut);
        stream::iter(cut)
    });
    pieces.try_flatten().boxed()
}

/// Cuts rows until each piece fits into a message, however unlike each other they are.
fn halve(piece: RecordBatch, cut: &mut Vec<Called<RecordBatch>>) {
    let (rows, bytes) = (piece.num_rows(), row_sizes::of_batch(&piece));
    if rows > 1 && bytes > 2 * MESSAGE_BYTES {
        let half = rows / 2;
        halve(piece.slice(0, half), cut);
        halve(piece.slice(half, rows - half), cut);
        return;
    }
    cut.push(match bytes < MESSAGE_BYTES_MAX - MESSAGE_BYTES {
        true => Ok(piece),
        false => {
            let message = format!("an event of {bytes} bytes is too large to send between nodes");
            Err(Error::new(Code::ResourceExhausted, message).into())
        }
    });
}

/// Rows as messages.
pub fn encode(rows: Rows) -> BoxStream<'static, Result<FlightData, Status>> {
    let mut told: Option<SchemaRef> = None;
    let messages = rows.map(move |rows| {
        let own = rows.as_ref().ok().map(RecordBatch::schema);
        let is_told = own.is_some() && own == told;
        told = own;
        let rows = rows.map_err(|e| FlightError::from(status_of(&e.into_error())));
        let messages = FlightDataEncoderBuilder::new()
            // They are cut: whoever asks a part of larger buffers for its size is told that of the whole.
            .with_max_flight_data_size(usize::MAX)
            .with_dictionary_handling(DictionaryHandling::Resend)
            .build(stream::iter([rows]));
        // The first one is the schema.
        messages.skip(usize::from(is_told))
    });
    messages.flatten().map_err(Status::from).boxed()
}

/// Messages as rows.
pub fn decode(messages: impl Stream<Item = Result<FlightData, Status>> + Send + 'static) -> Rows {
    let messages = FlightDataDecoder::new(messages.map_err(FlightError::from));
    let rows = messages.try_filter_map(|message| {
        future::ok(match message.payload {
            DecodedPayload::RecordBatch(rows) => Some(rows),
            DecodedPayload::Schema(_) | DecodedPayload::None => None,
        })
    });
    rows.map_err(broken).boxed()
}

fn broken(error: FlightError) -> CallError {
    match error {
        FlightError::Tonic(status) => lost_or_decided(&status),
        other => CallError::Lost(
            Error::new(Code::Unavailable, "rows of another node cannot be read").with_source(other),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use arrow::array::{ArrayRef, ListArray, StringArray, StringDictionaryBuilder, UInt64Array};
    use arrow::datatypes::{Int64Type, UInt32Type};

    fn batch(first: u64, rows: u64) -> RecordBatch {
        let numbers: ArrayRef = Arc::new(UInt64Array::from_iter_values(first..first + rows));
        let mut names = StringDictionaryBuilder::<UInt32Type>::new();
        for number in first..first + rows {
            names.append_option((number % 3 > 0).then(|| format!("file-{}", number % 7)));
        }
        let names: ArrayRef = Arc::new(names.finish());
        RecordBatch::try_from_iter_with_nullable([("n", numbers, false), ("name", names, true)])
            .unwrap()
    }

    #[tokio::test]
    async fn rows_come_as_they_went_in_messages_of_bounded_size() {
        let sent = vec![batch(0, 10), batch(10, 800_000), batch(7, 1)];
        let rows = stream::iter(sent.clone().into_iter().map(Ok)).boxed();
        let messages: Vec<_> = encode(cut(rows)).collect().await;
        for message in &messages {
            let bytes = message.as_ref().unwrap().data_body.len();
            assert!(bytes <= 2 * MESSAGE_BYTES, "{bytes}");
        }
        assert!(messages.len() > 6, "the large batch is cut");
        let came: Vec<RecordBatch> = decode(stream::iter(messages))
            .map(|rows| rows.unwrap())
            .collect()
            .await;
        let all = |batches: &[RecordBatch]| {
            let numbers = batches.iter().flat_map(|batch| {
                let numbers = batch.column(0).to_data();
                UInt64Array::from(numbers).values().to_vec()
            });
            numbers.collect::<Vec<u64>>()
        };
        assert_eq!(all(&came), all(&sent));
        assert_eq!(came[0].schema(), sent[0].schema());
        assert_eq!(came[0], sent[0]);
        assert!(came.len() > 6, "the large batch comes in pieces");
    }

    /// Rows of the messages of a batch, and the most bytes of one.
    async fn sent(column: ArrayRef) -> (Vec<usize>, usize) {
        let batch = RecordBatch::try_from_iter([("column", column)]).unwrap();
        let rows = stream::iter([Ok(batch)]).boxed();
        let messages: Vec<_> = encode(cut(rows)).collect().await;
        let lengths = messages
            .iter()
            .map(|own| own.as_ref().unwrap().data_body.len());
        let longest = lengths.max().unwrap();
        let came = decode(stream::iter(messages)).map(|rows| rows.unwrap().num_rows());
        (came.collect().await, longest)
    }

    #[tokio::test]
    async fn a_few_long_rows_among_many_short_ones_make_no_message_too_long() {
        let text = |row: usize| match row < 60 {
            true => "x".repeat(MESSAGE_BYTES),
            false => "y".into(),
        };
        let texts = StringArray::from_iter_values((0..10_000).map(text));
        let (rows, longest) = sent(Arc::new(texts)).await;
        assert_eq!(rows.iter().sum::<usize>(), 10_000);
        assert!(longest <= 3 * MESSAGE_BYTES, "{longest}");
    }

    #[tokio::test]
    async fn lists_are_cut_by_the_items_that_they_have() {
        let list = |row: i64| Some((0..10).map(|item| Some(row + item)).collect::<Vec<_>>());
        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>((0..100_000).map(list));
        let (rows, longest) = sent(Arc::new(lists)).await;
        assert_eq!(rows.iter().sum::<usize>(), 100_000);
        assert!((8..12).contains(&rows.len()), "{} messages", rows.len());
        assert!(longest <= 2 * MESSAGE_BYTES, "{longest}");
    }

    #[tokio::test]
    async fn batches_of_other_columns_follow_each_other() {
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["a", "b"]));
        let other = RecordBatch::try_from_iter([("text", texts)]).unwrap();
        let sent = [batch(0, 3), batch(3, 4), other.clone(), other, batch(7, 1)];
        let rows = stream::iter(sent.clone().map(Ok)).boxed();
        let messages: Vec<_> = encode(rows).collect().await;
        let came = decode(stream::iter(messages)).map(|rows| rows.unwrap());
        assert_eq!(came.collect::<Vec<_>>().await, sent);
    }

    #[tokio::test]
    async fn an_event_that_no_message_holds_is_refused() {
        let text: ArrayRef = Arc::new(StringArray::from(vec!["x".repeat(MESSAGE_BYTES_MAX)]));
        let batch = RecordBatch::try_from_iter([("text", text)]).unwrap();
        let error = cut(stream::iter([Ok(batch)]).boxed()).next().await;
        let error = error.unwrap().unwrap_err();
        assert!(
            matches!(&error, CallError::Failed(e) if e.code() == Code::ResourceExhausted),
            "{error:?}"
        );
    }

    #[tokio::test]
    async fn what_a_worker_decided_is_told_and_a_broken_stream_is_a_lost_worker() {
        let decided = CallError::Failed(Error::corrupt("a file"));
        let rows = stream::iter([Ok(batch(0, 1)), Err(decided)]).boxed();
        let mut rows = decode(encode(rows));
        rows.next().await.unwrap().unwrap();
        let error = rows.next().await.unwrap().unwrap_err();
        assert!(
            matches!(&error, CallError::Failed(e) if e.code() == Code::Corrupt),
            "{error:?}"
        );
        let cut = stream::iter([Err(Status::unavailable("reset"))]);
        let error = decode(cut).next().await.unwrap().unwrap_err();
        assert!(matches!(error, CallError::Lost(_)), "{error:?}");
    }
}
