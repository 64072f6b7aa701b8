//! Keeps the row ids of a table without a key in line with its hidden columns.

use tidegate_change::{Code, Result, Warning, WarningCode};

use super::driver::Driver;
use super::members::MirrorName;
use super::source::{Database, SourceTable, Tracking};
use super::target::{Status, Tables};
use crate::{Layout, RowIds};

/// The warning for a table whose row ids an earlier release computed from hidden values.
#[must_use]
pub fn revealing_row_ids(table: &str) -> Warning {
    let message = format!(
        "its row ids were computed from hidden values, which can be guessed from them; run `tidegate table drop {table}`, \
         and the mirror copies it again with safe ids"
    );
    Warning::new(WarningCode::RevealingRowId, message)
}

impl<D: Database> Driver<'_, D> {
    /// Decides the row ids of a mirror whose checkpoint has none.
    pub(super) async fn adopt_row_ids(&mut self, table: &str, source: &D::Table) -> Result<()> {
        if self
            .mirrors()
            .get(table)
            .is_none_or(|mirror| mirror.row_ids.is_some())
        {
            return Ok(());
        }
        // The checkpoint of a polled table has no columns.
        let layout = (!D::HAS_LOG).then(|| source.layout());
        match self.fit_row_ids(table, layout).await {
            // The table keeps its position, and its next batch repeats the check.
            Err(error) if D::HAS_LOG => self.fail(table, error).await,
            checked => checked.map(drop),
        }
    }

    /// Returns false if a table's row ids no longer fit its hidden columns, so that it now waits for a copy.
    pub(super) async fn check_row_ids(&mut self, table: &str) -> Result<bool> {
        self.fit_row_ids(table, None).await
    }

    /// Checks the row ids against a layout, or else against the mirror's own.
    async fn fit_row_ids(&mut self, table: &str, layout: Option<Layout>) -> Result<bool> {
        let Some(mirror) = self.mirrors().get(table) else {
            return Ok(true);
        };
        let layout = layout.unwrap_or_else(|| mirror.source.layout());
        let known = mirror.row_ids.clone();
        // While it is altered, the table and its source have different names for a column.
        if layout.has_key
            || mirror.is_altering
            || known.as_ref().is_some_and(|ids| ids.is_revealing)
        {
            return Ok(true);
        }
        let mut wanted = match self.target.row_ids(table, &layout).await {
            // The settings allow no safe ids, but an existing table continues.
            Err(error) if D::HAS_LOG && known.is_none() && error.code() == Code::InvalidSpec => {
                RowIds::revealing()
            }
            wanted => wanted?,
        };
        match known {
            Some(known) if !known.hashes_like(&wanted) => {
                self.recopy(
                    table,
                    "it has no key, and its hidden columns or its secret changed",
                );
                return Ok(false);
            }
            // A logged delete finds its row by the id. A poll compares values, so its ids may change.
            None if D::HAS_LOG && wanted != RowIds::default() => {
                let warning = revealing_row_ids(MirrorName::parse(table).table);
                self.target.warn(table, warning).await?;
                wanted = RowIds::revealing();
            }
            Some(_) | None => {}
        }
        if let Some(mirror) = self.mirror_mut(table) {
            mirror.row_ids = Some(wanted);
        }
        Ok(true)
    }
}
