//! Lists of batches: those that are in no table, then those that are, newest first.

use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tidegate_change::{BatchId, BatchResult, Result, TableVersion};
use tidegate_cluster::metadata::{BatchMark, JobOutcome, State, TableId};
use tidegate_engine::Reader;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::batches::BatchStatus;
use tidegate_rpc::batch::result_message;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;

use super::page;
use crate::jobs::submitted::{batch_message, batch_of};
use crate::serving::Serving;

/// Commits that are read at one time.
const READS: usize = 8;

/// Where the next page begins.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Place {
    /// Below this version of the table.
    Below(u64),
    /// Behind this batch of all tables, by time, table and version.
    Behind(i64, String, u64),
}

/// A page of batches.
pub(super) async fn list_batches(
    serving: &Serving,
    request: &tonic::Request<v1::ListBatchesRequest>,
) -> Result<v1::ListBatchesResponse> {
    let (caller, asked) = (Caller::of(request.extensions())?, request.get_ref());
    let place: Option<Place> = page::place(&asked.page_token)?;
    let size = page::size(asked.page_size);
    let coordinator = &serving.embedded.coordinator;
    let only = match asked.table.as_str() {
        "" => None,
        table => {
            caller.require(Permission::Inspect(table))?;
            Some(coordinator.cluster.table_named(table).await?.0)
        }
    };
    // What has no version stands before all that has one: on the first page, whole.
    let mut batches = match place {
        None => without_version(serving, only.as_ref()),
        Some(_) => Vec::new(),
    };
    batches.retain(|batch| caller.allows(Permission::Inspect(&batch.table)));
    let room = size.saturating_sub(batches.len()).max(1);
    let (with_version, next) = match &only {
        Some(_) => of_table(serving, &asked.table, place, room).await?,
        None => {
            of_all(
                serving,
                &caller,
                &*coordinator.cluster.state().await?,
                place,
                room,
            )
            .await?
        }
    };
    batches.extend(with_version);
    let next_page_token = next.map_or_else(|| Ok(String::new()), |place| page::token(&place))?;
    Ok(v1::ListBatchesResponse {
        batches,
        next_page_token,
    })
}

/// Jobs, and the other batches of this node, that run, failed or were cancelled; those that run first.
fn without_version(serving: &Serving, only: Option<&TableId>) -> Vec<v1::BatchSummary> {
    let mut found: Vec<(Option<i64>, v1::Batch)> = Vec::new();
    let state = serving.embedded.member().state();
    let mut seen = std::collections::BTreeSet::new();
    for job in state
        .jobs
        .all()
        .filter(|job| only.is_none_or(|only| *only == job.request.table))
    {
        let (Some(id), Some(table)) = (&job.request.batch_id, state.tables.get(&job.request.table))
        else {
            continue;
        };
        let is_committed = matches!(job.outcome(), Some(JobOutcome::Committed { .. }))
            || table.marks.iter().any(|mark| mark.id == *id);
        if seen.insert((job.request.table.clone(), id.clone())) && !is_committed {
            let batch = batch_of(crate::jobs::status::summary(&state, job));
            found.push((job.end.as_ref().map(|(_, ms)| *ms), batch));
        }
    }
    for record in serving.records().all() {
        let status = record.status();
        let is_listed = record.job.is_none() && only.is_none_or(|only| *only == record.table_id);
        if is_listed && !matches!(status, BatchStatus::Succeeded(_)) {
            found.push((status.failed_ms(), batch_message(&record, &status)));
        }
    }
    found.sort_by_key(|(ended_ms, _)| std::cmp::Reverse(ended_ms.unwrap_or(i64::MAX)));
    let summaries = found.into_iter().map(|(ended_ms, batch)| v1::BatchSummary {
        table: batch.table,
        batch_id: batch.batch_id,
        state: batch.state,
        result: None,
        finished_at: ended_ms.map(timestamp),
    });
    summaries.collect()
}

/// Batches of one table by its log, which goes back further than what the state remembers.
async fn of_table(
    serving: &Serving,
    table: &str,
    place: Option<Place>,
    room: usize,
) -> Result<(Vec<v1::BatchSummary>, Option<Place>)> {
    let log = serving.embedded.current_reader().await?.log(table)?;
    let below = match place {
        Some(Place::Below(version)) => Some(TableVersion(version)),
        _ => None,
    };
    let batches = tidegate_query::batches(log, below).take(room);
    let found: Vec<_> = batches.try_collect().await?;
    let last = found.last().filter(|_| found.len() == room);
    let next = last.map(|last| Place::Below(last.result.version.0));
    let summaries = found.iter().map(|batch| {
        succeeded(
            table,
            &batch.result.batch_id,
            Some(&batch.result),
            batch.timestamp_ms,
        )
    });
    Ok((summaries.collect(), next))
}

/// The batches that the state remembers of all tables.
async fn of_all(
    serving: &Serving,
    caller: &Caller,
    state: &State,
    place: Option<Place>,
    room: usize,
) -> Result<(Vec<v1::BatchSummary>, Option<Place>)> {
    let mut marks: Vec<_> = state
        .tables
        .values()
        .filter(|table| caller.allows(Permission::Inspect(&table.name)))
        .flat_map(|table| table.marks.iter().map(|mark| (table.name.as_str(), mark)))
        .map(|(table, mark)| ((mark.time_ms, table, mark.version.0), mark))
        .collect();
    marks.sort_by(|a, b| b.0.cmp(&a.0));
    if let Some(Place::Behind(time_ms, table, version)) = &place {
        let place = (*time_ms, table.as_str(), *version);
        marks.retain(|(at, _)| *at < place);
    }
    let has_more = marks.len() > room;
    marks.truncate(room);
    let next = marks
        .last()
        .filter(|_| has_more)
        .map(|((time_ms, table, version), _)| {
            Place::Behind(*time_ms, (*table).to_owned(), *version)
        });
    let reader = serving.embedded.current_reader().await?;
    let mut reads = Vec::with_capacity(marks.len());
    for ((time_ms, table, _), mark) in marks {
        reads.push(read_batch(
            reader.clone(),
            table.to_owned(),
            mark.clone(),
            time_ms,
        ));
    }
    let found = futures::stream::iter(reads)
        .buffered(READS)
        .try_collect()
        .await?;
    Ok((found, next))
}

async fn read_batch(
    reader: Reader,
    table: String,
    mark: BatchMark,
    time_ms: i64,
) -> Result<v1::BatchSummary> {
    let log = reader.log(&table)?;
    let commit = log.read_commit_if_there(mark.version).await?;
    let info = commit.as_ref().and_then(|commit| commit.info());
    let result = match info {
        Some(info) => info.batch_result()?,
        None => None,
    };
    // A commit of several batches holds the result of none of them alone.
    let result = result.filter(|result| result.batch_id == mark.id);
    Ok(succeeded(&table, &mark.id, result.as_ref(), time_ms))
}

fn succeeded(
    table: &str,
    batch_id: &BatchId,
    result: Option<&BatchResult>,
    time_ms: i64,
) -> v1::BatchSummary {
    v1::BatchSummary {
        table: table.to_owned(),
        batch_id: batch_id.0.clone(),
        state: v1::BatchState::Succeeded.into(),
        result: result.map(result_message),
        finished_at: Some(timestamp(time_ms)),
    }
}
