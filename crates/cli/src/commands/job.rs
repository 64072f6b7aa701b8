//! `tidegate job …`, and the options of commands that can start a job.

use std::time::Duration;

use super::table::timestamp;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result};
use tidegate_client::v1::job::Result as Done;
use tidegate_client::v1::submit_job_request::Work;
use tidegate_client::{job_activity_json, job_state_word, result_from, timestamp_ms, v1};

use super::apply::span;
use crate::backend::{check_of, optimized_of, report_of};
use crate::context::Context;
use crate::render::{self, NodeNames};

const PAGE_SIZE: u32 = 1_000;
const LIST_COLUMNS: [&str; 10] = [
    "job_id",
    "table",
    "kind",
    "state",
    "batch_id",
    "node_id",
    "takeovers",
    "submitted_at",
    "finished_at",
    "waiting_for",
];

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// List unfinished jobs, then finished ones, latest first.
    List {
        /// Table name; all tables if omitted.
        table: Option<String>,
        /// Maximum number of jobs.
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: usize,
    },
    /// Show the status, progress or result of a job.
    Show {
        /// Job id.
        job_id: String,
    },
    /// Wait for a job and show its result. Fails if the job fails or is cancelled, or if a verification finds differences.
    Wait {
        /// Job id.
        job_id: String,
        /// Stop waiting after this time, such as 30s or 5m; the job continues.
        #[arg(long, value_name = "DURATION", value_parser = span)]
        timeout: Option<Duration>,
    },
    /// Cancel a job, unless it is already committing.
    Cancel {
        /// Job id.
        job_id: String,
    },
}

/// Options of a command that can return before its work is done.
#[derive(Debug, Args)]
pub(crate) struct Detach {
    /// Start a job on the cluster, print its id and return.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// The job's id. Repeating it returns the same job.
    #[arg(long, value_name = "ID", requires = "no_wait")]
    job_id: Option<String>,
}

impl Detach {
    /// Starts a job and prints it.
    pub(crate) async fn start(&self, context: &Context, table: &str, work: Work) -> Result<()> {
        let client = context.require_node("--no-wait")?;
        show(
            context,
            client
                .submit_job(table, work, self.job_id.as_deref())
                .await?,
        )
    }
}

#[derive(Debug, Serialize)]
struct JobLine {
    job_id: String,
    table: String,
    kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    statement: Option<String>,
    state: &'static str,
    batch_id: Option<String>,
    node_id: Value,
    takeovers: u32,
    submitted_at: Option<String>,
    finished_at: Option<String>,
    waiting_for: Option<String>,
    /// Only in a list, because the details have the whole error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error_code: Option<String>,
}

#[derive(Debug, Serialize)]
struct JobDetails {
    #[serde(flatten)]
    line: JobLine,
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Value>,
}

impl JobLine {
    fn of(job: &v1::Job) -> Self {
        Self {
            job_id: job.job_id.clone(),
            table: job.table.clone(),
            kind: job.kind.clone(),
            statement: Some(job.statement.clone()).filter(|text| !text.is_empty()),
            state: job_state_word(job.state()),
            batch_id: Some(job.batch_id.clone()).filter(|id| !id.is_empty()),
            node_id: job.node_id.into(),
            error_code: None,
            takeovers: job.takeovers_count,
            submitted_at: job.submitted_at.as_ref().map(timestamp_ms).map(timestamp),
            finished_at: job.finished_at.as_ref().map(timestamp_ms).map(timestamp),
            waiting_for: Some(job.waiting_for.clone()).filter(|text| !text.is_empty()),
        }
    }
}

pub(crate) async fn run(context: &Context, noun: Noun) -> Result<()> {
    let client = context.require_node("job")?;
    match noun {
        Noun::List { table, limit } => {
            let nodes = NodeNames::of(context).await;
            let line = |job: &v1::Job| JobLine {
                node_id: nodes.name(job.node_id),
                error_code: job.error.as_ref().map(|error| error.code.clone()),
                ..JobLine::of(job)
            };
            let (mut lines, mut token) = (Vec::new(), String::new());
            loop {
                let page = client
                    .list_jobs(table.as_deref(), PAGE_SIZE, &token)
                    .await?;
                lines.extend(page.jobs.iter().map(line));
                token = page.next_page_token;
                if token.is_empty() || lines.len() >= limit {
                    lines.truncate(limit);
                    return render::objects(context, &lines, &LIST_COLUMNS);
                }
            }
        }
        Noun::Show { job_id } => show(context, client.job(&job_id).await?),
        Noun::Cancel { job_id } => show(context, client.cancel_job(&job_id).await?),
        Noun::Wait { job_id, timeout } => {
            let job = match client.wait_for_job(&job_id, timeout).await {
                Err(error) if error.code() == Code::ErasureIncomplete => {
                    show(context, client.job(&job_id).await?)?;
                    return Err(error);
                }
                job => job?,
            };
            show(context, job.clone())?;
            match job.result {
                Some(Done::Verify(check)) => check_of(check)?.require_agreement(&job.table),
                _ => Ok(()),
            }
        }
    }
}

fn show(context: &Context, job: v1::Job) -> Result<()> {
    let (line, table) = (JobLine::of(&job), job.table);
    let result = job.result.map(|result| -> Result<_> {
        let value = match result {
            Done::Batch(result) => serde_json::to_value(result_from(&table, &job.batch_id, result)?),
            Done::Optimize(done) => serde_json::to_value(optimized_of(done, table)?),
            Done::Vacuum(report) => serde_json::to_value(report_of(report, table)?),
            Done::Verify(check) => serde_json::to_value(check_of(check)?),
            Done::Export(done) => Ok(json!({"version": done.version, "rows": done.rows_count, "bytes": done.bytes, "files_count": done.files_count})),
            Done::Erase(done) => done.report.parse(),
            Done::Alter(done) => Ok(json!({"version": done.version})),
        };
        value.map_err(|e| Error::internal("failed to serialize a result").with_source(e))
    });
    let progress = job.progress.map(|progress| {
        json!({
            "phase": progress.phase,
            "events_read": progress.events_read_count,
            "bytes_read": progress.source_bytes_read,
            "bytes_total": progress.source_bytes_total,
            "buckets_merged": progress.buckets_merged_count,
            "buckets_total": progress.buckets_total,
        })
    });
    let error = job.error.map(|error| {
        let remedy = error
            .remedy
            .as_deref()
            .and_then(tidegate_change::StopRemedy::from_json);
        json!({"code": error.code, "message": error.message, "hint": error.hint, "remedy": remedy})
    });
    render::object(
        context,
        &JobDetails {
            line,
            deadline: job.deadline.as_ref().map(timestamp_ms).map(timestamp),
            activity: job.activity.as_ref().map(job_activity_json),
            progress,
            error,
            result: result.transpose()?,
        },
    )
}
