//! Submits a batch to a cluster, and resubmits it if the node that runs it fails.

use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_client::{
    Client, SentFile, SentInput, SubmitOptions, batch_of_job_id, result_from, v1,
};
use tidegate_server::{FileFormat, FileSelection, LocalInput, SourceArgument, local_files};

use crate::backend::{ApplyRequest, BatchStatus};
use crate::context::Context;
use crate::progress::BatchBars;

/// How often a batch is resubmitted after the node that ran it became unreachable.
const RESUBMISSIONS_MAX: u32 = 5;

pub(super) async fn run(
    context: &Context,
    client: &Client,
    request: &ApplyRequest,
) -> Result<BatchStatus> {
    if let Some(word) = &request.options.format {
        FileFormat::from_word(word)?;
    }
    let bars = BatchBars::start(context, &request.table);
    let mut tries = Resubmission::of(request, request.options.clone());
    let outcome = loop {
        match one_try(client, request, &mut tries, &bars).await {
            Err(error) if tries.may_go_on(&error) => {
                context.say(&format!("resubmitting the batch: {error}"));
            }
            outcome => break outcome,
        }
    };
    bars.finish();
    outcome
}

/// A batch that is submitted again under its id when the node that ran it is gone.
struct Resubmission {
    options: SubmitOptions,
    tries_left: u32,
    is_taken: bool,
}

impl Resubmission {
    fn of(request: &ApplyRequest, options: SubmitOptions) -> Self {
        // What came by standard input is gone.
        let is_stream = request.sources.iter().any(|source| source == "-");
        Self {
            options,
            tries_left: if is_stream { 0 } else { RESUBMISSIONS_MAX },
            is_taken: false,
        }
    }

    /// From now on the batch has this id, so that submitting it again is the same batch.
    fn take(&mut self, batch_id: &str) {
        self.is_taken = true;
        self.options
            .batch_id
            .get_or_insert_with(|| batch_id.to_owned());
        self.options.force = false;
    }

    /// Whether the failure only says that whoever ran the batch is gone.
    fn may_go_on(&mut self, error: &Error) -> bool {
        let is_lost = matches!(
            error.code(),
            Code::NotFound
                | Code::Unavailable
                | Code::OutcomeUnknown
                | Code::NotLeader
                | Code::Fenced
        );
        if !is_lost || !self.is_taken || self.tries_left == 0 {
            return false;
        }
        self.tries_left -= 1;
        true
    }
}

async fn one_try(
    client: &Client,
    request: &ApplyRequest,
    tries: &mut Resubmission,
    bars: &BatchBars,
) -> Result<BatchStatus> {
    let batch = match take(client, request, &tries.options).await? {
        Taken::Counted(result) => return Ok(BatchStatus::Done(result)),
        Taken::Runs(batch) => *batch,
    };
    let batch_id = batch.batch_id;
    let job_id = Some(batch.job_id).filter(|id| !id.is_empty());
    if request.no_wait {
        return Ok(BatchStatus::running(&request.table, &batch_id, job_id));
    }
    if let Some(result) = batch.result.filter(|result| result.repeated) {
        let result = result_from(&request.table, &batch_id, result)?;
        return Ok(BatchStatus::Done(Box::new(result)));
    }
    tries.take(&batch_id);
    // Another node continues a job, and a resubmission would undo its cancellation.
    if job_id.is_some_and(|id| batch_of_job_id(&id).is_none()) {
        tries.tries_left = 0;
    }
    let told = |progress: &v1::BatchProgress| bars.show(progress);
    let (table, limit) = (&request.table, request.timeout);
    let result = match tries.tries_left {
        0 => {
            client
                .wait_for_batch_or_outage(table, &batch_id, limit, told)
                .await
        }
        _ => client.follow_batch(table, &batch_id, limit, told).await,
    };
    Ok(BatchStatus::Done(Box::new(result?)))
}

/// What the cluster made of a batch.
enum Taken {
    /// It runs, or has run, with this status.
    Runs(Box<v1::Batch>),
    /// It was a dry run.
    Counted(Box<BatchResult>),
}

/// Sends local files up; addresses are opened by the nodes.
async fn take(client: &Client, request: &ApplyRequest, options: &SubmitOptions) -> Result<Taken> {
    let table = &request.table;
    let is_address = |source: &String| source.contains("://");
    if request.sources.iter().all(is_address) {
        let batch = client.submit(table, &request.sources, options).await?;
        if !options.dry_run {
            return Ok(Taken::Runs(Box::new(batch)));
        }
        let result = batch
            .result
            .ok_or_else(|| Error::internal("a dry run without a result"))?;
        let result = result_from(table, &batch.batch_id, result)?;
        return Ok(Taken::Counted(Box::new(result)));
    }
    if request.sources.iter().any(is_address) {
        let message = "a batch cannot mix local paths and URLs";
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let sources: Vec<SourceArgument> = request
        .sources
        .iter()
        .map(|text| SourceArgument::parse(text))
        .collect();
    let selection = FileSelection::of(request.snapshot.is_some());
    let files = local_files(&sources, selection)?.into_iter().map(|file| {
        let input = match file.input {
            LocalInput::File(path) => SentInput::Path(path),
            LocalInput::Once(stream) => SentInput::Stream(stream.open()?),
        };
        Ok(SentFile {
            name: file.name,
            input,
        })
    });
    let files: Vec<SentFile> = files.collect::<Result<_>>()?;
    if options.dry_run {
        let result = client.send_dry_run(table, files, options).await?;
        return Ok(Taken::Counted(Box::new(result)));
    }
    let batch = client.upload(table, files, options).await?;
    Ok(Taken::Runs(Box::new(batch)))
}
