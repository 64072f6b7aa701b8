//! Batches of files by URL as jobs.
//!
//! A batch is identified by the digest of its contents, which takes as long as reading them. Until that is known, the
//! fingerprint of its listing stands for it: names, sizes, and modification times or entity tags.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_apply::NameKey;
use tidegate_apply::work::{SourceFile, SourceInput};
use tidegate_change::spec::Dialect;
use tidegate_change::{BatchId, BatchResult, Code, Digest, Error, Result, StopRemedy};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{
    BatchKey, Job, JobOutcome, JobRequest, JobType, OffsetRange, Passable, ProducerSequence,
    TableId, WORK_BYTES_MAX,
};
use tidegate_engine::ApplyOptions;
use tidegate_engine::batches::{BatchStatus, Run, Runner, require_room};
use tidegate_engine::embedded::{Submission, check_options};
use tidegate_engine::files::StoredLedger;
use tidegate_engine::input::{DigestKeys, FileSelection, Places, SourceSet};
use tidegate_rpc::time::timestamp_ms;
use tidegate_rpc::v1;

use super::submitted::Submitted;
use super::{status, stored};
use crate::batches;
use crate::serving::{Listed, Serving};

/// The size up to which sources are hashed before the response, if their id is derived or already committed.
const HASHED_AT_ONCE_BYTES_MAX: u64 = 64 << 20;
/// How long a retry gets the result of an earlier comparison that found other content.
const MISMATCH_REUSE_MS: i64 = 3_600_000;

impl Listed {
    async fn of(serving: &Serving, asked: &v1::SubmitBatchRequest) -> Result<Self> {
        let places = Places {
            sources: &serving.config.sources,
            stores: &serving.embedded.options.stores,
            spool: &serving.spool,
        };
        let selection = FileSelection::of(asked.snapshot.is_some());
        let sources = SourceSet::of_request(&asked.sources, selection, &places).await?;
        let has_objects = sources
            .files
            .iter()
            .any(|file| matches!(file.input, SourceInput::Object(_)));
        let keys = if has_objects {
            serving.embedded.input_keys(&asked.table).await?
        } else {
            DigestKeys::default()
        };
        Ok(Self {
            sources,
            digest: None,
            keys,
        })
    }

    fn bytes(&self) -> u64 {
        self.sources
            .files
            .iter()
            .filter_map(|file| file.input.bytes())
            .sum()
    }

    fn is_small(&self) -> bool {
        self.bytes() <= HASHED_AT_ONCE_BYTES_MAX
    }

    fn fingerprint(&self, table: &TableId, asked: &v1::SubmitBatchRequest) -> Digest {
        self.keys.stored(self.plain_fingerprint(table, asked))
    }

    /// Those that an earlier submission of the same listing may have.
    fn fingerprints(&self, table: &TableId, asked: &v1::SubmitBatchRequest) -> Vec<Digest> {
        self.keys.forms(self.plain_fingerprint(table, asked))
    }

    fn plain_fingerprint(&self, table: &TableId, asked: &v1::SubmitBatchRequest) -> Digest {
        let file = |file: &SourceFile| match &file.input {
            SourceInput::Object(object) => {
                let version = object.version();
                serde_json::json!([
                    file.name,
                    version.source,
                    version.key,
                    version.bytes,
                    version.etag
                ])
            }
            _ => serde_json::json!([file.name, file.stamp]),
        };
        let urls: Vec<_> = asked.sources.iter().map(|source| &source.url).collect();
        let files: Vec<_> = self.sources.files.iter().map(file).collect();
        let snapshot = asked.snapshot.as_ref().map(stored::encode);
        let all = serde_json::json!([table, options_of(asked).named_id(), snapshot, urls, files]);
        Digest::of(all.to_string().as_bytes())
    }

    async fn digest(&mut self, serving: &Serving, table: &str) -> Result<Digest> {
        if let Some(digest) = self.digest {
            return Ok(digest);
        }
        let digest = self
            .sources
            .digest_with(&*serving.embedded.options.workers, table)
            .await?;
        Ok(*self.digest.insert(digest))
    }

    async fn into_submission(
        mut self,
        serving: &Serving,
        asked: &v1::SubmitBatchRequest,
    ) -> Result<Submission> {
        // Each round has a digest of its own.
        let input_digest = if asked.new_files {
            Digest::of(&[])
        } else {
            self.digest(serving, &asked.table).await?
        };
        Ok(Submission {
            input_digest,
            table: asked.table.clone(),
            sources: self.sources,
            offsets: offsets_of(asked),
            options: options_of(asked),
        })
    }
}

fn options_of(asked: &v1::SubmitBatchRequest) -> ApplyOptions {
    let sequence = |own: v1::SourceSequence| ProducerSequence {
        source: own.source,
        producer_epoch: own.producer_epoch,
        number: own.number,
    };
    let snapshot = |own: v1::Snapshot| tidegate_change::Snapshot {
        version: own.version,
        position: own.position,
        scope: own.scope,
        ..tidegate_change::Snapshot::default()
    };
    ApplyOptions {
        batch_id: Some(asked.batch_id.clone()).filter(|id| !id.is_empty()),
        sequence: asked.sequence.clone().map(sequence),
        logical_time_ms: asked.logical_time.as_ref().map(timestamp_ms),
        snapshot: asked.snapshot.clone().map(snapshot),
        force: asked.force,
        new_files: asked.new_files,
        dry_run: asked.dry_run,
        ..ApplyOptions::default()
    }
}

fn offsets_of(asked: &v1::SubmitBatchRequest) -> BTreeMap<String, OffsetRange> {
    let ranges = asked.offsets.iter();
    ranges
        .map(|(partition, range)| {
            (
                partition.clone(),
                OffsetRange {
                    from: range.from,
                    to: range.to,
                },
            )
        })
        .collect()
}

/// Whether a committed id does not answer the request, because it may apply further files.
fn takes_rounds(asked: &v1::SubmitBatchRequest) -> bool {
    asked.new_files || (asked.force && !NameKey::is_derived(&asked.batch_id))
}

/// What later batches need to pass a job. None passes a snapshot.
fn passable(asked: &v1::SubmitBatchRequest) -> Result<Option<Passable>> {
    if asked.snapshot.is_some() {
        return Ok(None);
    }
    let numbered = asked.sequence.iter().map(|sequence| &sequence.source);
    Ok(Some(Passable {
        key: tidegate_apply::passing::new_key()?,
        sources: numbered.chain(asked.offsets.keys()).cloned().collect(),
    }))
}

/// The id of a batch whose derived id is not known yet.
fn provisional_id(fingerprint: Digest) -> String {
    let mut id = format!("files-{}", fingerprint.to_hex());
    id.truncate("files-".len() + 32);
    id
}

/// Lists the sources, and records the batch unless its table already holds it.
///
/// # Errors
/// `BATCH_CONTENT_MISMATCH`, `RESOURCE_EXHAUSTED`, or what is wrong with the request.
pub(crate) async fn accept(
    serving: &Serving,
    mut asked: v1::SubmitBatchRequest,
    retried_since: Option<i64>,
) -> Result<Submitted> {
    let embedded = &serving.embedded;
    let (table, _) = embedded.cluster().table_named(&asked.table).await?;
    let mut listed = match Listed::of(serving, &asked).await {
        Ok(listed) => listed,
        Err(error) => {
            let stored = embedded
                .without_sources(&asked.table, Some(&asked.batch_id), error)
                .await?;
            return Ok(Submitted::succeeded(&stored));
        }
    };
    check_options(&options_of(&asked), &offsets_of(&asked))?;
    if asked.dry_run {
        return run_directly(serving, &asked, listed).await;
    }
    Box::pin(settle_id(serving, &table, &mut asked, &mut listed)).await?;
    let is_small = listed.is_small();
    let fingerprint = listed.fingerprint(&table, &asked);
    let named_id = options_of(&asked).named_id();
    let is_committed = match &named_id {
        Some(id) if !takes_rounds(&asked) => is_committed(serving, &asked, id, fingerprint).await?,
        _ => false,
    };
    if named_id.is_some() {
        // The id has not expired, and the batches that pass the job must not expire it.
        asked.logical_time = None;
    }
    let mut work = stored::encode(&asked);
    let has_scope = asked
        .snapshot
        .iter()
        .any(|snapshot| snapshot.scope.is_some());
    if has_scope {
        work.push_str(stored::SPARK_SCOPE);
    }
    let is_uploading = named_id
        .as_ref()
        .is_some_and(|id| runs_without_job(serving, &table, id));
    // A job would report the stored result, which does not warn that the comparison was impossible.
    let is_compared_here = match named_id.as_ref().filter(|_| is_committed) {
        Some(id) => is_small || Box::pin(embedded.has_lost_digest(&asked.table, id)).await?,
        None => false,
    };
    if is_compared_here || is_uploading || work.len() > WORK_BYTES_MAX {
        return run_directly(serving, &asked, listed).await;
    }
    if !takes_rounds(&asked)
        && let Some(result) = earlier_result(serving, fingerprint, is_committed).await?
        && StoredLedger::still_skips(
            &*embedded.cluster().snapshot(&asked.table).await?,
            result.version,
        )?
    {
        return Ok(Submitted::succeeded(&result.into_repeated()));
    }
    let request = JobRequest {
        id: super::new_id(serving),
        kind: JobType::Batch,
        table,
        table_name: asked.table.clone(),
        batch_id: (!is_committed)
            .then(|| named_id.unwrap_or_else(|| BatchId(provisional_id(fingerprint)))),
        fingerprint,
        work,
        passable: passable(&asked)?,
        submitted_ms: embedded.options.clock.now_ms(),
    };
    admit(serving, &request)?;
    let job = super::submit(serving, request, Some(listed), retried_since).await?;
    if job.request.fingerprint != fingerprint {
        return Box::pin(join_other(serving, asked, job)).await;
    }
    if is_committed {
        return Box::pin(await_comparison(serving, &job)).await;
    }
    Ok(Submitted::Job(job))
}

/// Waits for a job that compares sources with the committed batch of their id. The client cannot follow that job, because
/// `GetBatch` reports the committed batch.
async fn await_comparison(serving: &Serving, job: &Arc<Job>) -> Result<Submitted> {
    let job = status::wait(serving, job).await?;
    match job.outcome() {
        Some(JobOutcome::Committed { .. }) => Ok(Submitted::Job(job)),
        Some(JobOutcome::Failed(failure)) => Err(failure.to_error()),
        Some(_) => {
            let message = format!("job {} was cancelled", job.request.id);
            Err(Error::new(Code::Cancelled, message))
        }
        None => Err(Serving::stopping()),
    }
}

/// Gives the request its final batch id, unless that takes hashing large sources.
async fn settle_id(
    serving: &Serving,
    table: &TableId,
    asked: &mut v1::SubmitBatchRequest,
    listed: &mut Listed,
) -> Result<()> {
    // Clients resubmit with the id that they were given.
    let given_id = std::mem::take(&mut asked.batch_id);
    if listed
        .fingerprints(table, asked)
        .into_iter()
        .all(|fingerprint| given_id != provisional_id(fingerprint))
    {
        asked.batch_id = given_id;
    }
    let options = options_of(asked);
    let mut keys = DigestKeys::default();
    let content = if asked.force && options.named_id().is_none() {
        // An older node would refuse the option together with an id.
        asked.force = Feature::RERUNS.is_in(serving.embedded.member().protocol());
        Digest::of(&[])
    } else if options.named_id().is_none() && listed.is_small() {
        keys = match serving.embedded.input_keys(&asked.table).await {
            // The job waits for the store, and then derives the id.
            Err(error) if error.code() == Code::Io => return Ok(()),
            keys => keys?,
        };
        options.with_snapshot(listed.digest(serving, &asked.table).await?)
    } else {
        return Ok(());
    };
    let id = serving
        .embedded
        .batch_id_of_sources(
            &asked.table,
            table,
            &listed.sources,
            content,
            &keys,
            &options,
        )
        .await?;
    asked.batch_id = id.0;
    Ok(())
}

async fn run_directly(
    serving: &Serving,
    asked: &v1::SubmitBatchRequest,
    listed: Listed,
) -> Result<Submitted> {
    let submission = listed.into_submission(serving, asked).await?;
    Ok(if asked.dry_run {
        Submitted::dry_run(&batches::dry_run(serving, submission).await?)
    } else {
        Submitted::Local(batches::submit(serving, submission).await?)
    })
}

/// Whether the table holds the id. Fails if it rejects the id for any content, for example because it has expired.
async fn is_committed(
    serving: &Serving,
    asked: &v1::SubmitBatchRequest,
    id: &BatchId,
    fingerprint: Digest,
) -> Result<bool> {
    let options = options_of(asked);
    let key = BatchKey {
        id: id.clone(),
        input_digest: fingerprint,
        sequence: options.sequence,
        logical_time_ms: options.logical_time_ms,
    };
    match serving
        .embedded
        .coordinator
        .answer_to(&asked.table, &key)
        .await
    {
        Err(error) if error.code() == Code::BatchContentMismatch => Ok(true),
        answer => answer.map(|answer| answer.is_some()),
    }
}

fn runs_without_job(serving: &Serving, table: &TableId, id: &BatchId) -> bool {
    let member = serving.embedded.member();
    let runner = member.with_state(|state| Runner::of(state.tables.get(table)?, id, member.node()));
    let record = serving.records().without_job(table, id);
    runner.is_some_and(|runner| !runner.is_job)
        || record.is_some_and(|record| !record.status().is_final())
}

/// The result of a finished job with the same listing, which saves reading the sources again.
async fn earlier_result(
    serving: &Serving,
    fingerprint: Digest,
    is_committed: bool,
) -> Result<Option<BatchResult>> {
    let embedded = &serving.embedded;
    let earlier = embedded.member().with_state(|state| {
        state
            .jobs
            .all()
            .find(|job| job.request.fingerprint == fingerprint)
            .cloned()
    });
    match earlier
        .as_ref()
        .and_then(|job| Some((job, job.end.as_ref()?)))
    {
        Some((job, (JobOutcome::Committed { .. }, _))) => status::batch_result(serving, job).await,
        Some((_, (JobOutcome::Failed(failure), end_ms)))
            if is_committed
                && failure.code == Code::BatchContentMismatch.as_str()
                && embedded.options.clock.now_ms() - end_ms < MISMATCH_REUSE_MS =>
        {
            Err(failure.to_error())
        }
        _ => Ok(None),
    }
}

/// Rejects a new batch when this node's queue is full.
fn admit(serving: &Serving, request: &JobRequest) -> Result<()> {
    let mut runs = serving.records().runs();
    runs.retain(|run| run.job.request.kind == JobType::Batch);
    let mut known = runs.iter().map(|run| &run.job.request);
    if known.any(|known| known.table == request.table && known.batch_id == request.batch_id) {
        return Ok(());
    }
    require_room(runs.len(), batches::queued_max(serving))
}

/// Joins a job that has the same batch id and another listing, if the contents are equal.
async fn join_other(
    serving: &Serving,
    asked: v1::SubmitBatchRequest,
    job: Arc<Job>,
) -> Result<Submitted> {
    // The other job may lack a file, so this one is the next round.
    let job = if takes_rounds(&asked) {
        status::wait(serving, &job).await?
    } else {
        job
    };
    if job.end.is_some() {
        return accept(serving, asked, None).await;
    }
    let theirs: v1::SubmitBatchRequest = stored::decode(&job.request.work)?;
    let shape = |listed: &Listed| {
        listed
            .sources
            .files
            .iter()
            .map(|file| (file.name.clone(), file.input.bytes()))
            .collect::<Vec<_>>()
    };
    let mut own = Listed::of(serving, &asked).await?;
    let is_equal = match relist(serving, &job, &theirs).await {
        Ok(mut other) if theirs.snapshot == asked.snapshot && shape(&own) == shape(&other) => {
            own.digest(serving, &asked.table).await? == other.digest(serving, &asked.table).await?
        }
        Err(error) if !matches!(error.code(), Code::NotFound | Code::BatchContentMismatch) => {
            return Err(error);
        }
        _ => false,
    };
    if is_equal {
        return Ok(Submitted::Job(job));
    }
    let id = job.request.batch_id.as_ref().map_or("", |id| &id.0);
    let message = format!(
        "table {}: batch {id} is running with different content (job {})",
        asked.table, job.request.id
    );
    Err(Error::new(Code::BatchContentMismatch, message).with_remedy(StopRemedy::RETRY))
}

/// Lists a job's sources again, and rejects them if they have changed.
async fn relist(serving: &Serving, job: &Job, asked: &v1::SubmitBatchRequest) -> Result<Listed> {
    let listed = Listed::of(serving, asked).await?;
    let fingerprints = listed.fingerprints(&job.request.table, asked);
    if asked.new_files || fingerprints.contains(&job.request.fingerprint) {
        return Ok(listed);
    }
    let message = format!(
        "table {}: the sources changed after the batch was submitted",
        asked.table
    );
    Err(Error::new(Code::BatchContentMismatch, message)
        .with_hint("submit the batch again, and keep its files until it has finished"))
}

/// Hashes the sources and applies them.
pub(super) async fn run(
    serving: &Serving,
    run: &Run,
    listed: Option<Listed>,
) -> Result<JobOutcome> {
    let asked: v1::SubmitBatchRequest = stored::decode(&run.job.request.work)?;
    run.batch.send_replace(None);
    let submitted = async {
        let listed = match listed {
            Some(listed) => listed,
            None => relist(serving, &run.job, &asked).await?,
        };
        run.source_bytes.get_or_init(|| listed.bytes());
        let mut submission = listed.into_submission(serving, &asked).await?;
        if !run.job.request.work.ends_with(stored::SPARK_SCOPE) {
            submission.options.scope_dialect = Dialect::Legacy;
        }
        batches::submit(serving, submission).await
    };
    let record = run.claim.cancellation.guard(Box::pin(submitted)).await?;
    run.batch.send_replace(Some(Arc::clone(&record)));
    let ended = async { Ok(record.ended().await) };
    if run.claim.cancellation.guard(ended).await.is_err() {
        record.cancellation.cancel();
    }
    match record.ended().await {
        BatchStatus::Succeeded(result) => Ok(JobOutcome::Committed {
            version: result.version,
            batch_id: Some(result.batch_id.clone()),
        }),
        BatchStatus::Failed(error, _) => {
            Err(tidegate_cluster::metadata::JobFailure::of(&error).to_error())
        }
        _ => Err(Error::new(Code::Cancelled, "the batch was cancelled")),
    }
}
