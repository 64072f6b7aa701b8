//! Stops a table before an automatic copy removes rows that its settings protect.
//!
//! A table that is copied again skips the log from its position to the start of the copy. With `on_truncate: fail`, that
//! would hide a truncate, as in this migration:
//!
//! ```text
//! TRUNCATE orders;                                 the table must stop here, and keep its rows
//! ALTER TABLE orders ALTER total TYPE text;        the catalog shows this first, and the table is copied again
//! ```
//!
//! So every spool is searched for such losses, whatever the table is doing. A table that leaves the stream keeps a
//! *guard* in the checkpoint for that, until its copy is complete. An append table has one too, because it keeps the rows
//! of a dropped partition, which no copy brings back.
//!
//! A copy of an append table with such rows replaces nothing. It is compared with the table, which gets only the rows that it
//! lacks, and halts if any other differs.
//!
//! Invariant: every copy starts in `start_copy`, which asks `admit_copy` after the stream has passed the skipped log.

use serde::{Deserialize, Serialize};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Code, Error, Result};

use super::driver::Driver;
use super::source::{Database, SourceLoss, SourceTable};
use super::target::{Status, Tables};
use crate::Lsn;

/// What is known about the source of a table whose rows a copy must not remove unasked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CopyGuard<T> {
    /// The source that the table has its rows from.
    pub(super) source: T,
    /// The table has, or the user has accepted, every truncate before this position.
    pub(super) from: Lsn,
    /// Whether that source was dropped or renamed. That stops the table only when another source takes its place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_gone: bool,
    /// Whether the log since then is lost, so that only the catalog can show a loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_gap: bool,
    /// Whether the server's statistics have counted updates or deletes, which may have been rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_doubted: bool,
}

/// What a copy does with the rows that its table has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredRows {
    /// It replaces them.
    #[default]
    Replaced,
    /// An append table keeps them, including those that the source no longer has.
    Kept,
    /// An append table keeps them, and the source must still have them all.
    Checked,
}

impl StoredRows {
    /// Whether the copy replaces them.
    #[must_use]
    pub fn are_replaced(&self) -> bool {
        *self == Self::Replaced
    }
}

impl<D: Database> Driver<'_, D> {
    /// Has the log watched for a table that is about to leave the stream.
    pub(super) fn keep_guard(&mut self, table: &str) {
        if D::HAS_LOG && self.target.guards_rows(table) {
            self.capture_mut().guard(table);
        }
    }

    /// Acts on the statements of the latest spool that remove rows without logging them.
    pub(super) fn watch_losses(&mut self) {
        let capture = self.capture();
        let losses = capture
            .watched()
            .filter(|(table, ..)| self.target.guards_rows(table))
            .flat_map(|(table, source, from)| {
                let losses = self.database.logged_losses(source, from);
                losses.into_iter().map(move |loss| (table.clone(), loss))
            });
        for (table, loss) in Vec::from_iter(losses) {
            match loss {
                SourceLoss::Partitions => self.target.note_kept_rows(&table, true),
                SourceLoss::Table => {
                    if let Some(guard) = self.capture_mut().guard(&table) {
                        guard.is_gone = true;
                    }
                }
                SourceLoss::Truncate if self.target.refuses_truncates(&table) => {
                    self.halt(&table, HaltCause::Truncate, &refusal("truncated"));
                }
                SourceLoss::Truncate => {}
            }
        }
    }

    /// Returns how a table may be copied now, or halts it.
    pub(super) fn admit_copy(&mut self, table: &str, source: &D::Table) -> Option<StoredRows> {
        if !D::HAS_LOG || !self.target.guards_rows(table) {
            return Some(StoredRows::Replaced);
        }
        let guard = self.capture().guards.get(table);
        let loss = guard.and_then(|guard| match D::catalog_loss(&guard.source, source) {
            Some(SourceLoss::Table) => Some(SourceLoss::Table),
            loss if guard.has_gap => D::gap_loss(&guard.source, source).or(loss),
            loss => loss,
        });
        let is_replaced =
            guard.is_some_and(|guard| guard.is_gone) || loss == Some(SourceLoss::Table);
        let is_doubted = guard.is_some_and(|guard| guard.is_doubted);
        // Until a verification has examined a table of an earlier release, any partition may have been dropped.
        let may_have_lost = guard.is_some() && source.is_partitioned();
        if loss == Some(SourceLoss::Partitions) {
            self.target.note_kept_rows(table, true);
        }

        if self.target.refuses_truncates(table)
            && (is_replaced || loss == Some(SourceLoss::Truncate))
        {
            let what = if is_replaced {
                "replaced by another table"
            } else {
                "truncated or rewritten while its log was lost"
            };
            self.halt(table, HaltCause::Truncate, &refusal(what));
            return None;
        }
        if self.target.has_kept_rows(table).unwrap_or(may_have_lost) {
            return Some(StoredRows::Kept);
        }
        self.target.note_kept_rows(table, false);
        Some(if is_doubted {
            StoredRows::Checked
        } else {
            StoredRows::Replaced
        })
    }

    /// Fails a table for an error of its copy. If that shows that the copy cannot keep the table's rows, it halts instead.
    pub(super) async fn fail_copy(
        &mut self,
        table: &str,
        rows: StoredRows,
        error: Error,
    ) -> Result<()> {
        match rows {
            _ if !matches!(error.code(), Code::TableDiffers | Code::DuplicateKey) => {
                self.fail(table, error).await?;
            }
            StoredRows::Replaced => self.fail(table, error).await?,
            StoredRows::Checked => self.halt_for_unlogged_updates(table),
            StoredRows::Kept => {
                let message = format!(
                    "it needs a new copy, which would remove the rows that the source no longer has, such as those of a dropped partition: {error}"
                );
                let error = Error::new(Code::TooManyDeletes, message)
                    .with_hint("to keep those rows, first copy them to another table");
                self.halt(table, HaltCause::KeptRows, &error);
            }
        }
        Ok(())
    }

    /// Stops a table whose source has no replica identity, and has changed rows.
    pub(super) fn halt_for_unlogged_updates(&mut self, table: &str) {
        let changes = "rows of a source without a replica identity were updated or deleted";
        let prevention =
            "to have such changes logged, give the source a primary key or REPLICA IDENTITY FULL";
        self.halt_for_missed(table, changes, prevention);
    }

    /// Stops a table until a command continues it, and ends its reads.
    pub(super) fn halt(&mut self, table: &str, cause: HaltCause, error: &Error) {
        self.target.halt(table, cause, error);
        self.interrupt_read(table);
    }

    /// Stops a table that has missed changes, and cannot be compared with its source.
    pub(super) fn halt_for_missed(&mut self, table: &str, changes: &str, prevention: &str) {
        let message = format!(
            "{changes}, which is not in the log, and the table's `mode` or `on_truncate` rules out a comparison"
        );
        let error = Error::new(Code::TableDiffers, message).with_hint(prevention);
        self.halt(table, HaltCause::MissedChanges, &error);
    }
}

fn refusal(what: &str) -> Error {
    Error::new(
        Code::TruncateRefused,
        format!("the source table was {what}"),
    )
    .with_hint("to keep the rows, set on_truncate: ignore")
}
