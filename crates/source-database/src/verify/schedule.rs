//! Verifies the tables of a running pipeline in the background, one at a time.

use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use tidegate_capture::mirror::member_name;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_query::Rows;
use tidegate_rpc::flight::Ticket;
use tidegate_rpc::v1;
use tidegate_stream::host::Host;
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;
use tidegate_stream::spec::{StreamSpec, Target};
use tidegate_stream::status::{Status, not_found};
use tokio::task::JoinSet;

use super::{Mirrored, Verified, Verifier};
use crate::progress::{self, HasDatabaseTable, Verification};

/// A comparison that failed, or led to a repair, is repeated after this long, unless the interval is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(15 * 60);

pub(crate) struct Schedule {
    interval: Duration,
    /// The table that is being compared. Dropping its task stops that.
    running: Option<(String, JoinSet<Result<Vec<Verified>>>)>,
}

/// The pipeline that this process runs.
struct Own {
    host: Host,
    spec: StreamSpec,
}

#[async_trait]
impl Mirrored for Own {
    async fn status(&self) -> Result<v1::Pipeline> {
        let (state, name) = (self.host.sink.local_state(), self.spec.name());
        let record = state.pipelines.get(name).ok_or_else(|| not_found(name))?;
        let checkpoint = progress::read_only_checkpoint().with_record(record)?;
        let describe_source = |_: &str| Ok(self.spec.source.describe());
        let status = Status::of_record(&self.host, name, record, checkpoint, describe_source);
        Ok(status.summary(self.host.now_ms()))
    }

    async fn describe(&self, table: &str) -> Result<(i64, ResolvedSpec)> {
        let (snapshot, _) = self.host.sink.latest(table).await?;
        Ok((
            snapshot.version.0.cast_signed(),
            self.host.sink.resolved(table).await?,
        ))
    }

    async fn rows(&self, ticket: Ticket) -> Result<Rows> {
        let reader = self.host.sink.tables().reader();
        Ok(tidegate_engine::open_ticket(&reader, ticket).await?.rows)
    }

    async fn run_if_stopped(&self) -> Result<()> {
        Ok(())
    }
}

impl Own {
    async fn verify(self, table: String) -> Result<Vec<Verified>> {
        let scratch = self.host.scratch()?;
        let verifier = Verifier {
            spec: &self.spec,
            mirrored: &self,
            memory: self.host.sink.tables().memory().queries(),
            directory: scratch.path().to_owned(),
        };
        verifier
            .verify_table(&crate::spec::address(&self.spec)?, &table, None)
            .await
    }
}

impl Schedule {
    /// None without `verify` in the pipeline file, and for a single run.
    pub(crate) fn of(session: &mut Session) -> Option<Self> {
        let Some(verify) = session.spec.verify else {
            session
                .checkpoint
                .tables
                .values_mut()
                .for_each(|own| own.database_mut().verification = None);
            return None;
        };
        (!session.options.once).then_some(Self {
            interval: verify.interval,
            running: None,
        })
    }

    /// Records a finished comparison, or starts the one that is most overdue. Returns whether it recorded one.
    pub(crate) fn step(&mut self, session: &mut Session) -> bool {
        if let Some((table, task)) = &mut self.running {
            let Some(ended) = task.try_join_next() else {
                return false;
            };
            let results =
                ended.map_err(|e| Error::internal("a verification panicked").with_source(e));
            let results = results.and_then(|own| own);
            record(
                session,
                results.unwrap_or_else(|error| vec![Verified::failed(table, &error)]),
            );
            self.running = None;
            return true;
        }
        let (checkpoint, now_ms) = (&session.checkpoint, session.host.now_ms());
        let repairs = session.spec.verify.is_some_and(|verify| verify.repair);
        let is_due = |last: &Verification| {
            let limit = if last.status == "failed" || (repairs && last.status == "different") {
                RETRY_INTERVAL
            } else {
                Duration::MAX
            };
            Duration::from_millis(now_ms.abs_diff(last.time_ms)) >= self.interval.min(limit)
        };
        let due = checkpoint.tables.iter().filter(|(name, own)| {
            own.database().verification.as_ref().is_none_or(is_due)
                && own.error.is_none()
                && session.saved_position(name).is_some()
        });
        if let Some((table, _)) = due.min_by_key(|(_, own)| {
            own.database()
                .verification
                .as_ref()
                .map(|last| last.time_ms)
        }) {
            let own = Own {
                host: session.host.clone(),
                spec: session.spec.clone(),
            };
            let mut task = JoinSet::new();
            task.spawn(own.verify(table.clone()).boxed());
            self.running = Some((table.clone(), task));
        }
        false
    }
}

/// The results for all sources of a table as one, with the worst status.
fn summarize(mut results: Vec<Verified>) -> Option<Verified> {
    results.sort_by_key(|own| {
        ["equal", "skipped", "different", "failed"]
            .iter()
            .position(|status| *status == own.status)
    });
    let mut worst = results.pop()?;
    for Verified { comparison, .. } in results {
        worst.comparison.equal += comparison.equal;
        worst.comparison.missing += comparison.missing;
        worst.comparison.extra += comparison.extra;
        worst.comparison.different += comparison.different;
    }
    Some(worst)
}

fn record(session: &mut Session, results: Vec<Verified>) {
    let different = results.iter().filter(|own| own.status == "different");
    let different = Vec::from_iter(different.map(|own| match &own.source {
        Some(source) => member_name(&own.table, source),
        None => own.table.clone(),
    }));
    let Some(mut verified) = summarize(results) else {
        return;
    };
    let (table, now_ms) = (verified.table, session.host.now_ms());
    let counts = &mut verified.comparison;
    // The next reconciliation removes these rows, so they are no reason for an alert.
    if verified.status == "different" && session.target(&table).is_some_and(Target::defers_deletes)
    {
        (counts.extra, verified.reason) = (0, None);
        verified.status = if counts.total() == 0 {
            "equal"
        } else {
            "different"
        };
    }
    let message = match &verified.reason {
        Some(reason) => format!("verification {}: {reason}", verified.status),
        None if counts.total() == 0 => {
            format!("verified: all {} compared rows are equal", counts.equal)
        }
        None => format!(
            "verified: it differs from the database, with {} missing, {} extra and {} different rows",
            counts.missing, counts.extra, counts.different
        ),
    };
    // An append table keeps the rows that its source has removed.
    let appends = session.target(&table).is_some_and(Target::appends);
    let repairs = verified.status == "different"
        && !appends
        && session.spec.verify.is_some_and(|verify| verify.repair);
    let message = if repairs {
        format!("{message}; repairing it")
    } else {
        message
    };
    for name in different.iter().filter(|_| repairs) {
        progress::request_comparison(&mut session.checkpoint, name);
    }
    let text = format!("table {table}: {message}");
    session.notify(match verified.status {
        "equal" | "skipped" => Event::Progress(&text),
        _ => Event::Notice(&text),
    });
    let Some(progress) = session.checkpoint.tables.get_mut(&table) else {
        return;
    };
    progress.database_mut().verification = Some(Verification {
        time_ms: now_ms,
        status: verified.status.to_owned(),
        differences: counts.total(),
        reason: verified.reason,
    });
    session.note(PipelineEvent {
        table: Some(table),
        ..PipelineEvent::new(now_ms, PipelineEventKind::Verify, &message)
    });
}
