//! Jobs other than batches: optimize, vacuum, verify, export, alter and erase.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use tidegate_apply::job::ExportStaging;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Digest, Error, Result, TableSpec};
use tidegate_cluster::metadata::limits::NAME_BYTES_MAX;
use tidegate_cluster::metadata::{
    Job, JobFailure, JobOutcome, JobRequest, JobType, Passage, WORK_BYTES_MAX,
};
use tidegate_engine::VerifyOptions;
use tidegate_engine::export::{Export, ExportPieces};
use tidegate_engine::input::DigestKeys;
use tidegate_engine::memory::Demand;
use tidegate_engine::privacy::{Order, Report};
use tidegate_engine::reader::tickets::version_from;
use tidegate_rpc::batch::version_message;
use tidegate_rpc::flight::ExportRequest;
use tidegate_rpc::v1;
use tidegate_rpc::v1::job::Result as Done;
use tidegate_rpc::v1::submit_job_request::Work;

use super::{Run, status, stored};
use crate::jobs::messages::{check_message, optimized_message, vacuum_message};
use crate::serving::Serving;

/// Separates a stored request from the digest of the spec that it was submitted against, or from an erasure's order.
const BASIS_SEPARATOR: char = ' ';

/// Records a job, or returns the one that stands for it.
///
/// # Errors
/// `TABLE_NOT_FOUND`, or what is wrong with the request.
pub(crate) async fn start(
    serving: &Serving,
    mut asked: v1::SubmitJobRequest,
    retried_since: Option<i64>,
) -> Result<Arc<Job>> {
    let invalid = |message: String| Error::new(Code::InvalidArgument, message);
    let id = match std::mem::take(&mut asked.job_id) {
        id if id.is_empty() => super::new_id(serving),
        id if id.len() > NAME_BYTES_MAX => {
            return Err(invalid(format!(
                "job_id: is longer than {NAME_BYTES_MAX} bytes"
            )));
        }
        id => id,
    };
    let (table, state) = serving.embedded.cluster().table_named(&asked.table).await?;
    let identity_of = |asked: &v1::SubmitJobRequest| {
        Digest::of(format!("{table}/{}", stored::encode(asked)).as_bytes())
    };
    // Release 0.7.0 stored a job in the form in which it was sent.
    let sent_identity = identity_of(&asked);
    asked.work = asked.work.map(Work::into_stored_form);
    let identity = identity_of(&asked);
    let keys = if matches!(
        asked.work,
        Some(Work::Erase(_) | Work::EraseWith(v1::ErasureJob { hide: None, .. }))
    ) {
        serving
            .embedded
            .table_keys(&stored_spec(serving, &asked.table).await?.spec)
            .await?
    } else {
        DigestKeys::default()
    };
    let mut basis = String::new();
    let kind = match &mut asked.work {
        Some(Work::Optimize(_)) => JobType::Optimize,
        Some(Work::Vacuum(_)) => JobType::Vacuum,
        Some(Work::Verify(_)) => JobType::Verify,
        Some(Work::Erase(erasure)) => {
            let job = std::mem::take(erasure).into();
            basis = erasure_order(serving, &asked.table, &id, &job).await?;
            JobType::Erase
        }
        Some(Work::EraseWith(job)) => {
            let job = std::mem::take(job);
            basis = erasure_order(serving, &asked.table, &id, &job).await?;
            JobType::Erase
        }
        Some(Work::Export(export)) => {
            serving.config.exports.allow_export(&export.location)?;
            export.version = export.version.or_else(|| state.head.map(version_message));
            version_from("version", export.version.unwrap_or_default())?;
            JobType::Export
        }
        Some(Work::Alter(v1::AlterJob {
            spec,
            column: Some(_),
        })) if spec.is_empty() => JobType::Alter,
        Some(Work::Alter(v1::AlterJob {
            column: Some(_), ..
        })) => {
            return Err(invalid("alter: expected either spec or column".into()));
        }
        Some(Work::Alter(alter)) => {
            TableSpec::from_yaml(&alter.spec)?;
            basis = spec_digest(serving, &asked.table).await?;
            JobType::Alter
        }
        Some(Work::AllowColumn(_)) => JobType::Alter,
        _ => return Err(unknown_work()),
    };
    let request = JobRequest {
        id: id.clone(),
        kind,
        table,
        batch_id: None,
        fingerprint: keys.stored(identity),
        work: format!("{}{BASIS_SEPARATOR}{basis}", stored::encode(&asked)),
        table_name: asked.table,
        submitted_ms: serving.embedded.options.clock.now_ms(),
        passable: None,
    };
    let job = super::submit(serving, request, None, retried_since).await?;
    let is_same = |identity| keys.forms(identity).contains(&job.request.fingerprint);
    if is_same(identity) || is_same(sent_identity) {
        Ok(job)
    } else {
        Err(invalid(format!("job {id}: the id was used for other work")))
    }
}

fn unknown_work() -> Error {
    Error::new(
        Code::InvalidArgument,
        "work: expected optimize, vacuum, verify, export, alter or erase",
    )
}

/// What the job of an erasure stores instead of its request, which identifies a person.
async fn erasure_order(
    serving: &Serving,
    table: &str,
    id: &str,
    job: &v1::ErasureJob,
) -> Result<String> {
    let embedded = &serving.embedded;
    // A condition must see the rows of earlier jobs, and cannot wait in the job.
    let has_condition = job
        .erasure
        .iter()
        .any(|erasure| !erasure.condition.is_empty());
    let is_known = embedded
        .member()
        .with_state(|state| state.jobs.named(id).is_some());
    let order = if has_condition && !is_known {
        embedded.in_order(table, Passage::None, move |ordered| {
            let eraser = serving.eraser.clone().through(Arc::new(ordered));
            Box::pin(async move { eraser.order_erasure(table, job).await })
        })
    } else {
        serving.eraser.order_erasure(table, job)
    };
    let mut order = order.await?;
    if !is_known {
        serving.eraser.store_request(&mut order).await?;
        serving.eraser.prepare_erasure(table, &order).await;
    }
    Ok(serde_json::json!(order).to_string())
}

/// Does work for an RPC that waits for it: as a job, unless the cluster has none yet or the request is too large.
///
/// # Errors
/// The error of the work, `CANCELLED`, or `UNAVAILABLE` if the node stops first.
pub(crate) async fn complete(
    serving: Serving,
    table: String,
    work: Work,
    retried_since: Option<i64>,
) -> Result<Done> {
    let asked = v1::SubmitJobRequest {
        table: table.clone(),
        job_id: String::new(),
        work: Some(work.clone()),
    };
    if stored::encode(&asked).len() > WORK_BYTES_MAX {
        return execute(&serving, &table, work).await;
    }
    let job = start(&serving, asked, retried_since).await?;
    let job = status::wait(&serving, &job).await?;
    let id = &job.request.id;
    match job.outcome() {
        None => Err(Serving::stopping()
            .with_hint(format!("the job continues; use `tidegate job wait {id}`"))),
        Some(JobOutcome::Failed(failure)) => Err(failure.to_error()),
        Some(JobOutcome::Cancelled) => Err(Error::new(
            Code::Cancelled,
            format!("table {table}: job {id} was cancelled"),
        )),
        Some(_) => status::result(&serving, &job)
            .await?
            .ok_or_else(|| Error::internal("a job has no result")),
    }
}

async fn stored_spec(serving: &Serving, table: &str) -> Result<ResolvedSpec> {
    let snapshot = serving.embedded.cluster().snapshot(table).await?;
    tidegate_engine::reader::resolved_spec(table, &snapshot)
}

async fn spec_digest(serving: &Serving, table: &str) -> Result<String> {
    let spec = stored_spec(serving, table).await?.spec;
    Ok(spec.digest()?.to_hex())
}

fn request_and_basis(job: &Job) -> (&str, &str) {
    let work = &job.request.work;
    work.split_once(BASIS_SEPARATOR).unwrap_or_default()
}

fn stored_order(job: &Job) -> Result<Order> {
    let (_, basis) = request_and_basis(job);
    serde_json::from_str(basis)
        .map_err(|e| Error::corrupt("failed to decode a stored job").with_source(e))
}

/// Runs after this node has worked on a job, and deletes what a finished erasure kept for another run.
pub(super) async fn release_after_run(serving: &Serving, submitted: &Job) {
    if submitted.request.kind != JobType::Erase {
        return;
    }
    let release = async {
        let order = stored_order(submitted)?;
        serving.eraser.release_requests(&order).await
    };
    let released = tokio::select! {
        released = release => released,
        () = serving.stopped() => return,
    };
    if let Err(error) = released {
        tracing::warn!(job = submitted.request.id, %error, "failed to delete the request of an erasure; a later erasure retries");
    }
}

pub(super) async fn run(serving: &Serving, run: &Run) -> Result<JobOutcome> {
    let (request, basis) = request_and_basis(&run.job);
    let v1::SubmitJobRequest { table, work, .. } = stored::decode(request)?;
    let work = work.ok_or_else(|| Error::corrupt("a stored job has no work"))?;
    // A job can outlive its node by days, and must not undo what was changed since.
    let is_resumed = run.job.owner != Some(run.claim.owner);
    let mut failure = None;
    let result = if run.job.request.kind == JobType::Erase {
        let order = stored_order(&run.job)?;
        let receipt = serving.eraser.run_erasure(&table, &order).await?;
        failure = receipt
            .require_complete()
            .err()
            .filter(|_| !order.allows_remains());
        erased(&receipt)
    } else if is_resumed && !basis.is_empty() && basis != spec_digest(serving, &table).await? {
        let message = format!("table {table}: the spec changed while the job had no coordinator");
        return Err(Error::new(Code::CommitConflict, message)
            .with_hint("check the spec, and then alter it again"));
    } else {
        execute(serving, &table, work).await?
    };
    let result = stored::encode(&v1::Job {
        result: Some(result),
        ..v1::Job::default()
    });
    Ok(match failure {
        None => JobOutcome::Succeeded(result),
        Some(error) => JobOutcome::Failed(JobFailure {
            result: Some(result.into()),
            ..JobFailure::of(&error.context(format!("job {}", run.job.request.id)))
        }),
    })
}

async fn erase(serving: &Serving, table: &str, job: &v1::ErasureJob) -> Result<Done> {
    let receipt = serving.eraser.erase(table, job, false).await?;
    if !job.allow_remains {
        receipt.require_complete()?;
    }
    Ok(erased(&receipt))
}

fn erased(receipt: &Report) -> Done {
    Done::Erase(v1::EraseResponse {
        report: receipt.to_string(),
    })
}

/// Work with an attempt stops by itself when its job is cancelled, so that it can delete its files. The rest is dropped.
async fn execute(serving: &Serving, table: &str, work: Work) -> Result<Done> {
    let embedded = &serving.embedded;
    let cancellation = embedded.coordinator.context().cancellation();
    Ok(match work {
        Work::Optimize(job) => Done::Optimize(optimized_message(
            &embedded.optimize(table, job.full).await?,
        )),
        Work::Vacuum(_) => Done::Vacuum(vacuum_message(
            cancellation.guard(embedded.vacuum(table, false)).await?,
        )),
        Work::Verify(job) => Done::Verify(
            cancellation
                .guard(Box::pin(verify(serving, table, job.index)))
                .await?,
        ),
        Work::Erase(asked) => erase(serving, table, &asked.into()).await?,
        Work::EraseWith(job) => erase(serving, table, &job).await?,
        Work::Export(job) => Done::Export(Box::pin(export_to(serving, table, job)).await?),
        Work::Alter(job) => {
            let version = match &job.column {
                Some(column) => {
                    let derive =
                        |stored: &ResolvedSpec| tidegate_engine::with_column_change(stored, column);
                    embedded.alter_table_with(table, &derive).await?
                }
                None => {
                    let spec = TableSpec::from_yaml(&job.spec)?;
                    embedded.alter_table(table, spec).await?
                }
            };
            Done::Alter(v1::AlterTableResponse {
                version: version_message(version),
            })
        }
        Work::AllowColumn(name) => {
            let derive = |stored: &ResolvedSpec| {
                let mut spec = stored.spec.clone();
                tidegate_apply::Guard::allow(&mut spec, &name);
                Ok(spec)
            };
            Done::Alter(v1::AlterTableResponse {
                version: version_message(embedded.alter_table_with(table, &derive).await?),
            })
        }
        _ => return Err(unknown_work()),
    })
}

async fn verify(serving: &Serving, table: &str, with_index: bool) -> Result<v1::VerifyResponse> {
    let embedded = &serving.embedded;
    let demand = Demand {
        input_bytes: 0,
        scans_table: true,
        runs_on_workers: false,
        is_from_pipeline: false,
    };
    let grant = embedded.memory().admit(demand).await?;
    let options = VerifyOptions {
        with_index,
        memory_bytes: grant.memory_bytes,
        spill: embedded.spill(),
    };
    let reader = embedded.current_reader().await?;
    let check = reader.verify_on(table, &options, &*embedded.options.workers);
    Ok(check_message(check.await?))
}

async fn export_to(serving: &Serving, table: &str, job: v1::ExportJob) -> Result<v1::ExportResult> {
    let run = serving.embedded.coordinator.context().run().cloned();
    let run = run.ok_or_else(|| Error::internal("an export has no job"))?;
    // Another node may have other settings than the one that accepted the job.
    serving.config.exports.allow_export(&job.location)?;
    let version = version_from("version", job.version.unwrap_or_default())?;
    let request = ExportRequest {
        table: table.to_owned(),
        version: version.0,
        memory_bytes: serving.export_memory(),
    };
    let _turn = run.cancellation.guard(serving.export_turn()).await?;
    let export = Export::open(&job.location, &serving.embedded.options).await?;
    let staging = if serving.config.is_clustered() {
        Some(export.admit_workers().await?)
    } else {
        None
    };
    let files = export_pieces(serving.clone(), request, staging);
    // After the last file the earlier export is replaced, which a cancellation must not interrupt.
    let state = (files, run, serving.clone(), table.to_owned());
    let files = stream::try_unfold(state, |(mut files, run, serving, table)| async move {
        match run.cancellation.guard(files.try_next()).await? {
            Some(piece) => Ok(Some((piece, (files, run, serving, table)))),
            None => serving
                .embedded
                .coordinator
                .jobs
                .seal_job(&run, &table)
                .await
                .map(|()| None),
        }
    });
    let exported = export.write(table, version, files.boxed()).await?;
    Ok(v1::ExportResult {
        version: version_message(exported.version),
        rows_count: exported.rows,
        files_count: exported.files.len() as u64,
        bytes: exported.bytes,
    })
}

/// Starts an export's tasks when its first file is asked for, so that a failure to start cleans up like any other.
fn export_pieces(
    serving: Serving,
    request: ExportRequest,
    staging: Option<ExportStaging>,
) -> ExportPieces {
    let start = async move {
        let embedded = Arc::clone(&serving.embedded);
        let limits = serving.export_limits();
        let reader = embedded.current_reader().await?;
        let pieces = async move {
            reader
                .export_pieces(request, &embedded.options, limits, staging)
                .await
        };
        serving.threads.run(pieces).await
    };
    stream::once(start).try_flatten().boxed()
}
