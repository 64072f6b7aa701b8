//! A put, from its first message to the result of its batch.
//!
//! What comes is written to the spool by `intake` on a thread of its own, at the speed of the disk; the
//! caller hears how much arrived. Then the batch is taken, and goes on without the caller.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_flight::{FlightData, PutResult};
use futures::StreamExt;
use futures::stream::BoxStream;
use tidegate_change::spec::TableMode;
use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_cluster::metadata::{OffsetRange, ProducerSequence};
use tidegate_decode::FileFormat;
use tidegate_engine::ApplyOptions;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::batches::{BatchRecord, BatchStatus};
use tidegate_engine::embedded::Submission;
use tidegate_engine::monitoring::phase_word;
use tidegate_engine::reader::resolved_spec;
use tidegate_rpc::batch::result_to_json;
use tidegate_rpc::flight::{PutAnswer, PutRequest, from_json, to_json};
use tidegate_rpc::status::{error_of, status_of};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::intake::{Intake, IntakeLimits, Received};
use super::table_of;
use crate::batches;
use crate::jobs::audit::conclude_with_batch;
use crate::services::Answers;
use crate::serving::Serving;
use crate::transport::deadline;

/// Messages that wait for the disk.
const MESSAGES_WAITING: usize = 4;
/// Answers that wait for the caller.
const ANSWERS_WAITING: usize = 16;
/// Time between two answers on the batch, at least; the result comes at once.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Messages that may come before the first rows.
const HEAD_MESSAGES_MAX: usize = 8;
/// Times that a message's rows may be larger than the message: they are compressed, or share values.
const EXPANSION_MAX: u64 = 16;
/// Bytes between two answers on how much arrived.
const RECEIVED_STEP_BYTES: u64 = 8 << 20;

type Answer = Result<PutResult, Status>;

/// Takes a put; the answers come while it goes on.
pub(super) fn take(serving: Serving, messages: Request<Answers<FlightData>>) -> Answers<PutResult> {
    let (answers, stream) = mpsc::channel::<Answer>(ANSWERS_WAITING);
    tokio::spawn(async move {
        let mut put = Put {
            serving,
            answers: answers.clone(),
        };
        if let Err(error) = put.run(messages).await {
            // A caller that is gone hears nothing.
            let _ = answers.send(Err(status_of(&error))).await;
        }
    });
    ReceiverStream::new(stream).boxed()
}

struct Put {
    serving: Serving,
    answers: mpsc::Sender<Answer>,
}

impl Put {
    async fn run(&mut self, messages: Request<Answers<FlightData>>) -> Result<()> {
        let caller = Caller::of(messages.extensions())?;
        let mut messages = messages.into_inner();
        let silence = self.serving.config.limits.put_idle_timeout.duration();
        let head = head_of(&mut messages, silence).await?;
        let descriptor = head
            .first()
            .and_then(|first| first.flight_descriptor.as_ref());
        let descriptor = descriptor.ok_or_else(|| {
            let message = "descriptor: the first message must specify the table";
            Error::new(Code::InvalidArgument, message)
        })?;
        let table = table_of(descriptor)?;
        caller.require(Permission::Write(&table))?;
        let request = request_of(&head)?;
        let messages = futures::stream::iter(head.into_iter().map(Ok)).chain(messages);
        let received = Box::pin(self.receive(&table, &request, messages.boxed()));
        let received = self
            .serving
            .unless_cut_off(Code::Unavailable, received)
            .await?;
        let submission = Submission {
            table,
            sources: received.sources,
            input_digest: received.input_digest,
            offsets: ranges(&request),
            options: options_of(&request),
        };
        if request.dry_run {
            let result = batches::dry_run(&self.serving, submission).await?;
            caller.detach().conclude(None);
            self.tell(PutAnswer::Result(result_to_json(&result)?)).await;
            return Ok(());
        }
        let record = Box::pin(batches::submit(&self.serving, submission));
        let record = self
            .serving
            .unless_cut_off(Code::Unavailable, record)
            .await?;
        conclude_with_batch(&caller, &self.serving, &record);
        let batch_id = record.batch_id.0.clone();
        let repeated = matches!(record.status(), BatchStatus::Succeeded(result) if result.repeated);
        let job_id = tidegate_rpc::job::batch_job_id(&record.table, &batch_id);
        self.tell(PutAnswer::Taken {
            batch_id,
            job_id,
            repeated,
        })
        .await;
        let result = Box::pin(self.follow(&record));
        let result = self
            .serving
            .unless_cut_off(Code::OutcomeUnknown, result)
            .await?;
        self.tell(PutAnswer::Result(result_to_json(&result)?)).await;
        Ok(())
    }

    /// Brings all messages to disk.
    async fn receive(
        &self,
        table: &str,
        request: &PutRequest,
        mut messages: BoxStream<'static, Result<FlightData, Status>>,
    ) -> Result<Received> {
        // What the coordinator knows: a reader would read the log since its checkpoint for every put.
        let snapshot = self.serving.embedded.cluster().snapshot(table).await?;
        let resolved = resolved_spec(table, &snapshot)?;
        let limits = &self.serving.config.limits;
        // While a put waits for its turn the caller's stream fills and stops.
        let _turn = tokio::select! {
            turn = self.serving.puts.acquire() => {
                turn.map_err(|e| Error::internal("the upload queue is closed").with_source(e))?
            }
            () = self.serving.stopped() => return Err(Serving::stopping()),
        };
        let (message_bytes, silence) = (
            limits.flight_message_bytes.0,
            limits.put_idle_timeout.duration(),
        );
        let intake = Intake {
            spool: self.serving.spool.clone(),
            staging: self.serving.staging.clone(),
            is_flat: !resolved.spec.source.format.has_envelope(),
            is_append: resolved.spec.mode == TableMode::Append,
            content: request.content,
            rows: request.rows,
            format: request
                .format
                .as_deref()
                .map(FileFormat::from_word)
                .transpose()?,
            limits: IntakeLimits {
                columns_max: limits.columns,
                files_max: limits.put_files,
                batch_bytes_max: message_bytes.saturating_mul(EXPANSION_MAX),
            },
        };
        let (pieces, waiting) = mpsc::channel(MESSAGES_WAITING);
        let writing = tokio::task::spawn_blocking(move || intake.run(ReceiverStream::new(waiting)));
        let (mut bytes, mut told) = (0_u64, 0_u64);
        loop {
            let next = tokio::select! {
                next = next_of(&mut messages, silence) => next?,
                () = self.serving.stopped() => return Err(Serving::stopping()),
            };
            let Some(message) = next else { break };
            let message = message.map_err(|status| receive_error(&status))?;
            bytes += (message.data_body.len() + message.data_header.len()) as u64;
            if bytes > limits.put_bytes.0 {
                let message = format!("the upload is larger than {}", limits.put_bytes);
                return Err(Error::new(Code::ResourceExhausted, message)
                    .with_hint("split it into several batches, or raise limits.put_bytes"));
            }
            // What holds metadata alone is no Arrow message.
            if message.data_header.is_empty() {
                continue;
            }
            // A writer that is gone says below why.
            if pieces.send(message).await.is_err() {
                break;
            }
            if bytes - told >= RECEIVED_STEP_BYTES {
                told = bytes;
                mention(&self.answers, &PutAnswer::Received { bytes });
            }
        }
        drop(pieces);
        let received = writing.await.map_err(|panic| {
            // Bytes of others that no reader of Arrow expected: a fault of theirs or of the reader's.
            Error::new(Code::InvalidRecord, "the upload is not valid Arrow data").with_source(panic)
        })??;
        mention(&self.answers, &PutAnswer::Received { bytes });
        Ok(received)
    }

    /// Tells how the batch goes until it ends.
    async fn follow(&self, record: &BatchRecord) -> Result<Arc<BatchResult>> {
        let mut changes = record.watch();
        loop {
            let status = changes.borrow_and_update().clone();
            match status {
                BatchStatus::Queued => {}
                BatchStatus::Running(progress) => {
                    let answer = PutAnswer::Progress {
                        phase: phase_word(progress.phase).to_owned(),
                        events_read_count: progress.events_read,
                    };
                    mention(&self.answers, &answer);
                    // Progress comes from every thread; nobody looks ten times a second.
                    deadline::within(Some(PROGRESS_INTERVAL), record.ended()).await;
                }
                BatchStatus::Succeeded(result) => return Ok(result),
                BatchStatus::Failed(error, _) => return Err(error_again(&error)),
                BatchStatus::Cancelled(_) => {
                    return Err(Error::new(Code::Cancelled, "the batch was cancelled"));
                }
            }
            tokio::select! {
                changed = changes.changed() => {
                    changed.map_err(|e| Error::internal("the batch status was lost").with_source(e))?;
                }
                () = self.serving.stopped() => return Err(Serving::stopping()),
            }
        }
    }

    async fn tell(&self, answer: PutAnswer) {
        // The batch goes on without a caller.
        let _ = self.answers.send(message_of(&answer)).await;
    }
}

/// Tells how far a put is, unless older answers wait: many callers read none before they have sent all, and
/// would wait for ever for whoever waits for them.
fn mention(answers: &mpsc::Sender<Answer>, answer: &PutAnswer) {
    let _ = answers.try_send(message_of(answer));
}

fn message_of(answer: &PutAnswer) -> Answer {
    let text = to_json("a response", answer).map_err(|error| status_of(&error))?;
    Ok(PutResult {
        app_metadata: text.into(),
    })
}

/// The next message of a caller, who may be silent only so long: others wait for the turn.
pub(super) async fn next_of(
    messages: &mut BoxStream<'static, Result<FlightData, Status>>,
    silence: Duration,
) -> Result<Option<Result<FlightData, Status>>> {
    let next = deadline::within(Some(silence), messages.next()).await;
    next.ok_or_else(|| {
        Error::new(
            Code::TimedOut,
            "the upload timed out waiting for the next message",
        )
        .with_hint("retry the upload, or raise limits.put_idle_timeout")
    })
}

/// The error of a message that was not received. tonic reports an oversized one as `OUT_OF_RANGE`.
fn receive_error(status: &Status) -> Error {
    if status.code() != tonic::Code::OutOfRange {
        return error_of(status);
    }
    Error::new(
        Code::InvalidArgument,
        "a Flight message is larger than limits.flight_message_bytes",
    )
    .with_hint("send smaller record batches (max_chunksize in PyArrow), or raise the limit")
    .with_source(status.message())
}

/// An error that several hear.
fn error_again(error: &Error) -> Error {
    error_of(&status_of(error))
}

/// The first messages, up to the one with the caller's metadata or with the first rows. Some clients can
/// give metadata to rows only, not to the schema before them.
async fn head_of(
    messages: &mut BoxStream<'static, Result<FlightData, Status>>,
    silence: Duration,
) -> Result<Vec<FlightData>> {
    let mut head = Vec::new();
    while head.len() < HEAD_MESSAGES_MAX {
        let Some(message) = next_of(messages, silence).await? else {
            break;
        };
        let message = message.map_err(|status| receive_error(&status))?;
        let is_last = !message.app_metadata.is_empty() || !message.data_body.is_empty();
        head.push(message);
        if is_last {
            break;
        }
    }
    match head.is_empty() {
        true => Err(Error::new(Code::InvalidArgument, "the upload is empty")),
        false => Ok(head),
    }
}

fn request_of(head: &[FlightData]) -> Result<PutRequest> {
    match head.last().map(|message| message.app_metadata.as_ref()) {
        None | Some([]) => Ok(PutRequest::default()),
        Some(metadata) => from_json("metadata of the first message", metadata),
    }
}

fn options_of(request: &PutRequest) -> ApplyOptions {
    ApplyOptions {
        batch_id: request.batch_id.clone().filter(|id| !id.is_empty()),
        sequence: request.sequence.clone().map(|sequence| ProducerSequence {
            source: sequence.source,
            producer_epoch: sequence.producer_epoch,
            number: sequence.number,
        }),
        logical_time_ms: request.logical_time_ms,
        snapshot: request.snapshot.clone(),
        force: request.force,
        new_files: request.new_files,
        dry_run: request.dry_run,
        ..ApplyOptions::default()
    }
}

fn ranges(request: &PutRequest) -> BTreeMap<String, OffsetRange> {
    request
        .offsets
        .iter()
        .map(|(partition, range)| {
            let range = OffsetRange {
                from: range.from,
                to: range.to,
            };
            (partition.clone(), range)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_reads_no_answers_is_not_waited_for() {
        let (answers, mut stream) = mpsc::channel(1);
        for bytes in [1, 2] {
            mention(&answers, &PutAnswer::Received { bytes });
        }
        assert!(stream.try_recv().is_ok());
        assert!(stream.try_recv().is_err());
    }
}
