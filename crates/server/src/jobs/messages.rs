//! The progress and results of jobs, as gRPC messages.

use tidegate_apply::job::{ActivityReport, Retry};
use tidegate_apply::{BatchProgress, TableCheck};
use tidegate_cluster::VacuumReport;
use tidegate_engine::Optimized;
use tidegate_engine::monitoring::phase_word;
use tidegate_rpc::batch::version_message;
use tidegate_rpc::v1;

pub(crate) fn progress_message(progress: &BatchProgress) -> v1::BatchProgress {
    v1::BatchProgress {
        phase: phase_word(progress.phase).to_owned(),
        events_read_count: progress.events_read,
        source_bytes_read: progress.bytes_read,
        source_bytes_total: progress.bytes_total.unwrap_or_default(),
        buckets_merged_count: progress.buckets_merged,
        buckets_total: progress.buckets_total,
    }
}

/// `coordinator` is the endpoint of the node that runs the job.
pub(super) fn activity_message(report: ActivityReport, coordinator: &str) -> v1::JobActivity {
    let count = |tasks: usize| u32::try_from(tasks).unwrap_or(u32::MAX);
    let retry = |retry: Retry| v1::JobRetry {
        is_restart: retry.worker.is_none(),
        node: retry.worker.unwrap_or_else(|| coordinator.to_owned()),
        code: retry.error.code().as_str().to_owned(),
        message: retry.error.to_string(),
    };
    v1::JobActivity {
        phase: report.phase.to_owned(),
        tasks_count: count(report.tasks),
        finished_tasks_count: count(report.finished_tasks),
        workers: report.workers.into_iter().collect(),
        restarts_count: report.restarts,
        retried_tasks_count: report.retried_tasks,
        retries: report.recent_retries.into_iter().map(retry).collect(),
    }
}

pub(crate) fn optimized_message(done: &Optimized) -> v1::OptimizeResponse {
    v1::OptimizeResponse {
        version: done.version.map(version_message),
        files_removed_count: done.files_removed,
        files_added_count: done.files_added,
        bytes_removed: done.bytes_removed,
        bytes_added: done.bytes_added,
        rows_count: done.rows,
        dead_rows_dropped_count: done.dead_rows_dropped,
    }
}

pub(crate) fn vacuum_message(report: VacuumReport) -> v1::VacuumResponse {
    v1::VacuumResponse {
        oldest_version: version_message(report.oldest_version),
        files_count: report.files,
        bytes: report.bytes,
        log_files_count: report.log_files,
        has_more: report.has_more,
        paths: report.paths,
    }
}

pub(crate) fn check_message(check: TableCheck) -> v1::VerifyResponse {
    v1::VerifyResponse {
        version: version_message(check.version),
        files_count: check.files,
        bytes: check.bytes,
        deleted_rows_count: check.deleted_rows,
        hidden_files_count: check.hidden_files,
        rows_count: check.rows,
        tombstones_count: check.tombstones,
        differences_count: check.differences_count,
        differences: check.differences,
    }
}
