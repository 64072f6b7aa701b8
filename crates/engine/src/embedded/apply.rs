//! One call of `apply`: its sources are one batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::{BatchObserver, NameKey};
use tidegate_change::source::InputOrder;
use tidegate_change::spec::Dialect;
use tidegate_change::{BatchId, BatchResult, Code, Digest, Error, Result, TableVersion, Warning};
use tidegate_cluster::coordinator::ViewCounts;
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::limits::SOURCE_BYTES_MAX;
use tidegate_cluster::metadata::{BatchKey, OffsetRange, ProducerSequence, TableId};
use tidegate_cluster::{BatchRequest, Workers};
use tidegate_decode::FileFormat;

use crate::completeness::{FileSelection, require_parts};
use crate::embedded::TableEngine;
use crate::embedded::entrance::BatchSubmitter;
use crate::embedded::retry::lost_key_warning;
use crate::embedded::rounds::{FileRound, have_ledger, sort_numbers_by_value};
use crate::files::{LedgerAddition, StoredLedger};
use crate::input::DigestKeys;
use crate::input::source::{SourceArgument, SourceSet};

/// How often a batch is compared again with a ledger that keeps changing.
const REPETITIONS_MAX: u32 = 16;

/// How to apply a batch.
#[derive(Clone, Debug, Default)]
pub struct ApplyOptions {
    /// The batch's id; without it derived from the sequence, or else from content and table.
    pub batch_id: Option<String>,
    /// Place of the batch in the sequence of its source.
    pub sequence: Option<ProducerSequence>,
    /// The submitter's own time of the batch, by which an id that may have been forgotten is refused,
    /// milliseconds.
    pub logical_time_ms: Option<i64>,
    /// Format of all files; told by content and name without it.
    pub format: Option<FileFormat>,
    /// Set if the sources are a complete snapshot.
    pub snapshot: Option<tidegate_change::Snapshot>,
    /// The dialect of the snapshot's scope. It is legacy anyway while a worker may know no other.
    pub scope_dialect: Dialect,
    /// Apply again the files whose rows were deleted or, without any such file and without a batch id, all of them.
    pub force: bool,
    /// If the batch id has committed, apply the files that it lacked.
    pub new_files: bool,
    /// Execute and count, but commit nothing.
    pub dry_run: bool,
    /// What the order of the events means.
    pub input_order: InputOrder,
    /// What the expectations of views found in the sources.
    pub view_counts: ViewCounts,
    /// Who sees how far the batch is.
    pub observer: Option<Arc<dyn BatchObserver>>,
}

impl ApplyOptions {
    /// The digest of a batch whose files have this one.
    pub fn with_snapshot(&self, files: Digest) -> Digest {
        self.snapshot
            .as_ref()
            .map_or(files, |snapshot| snapshot.digest(files))
    }

    /// The batch id, unless it is derived from the content.
    pub fn named_id(&self) -> Option<BatchId> {
        let numbered = |sequence: &ProducerSequence| {
            format!(
                "{}:{}:{}",
                sequence.source, sequence.producer_epoch, sequence.number
            )
        };
        self.batch_id
            .clone()
            .or_else(|| self.sequence.as_ref().map(numbered))
            .map(BatchId)
    }
}

/// Whether a file has the name that the Spark connector gives to the rows of a task: `spark-`, a UUID and the batch id.
pub(super) fn is_staged_by_spark(file: &tidegate_apply::SourceFile) -> bool {
    let name = file.name.rsplit('/').next().unwrap_or_default();
    let id = name
        .strip_prefix("spark-")
        .and_then(|rest| rest.split_once('.'));
    id.is_some_and(|(id, _)| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// A batch whose files and content are known.
#[derive(Debug)]
pub struct Submission {
    pub table: String,
    pub sources: SourceSet,
    /// Digest of what the submitter sent.
    pub input_digest: Digest,
    /// Offsets that the submitter sends; they are checked.
    pub offsets: BTreeMap<String, OffsetRange>,
    pub options: ApplyOptions,
}

impl Submission {
    /// A copy whose files last only as long as these.
    pub(super) fn shared(&self) -> Self {
        Self {
            table: self.table.clone(),
            sources: self.sources.shared(),
            input_digest: self.input_digest,
            offsets: self.offsets.clone(),
            options: self.options.clone(),
        }
    }

    /// A batch of files.
    pub(crate) async fn of_files(
        table: &str,
        mut sources: SourceSet,
        options: ApplyOptions,
        workers: &dyn Workers,
    ) -> Result<Self> {
        Ok(Self {
            table: table.to_owned(),
            input_digest: sources.digest_with(workers, table).await?,
            sources,
            offsets: BTreeMap::new(),
            options,
        })
    }
}

/// A batch with its id, ready to be run.
#[derive(Debug)]
pub struct IdentifiedBatch {
    pub table_id: TableId,
    pub request: BatchRequest,
    /// What its result must report about its identity.
    pub warning: Option<Warning>,
    /// What was submitted, if a ledger has decided about it, and may have to decide again.
    submitted: Option<Box<Submission>>,
    /// How often it has done so.
    repetitions: u32,
    /// Holds what was spooled until the batch is done.
    _sources: SourceSet,
}

impl TableEngine {
    /// Applies the sources to a table as one batch, once.
    ///
    /// # Errors
    /// What refuses the batch, or what keeps its outcome from being known; the same call again is safe.
    pub fn apply<'a>(
        &'a self,
        table: &'a str,
        sources: &'a [SourceArgument],
        options: &'a ApplyOptions,
    ) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            // A table that is not there is told before its sources are read.
            self.cluster().known_table_named(table).await?;
            let stores = &self.options.stores;
            let selection = FileSelection::of(options.snapshot.is_some());
            let set = SourceSet::collect(sources, selection, options.format, &self.sources, stores);
            let set = match set.await {
                Ok(set) => set,
                Err(error) => {
                    return self
                        .without_sources(table, options.batch_id.as_deref(), error)
                        .await;
                }
            };
            let submission =
                Submission::of_files(table, set, options.clone(), &*self.options.workers).await?;
            self.run(&self.identify(submission).await?).await
        })
    }

    /// The newest version of a table.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub fn newest_version<'a>(
        &'a self,
        table: &'a str,
    ) -> BoxFuture<'a, Result<Option<TableVersion>>> {
        Box::pin(async move {
            let (_, state) = self.cluster().table_named(table).await?;
            Ok(state.head)
        })
    }

    /// Gives a batch its id.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what is wrong with the options.
    pub fn identify(&self, mut submission: Submission) -> BoxFuture<'_, Result<IdentifiedBatch>> {
        Box::pin(async move {
            check_options(&submission.options, &submission.offsets)?;
            let (sources, options) = (&submission.sources, &submission.options);
            if have_ledger(self, sources, options) && submission.offsets.is_empty() {
                let submitted = Some(Box::new(submission.shared()));
                let batch = Box::pin(FileRound::identify(self, submission)).await?;
                return Ok(IdentifiedBatch { submitted, ..batch });
            }
            if options.force
                && options
                    .named_id()
                    .is_some_and(|id| !NameKey::is_derived(&id.0))
            {
                Feature::RERUNS.require(self.member().protocol())?;
                let message = "force can be used with a batch id only for files, without a snapshot or offsets";
                return Err(Error::new(Code::InvalidArgument, message));
            }
            if std::mem::take(&mut submission.options.new_files) {
                return Box::pin(super::loads::identify_round(self, submission)).await;
            }
            identify_batch(self, submission).await
        })
    }

    /// Runs a batch, or returns the answer that the table holds.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn run<'a>(&'a self, batch: &'a IdentifiedBatch) -> BoxFuture<'a, Result<BatchResult>> {
        Box::pin(async move {
            let requests = vec![batch.request.clone()];
            let mut results = self.run_batch(requests, BatchSubmitter::Caller).await;
            let missing = || Error::internal("a batch has no result");
            let mut result = match (results.pop().ok_or_else(missing)?, &batch.submitted) {
                (Err(error), Some(submitted))
                    if LedgerAddition::is_outdated(&error)
                        && batch.repetitions < REPETITIONS_MAX =>
                {
                    let mut again = self.identify(submitted.shared()).await?;
                    again.repetitions = batch.repetitions + 1;
                    again.request.observer.clone_from(&batch.request.observer);
                    return self.run(&again).await;
                }
                (result, _) => result?,
            };
            let unreported = batch
                .warning
                .clone()
                .filter(|warning| !result.warnings.contains(warning));
            result.warnings.extend(unreported);
            Ok(result)
        })
    }

    /// The id of a batch of sources with this digest. A batch that was committed before a column was hidden keeps
    /// its id, so that repeating it has no effect.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage error.
    pub fn batch_id_of_sources<'a>(
        &'a self,
        table: &'a str,
        table_id: &'a TableId,
        sources: &'a SourceSet,
        content: Digest,
        keys: &'a DigestKeys,
        options: &'a ApplyOptions,
    ) -> BoxFuture<'a, Result<BatchId>> {
        let undated = sources.with_partitions(content);
        let digest = if have_ledger(self, sources, options) {
            sources.with_dates(undated)
        } else {
            undated
        };
        Box::pin(async move {
            let plain_id = self.batch_id(table_id, digest, options)?;
            let mut candidates = keys.batch_forms(&plain_id, content);
            if options.named_id().is_some() {
                if keys.keyed_id(&plain_id).is_none() {
                    return Ok(plain_id);
                }
                // Jobs and retries name the id that was derived for them, perhaps before a column was hidden.
                for (id, _) in &candidates {
                    if self.coordinator.result_of(table, id).await?.is_some() {
                        return Ok(id.clone());
                    }
                }
                let is_derived =
                    plain_id == self.batch_id(table_id, digest, &ApplyOptions::default())?;
                return Ok(if is_derived {
                    candidates.remove(0).0
                } else {
                    plain_id
                });
            }
            let (current, _) = candidates.remove(0);
            if options.force {
                return Ok(current);
            }
            // Before a table had a ledger, its ids left dated directories out.
            let earlier = (digest != undated).then(|| self.batch_id(table_id, undated, options));
            for (id, _) in earlier
                .transpose()?
                .iter()
                .flat_map(|id| keys.batch_forms(id, content))
                .collect::<Vec<_>>()
            {
                if let Some((version, _)) = self.committed_version(table, &id).await?
                    && StoredLedger::of(&*self.cluster().snapshot(table).await?)?
                        .is_later_than(version)
                {
                    return Ok(id);
                }
            }
            for (id, input_digest) in candidates {
                let former = BatchKey {
                    id,
                    input_digest,
                    sequence: None,
                    logical_time_ms: None,
                };
                if self.coordinator.answer_to(table, &former).await?.is_some() {
                    return Ok(former.id);
                }
            }
            Ok(current)
        })
    }

    /// The given id, or one by which the same place in a sequence, or the same content on the same table, is
    /// the same batch.
    ///
    /// # Errors
    /// None at present.
    pub fn batch_id(&self, id: &TableId, input: Digest, options: &ApplyOptions) -> Result<BatchId> {
        match options.named_id() {
            Some(given) => Ok(given),
            None => {
                let nonce = options.force.then(|| self.options.random.next_u64());
                let text = format!("{id}/{input}/{nonce:?}");
                let hex = Digest::of(text.as_bytes()).to_hex();
                Ok(BatchId(format!(
                    "content-{}",
                    hex.get(..32).unwrap_or(&hex)
                )))
            }
        }
    }
}

/// Gives a batch its id, whatever a ledger knows of its files.
pub(super) fn identify_batch(
    tables: &TableEngine,
    mut submission: Submission,
) -> BoxFuture<'_, Result<IdentifiedBatch>> {
    Box::pin(async move {
        // With a scope, each part can be a snapshot of its own.
        let snapshot = submission.options.snapshot.as_ref();
        if snapshot.is_some_and(|own| own.scope.is_none()) {
            let names = submission.sources.files.iter().map(|own| own.name.as_str());
            require_parts(&submission.table, names)?;
        }
        // What anybody was told before this call counts for the batch: from here on this member knows it.
        let (table_id, state) = tables.cluster().table_named(&submission.table).await?;
        let keys = if submission.sources.files.is_empty() {
            DigestKeys::default()
        } else {
            tables.input_keys(&submission.table).await?
        };
        let content = submission.options.with_snapshot(submission.input_digest);
        let id = tables
            .batch_id_of_sources(
                &submission.table,
                &table_id,
                &submission.sources,
                content,
                &keys,
                &submission.options,
            )
            .await?;
        let input_digest = tables.digest_of(&submission, &id, &keys).await?;
        let keying = if submission.sources.is_upload() {
            keys.rename_upload(&mut submission.sources.files);
            DigestKeys::key_upload
        } else {
            DigestKeys::key_request
        };
        let is_listed = submission
            .sources
            .files
            .iter()
            .all(|file| file.trace.is_some());
        if is_listed && submission.options.snapshot.is_none() {
            sort_numbers_by_value(&mut submission.sources.files);
        }
        let is_plain = keys.is_empty() && !submission.sources.files.is_empty();
        if let Some(snapshot) = &mut submission.options.snapshot {
            snapshot.scope_dialect = Some(submission.options.scope_dialect);
            // Only a pipeline knows which export it corrects.
            snapshot.is_correction = false;
        }
        let request = BatchRequest {
            keying: is_plain.then_some(keying),
            key: BatchKey {
                id,
                input_digest,
                sequence: submission.options.sequence,
                logical_time_ms: submission.options.logical_time_ms,
            },
            table: submission.table,
            table_id: Some(table_id.clone()),
            input_order: match submission.sources.files.iter().any(is_staged_by_spark) {
                true => InputOrder::Unordered,
                false => submission.options.input_order,
            },
            sources: submission.sources.files.clone(),
            snapshot: submission.options.snapshot,
            offsets: submission.offsets,
            dry_run: submission.options.dry_run,
            view_counts: submission.options.view_counts,
            observer: submission.options.observer,
            cancellation: tables.coordinator.context().statement_cancellation(),
            arrival: Some(tables.member().with_state(|state| state.last_applied)),
            editor: None,
            replacement: None,
        };
        let warning = lost_key_warning(&request.key, &state, &keys);
        if let Some(warning) = &warning {
            // The commit stores it, because a job's result is read from there.
            request.view_counts.warn(warning.clone());
        }
        Ok(IdentifiedBatch {
            warning,
            table_id,
            request,
            submitted: None,
            repetitions: 0,
            _sources: submission.sources,
        })
    })
}

/// Rejects what is wrong with a batch whatever its sources and its table are.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn check_options(
    options: &ApplyOptions,
    offsets: &BTreeMap<String, OffsetRange>,
) -> Result<()> {
    check_offsets(offsets)?;
    check_sequence(options)?;
    let is_plain = options.sequence.is_none() && options.snapshot.is_none() && offsets.is_empty();
    let message = match options.named_id() {
        None if options.new_files => "new_files needs a batch id",
        Some(_) if options.new_files && !is_plain => {
            "new_files cannot be used with a snapshot, a sequence or offsets"
        }
        Some(given) if given.0.is_empty() => "the batch id is empty",
        _ => return Ok(()),
    };
    Err(Error::new(Code::InvalidArgument, message))
}

/// Refuses a place in a sequence that names no source, or that is to be taken twice.
fn check_sequence(options: &ApplyOptions) -> Result<()> {
    let Some(sequence) = &options.sequence else {
        return Ok(());
    };
    let why = match sequence.source.len() {
        0 => "its source is empty".to_owned(),
        length if length > SOURCE_BYTES_MAX => {
            format!("its source is longer than {SOURCE_BYTES_MAX} bytes")
        }
        _ if options.force => "cannot be used with force".to_owned(),
        _ => return Ok(()),
    };
    Err(Error::new(
        Code::InvalidArgument,
        format!("sequence: {why}"),
    ))
}

/// Refuses offsets that end before they begin: the table would keep an older one and ask for it again.
fn check_offsets(offsets: &BTreeMap<String, OffsetRange>) -> Result<()> {
    let is_turned = |range: &OffsetRange| range.from.is_some_and(|from| from > range.to);
    match offsets.iter().find(|(_, range)| is_turned(range)) {
        None => Ok(()),
        Some((partition, range)) => {
            let message = format!(
                "offsets of {partition}: the end, {}, is before the start",
                range.to
            );
            Err(Error::new(Code::InvalidArgument, message))
        }
    }
}
