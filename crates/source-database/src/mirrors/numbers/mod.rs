//! Gives the numbers that have no Delta type in their database a decimal type that holds all their values.
//!
//! Events carry such a number as text, so its type in the table never concerns the source, and changes without a copy.
//! There are three moments:
//!
//! - `with_decimals` gives a layout the table's types, before a copy or an alter defines columns by it.
//! - `fit_numbers` rewrites a column before a batch with a value that it cannot hold.
//! - `settle_numbers` converts the columns that are still text once a table is copied, or warns of them.
//!
//! Invariant: no value is rounded, and after its first copy a column becomes text only if a setting asks for that, or if
//! its table must park changes.
//!
//! `choice` decides the type of a column, from the facts that `columns` reads. `conversion` rewrites columns, and `texts`
//! reviews those that are still text.

mod choice;
mod columns;
mod conversion;
mod texts;

use arrow::datatypes::DataType;
use serde_json::json;
use tidegate_capture::mirror::{MirrorName, PollProgress, Tracking, member_name};
use tidegate_capture::{Layout, array_elements};
use tidegate_change::spec::{OnTruncate, TableMode};
use tidegate_change::{Error, Result, WarningCode};
use tidegate_stream::host::blocking;

use self::columns::NumberColumns;
pub(super) use self::texts::LinkedColumns;
use self::texts::TextReview;
use super::MirrorSession;
use super::commit::Shares;
use crate::progress::{self, HasDatabase, HasDatabaseTable};
use crate::rows::{FieldDigits, Stored, add_digits};
use crate::spec::DatabaseSettings;

/// The digits of the texts that fill new columns.
pub(super) fn fill_digits<'a>(
    fills: impl Iterator<Item = (&'a String, &'a String)>,
) -> FieldDigits {
    let mut all = FieldDigits::new();
    for (field, text) in fills {
        let digits = all.entry(field.clone()).or_default();
        let elements = array_elements(text).unwrap_or_else(|| vec![Some(text.into())]);
        for element in elements.into_iter().flatten() {
            digits.add_text(&element);
        }
    }
    all
}

/// Counts the digits of some fields in the events of a batch.
fn batch_digits(shares: &Shares, fields: &[String]) -> Result<FieldDigits> {
    let mut digits = FieldDigits::new();
    for (_, share) in shares {
        for events in share.files.iter().flat_map(|(_, file)| file.batches()) {
            add_digits(&mut digits, fields, &events?)?;
        }
        for (field, remote) in share.remote.iter().flat_map(|file| &file.digits) {
            digits.entry(field.clone()).or_default().include(*remote);
        }
    }
    Ok(digits)
}

impl MirrorSession {
    fn number_columns(&self, table: &str) -> Result<NumberColumns<'_>> {
        let target = self.target(table);
        Ok(NumberColumns {
            sink: &self.host.sink,
            progress: self.checkpoint.tables.get(table),
            spec: &self.spec,
            target: target.ok_or_else(|| Error::internal("unknown target table"))?,
            followed: self.followed(table),
        })
    }

    /// The layout by which a table's columns are defined. `digits` are those of the values that new columns get.
    pub(super) async fn with_decimals(
        &mut self,
        table: &str,
        mut layout: Layout,
        digits: &FieldDigits,
        renames: &[(String, String)],
    ) -> Result<Layout> {
        if layout.numbers.is_empty() {
            return Ok(layout);
        }
        let numbers = self.number_columns(table)?;
        let is_new = self.stored(table).is_none();
        if is_new {
            let sourced = self.sourced_table(table);
            Box::pin(numbers.declare_new(&mut layout, digits, renames, &sourced)).await?;
        } else {
            Box::pin(numbers.declare_stored(&mut layout, digits, renames)).await?;
        }

        let progress = self.progress(table).database_mut();
        progress.numbers_digest = None;
        progress.is_first_copy |= is_new;
        Ok(layout)
    }

    /// Rewrites the columns that cannot hold the numbers of a batch. Returns the digits of those numbers.
    pub(super) async fn fit_numbers(
        &mut self,
        table: &str,
        shares: &Shares,
    ) -> Result<FieldDigits> {
        let Some((name, share)) = shares.first() else {
            return Ok(FieldDigits::new());
        };
        let is_member = MirrorName::parse(name).is_member();
        let layout = if is_member {
            self.members(table)?.1
        } else {
            &share.layout
        };
        if layout.numbers.is_empty() || self.stored(table).is_none() {
            return Ok(FieldDigits::new());
        }
        let layout = if is_member {
            layout.clone()
        } else {
            self.received(table, layout).await?
        };

        let fields = Vec::from_iter(layout.numbers.keys().cloned());
        let shares = shares.clone();
        let digits = blocking(move || batch_digits(&shares, &fields)).await?;
        Box::pin(self.fit_digits(table, &layout, &digits)).await?;
        Ok(digits)
    }

    /// Rewrites the decimal columns that cannot hold these digits, or that a setting turns into text.
    pub(super) async fn fit_digits(
        &mut self,
        table: &str,
        layout: &Layout,
        incoming: &FieldDigits,
    ) -> Result<()> {
        if layout.numbers.is_empty() {
            return Ok(());
        }
        let stored = self.host.sink.resolved(table).await?;
        let (snapshot, _) = self.host.sink.latest(table).await?;
        let numbers = self.number_columns(table)?;
        let awaits_copy = || self.awaits_copy(table);
        let wanted =
            Box::pin(numbers.conversions(&stored, &snapshot, layout, incoming, awaits_copy))
                .await?;
        Box::pin(conversion::convert(self, table, &wanted)).await?;

        // Decimals do not keep the source's spelling, by which text is grouped.
        let has_new_text = wanted.values().any(|element| *element == DataType::Utf8);
        if has_new_text && !snapshot.files.is_empty() {
            let keeps_rows = stored.spec.mode == TableMode::Append
                || self
                    .target(table)
                    .is_some_and(|target| target.on_truncate == OnTruncate::Ignore);
            let may_restore =
                !layout.has_key && Stored::open(&self.host, table).await?.has_erasures();
            if !keeps_rows && !may_restore {
                progress::request_comparison(&mut self.checkpoint, table);
                if let Some(mirror) = self.polled.tables.get_mut(table) {
                    mirror.request_reconciliation();
                }
            }
        }
        Ok(())
    }

    /// Whether a table or one of its members has a copy ahead of it. A member that has failed is not waited for.
    fn awaits_copy(&self, table: &str) -> bool {
        if let Some(mirror) = self.polled.get(table) {
            return !matches!(mirror.poll_progress(), Some(PollProgress::Following { .. }));
        }
        let database = self.checkpoint.database();
        let is_waiting = |name: &str| {
            let is_copying = database
                .postgres
                .get(name)
                .map(|mirror| mirror.is_copying());
            let is_copying = is_copying.or_else(|| Some(database.mysql.get(name)?.is_copying()));
            let is_uncopied =
                database.postgres.is_uncopied(name) || database.mysql.is_uncopied(name);
            is_copying.unwrap_or(is_uncopied) && !self.stops().has_failed(name)
        };
        let sources = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.sources);
        // Copies run in the order of names, so the last member usually decides.
        let mut members = sources.into_iter().flatten().rev();
        is_waiting(table) || members.any(|source| is_waiting(&member_name(table, source)))
    }

    /// The columns of a table's source, or those that a merged table receives.
    fn mirrored_layout(&self, table: &str) -> Option<Layout> {
        if self.is_merged(table) {
            return self.members(table).ok().map(|(_, union)| union.clone());
        }
        let database = self.checkpoint.database();
        let layout = self.polled.get(table).map(|mirror| mirror.source.layout());
        layout
            .or_else(|| Some(database.postgres.get(table)?.source.layout()))
            .or_else(|| Some(database.mysql.get(table)?.source.layout()))
    }

    /// Converts the numbers that a copied table stores as text, and warns of those that stay text. It opens the table
    /// only after a change of its columns or settings.
    pub(super) async fn settle_numbers(&mut self, table: &str) -> Result<()> {
        let known = self.checkpoint.tables.get(table);
        let Some((known, mut layout)) = known.zip(self.mirrored_layout(table)) else {
            return Ok(());
        };
        let chosen = layout
            .numbers
            .values()
            .map(|column| self.spec.chooses_text(&known.sources, column));
        let chosen = Vec::from_iter(chosen);
        let digest = (!chosen.is_empty()).then(|| {
            xxhash_rust::xxh3::xxh3_64(json!([layout.numbers, chosen]).to_string().as_bytes())
        });
        let has_parked = known.has_parked;
        let known = known.database();
        let is_settled = known.numbers_digest == digest
            && !known.is_first_copy
            && (digest.is_some()
                || known
                    .raised
                    .columns(WarningCode::NumericAsString)
                    .next()
                    .is_none());
        if is_settled || has_parked || self.stored(table).is_none() || self.awaits_copy(table) {
            return Ok(());
        }

        if !self.is_merged(table) {
            layout = self.received(table, &layout).await?;
        }
        self.progress(table).database_mut().is_first_copy = false;
        Box::pin(self.fit_digits(table, &layout, &FieldDigits::new())).await?;
        let numbers = self.number_columns(table)?;
        let review = Box::pin(TextReview::of(&numbers, &layout, &self.linked_columns)).await?;
        Box::pin(review.apply(self, table)).await?;
        self.progress(table).database_mut().numbers_digest = digest;
        self.reread(table).await
    }
}
