//! Warns where a table's rows may not be those that its `filter` selects in the database.

use arrow::datatypes::DataType;
use tidegate_capture::Layout;
use tidegate_capture::mirror::{MirrorName, Status, Tables};
use tidegate_change::spec::TableMode;
use tidegate_change::{Result, Warning, WarningCode};

use super::MirrorSession;
use crate::rows::{Reader, RowFilter, WhereClause};

const KEEPS_ROWS: &str = "the filter may now select other rows, and mode insert_only keeps those that it selected before; to \
    select them again, drop the table";

const COMPARES_STRINGS: &str = "the transform's WHERE clause reads this column as a plain string, not by its type and \
    collation, so it may select other rows than the database; `filter` compares as the database does";

impl MirrorSession {
    fn never_deletes(&self, name: &str) -> Result<bool> {
        let Some(target) = self.target(MirrorName::parse(name).table) else {
            return Ok(false);
        };
        Ok(target.settings()?.mode == TableMode::InsertOnly)
    }

    /// The warnings for a table's filter. Fails if the filter cannot be evaluated.
    pub(super) async fn check_filter(&self, name: &str, layout: &Layout) -> Result<Vec<Warning>> {
        let target = self.target(MirrorName::parse(name).table);
        match target
            .map(|target| RowFilter::of(target, layout))
            .transpose()?
            .flatten()
        {
            Some(filter) => {
                let mut warnings = filter.check(&self.evaluator).await?;
                // A polled table does not know which of its settings or types have changed.
                let is_read_again = target.is_some_and(|target| target.poll.is_some())
                    && self.stored(name).is_some();
                if is_read_again && layout.filter.is_some() && self.never_deletes(name)? {
                    warnings.push(Warning::new(WarningCode::InexactFilter, KEEPS_ROWS));
                }
                Ok(warnings)
            }
            None => Box::pin(self.check_transform(name, layout)).await,
        }
    }

    /// The warnings for the strings that a transform selects rows by. Only the catalog has their types.
    async fn check_transform(&self, name: &str, layout: &Layout) -> Result<Vec<Warning>> {
        let target = self.target(MirrorName::parse(name).table);
        let clause = target.and_then(|target| WhereClause::of(target.transform.as_deref()?));
        let Some((target, clause)) = target.zip(clause) else {
            return Ok(Vec::new());
        };
        let mut strings = Vec::from_iter(&layout.fields);
        strings
            .retain(|field| *field.data_type() == DataType::Utf8 && clause.compares(field.name()));
        if strings.is_empty() {
            return Ok(Vec::new());
        }
        let mut reader = Box::pin(Reader::open(&crate::spec::address(&self.spec)?)).await?;
        let tables = reader.list().await?;
        let listed = tables.iter().find(|table| table.source == layout.source);
        let relation = match listed {
            Some(listed) => Box::pin(reader.relation(&self.spec, listed, target)).await?,
            None => None,
        };
        reader.close().await;
        let types = relation
            .map(|relation| relation.source_types())
            .unwrap_or_default();
        strings.retain(|field| {
            types
                .get(field.name())
                .is_some_and(|column| clause.may_differ(field.name(), column.family))
        });
        let warnings = strings.iter().map(|field| {
            Warning::new(WarningCode::InexactFilter, COMPARES_STRINGS)
                .in_column(field.name().as_str())
        });
        Ok(warnings.collect())
    }

    pub(super) async fn replace_filter_warnings(
        &mut self,
        name: &str,
        warnings: Vec<Warning>,
    ) -> Result<()> {
        Status::withdraw(self, name, &[WarningCode::InexactFilter]).await?;
        for warning in warnings {
            Status::warn(self, name, warning).await?;
        }
        Ok(())
    }

    /// Reports what a comparison cannot correct, after a filter has begun to compare differently.
    pub(super) async fn warn_of_new_filter(&mut self, name: &str, layout: &Layout) -> Result<()> {
        let mut warnings = self.check_filter(name, layout).await?;
        let profile = self.profile(name).await?;
        let columns = Vec::from_iter(
            layout
                .filter
                .iter()
                .flat_map(|types| types.columns.keys().cloned()),
        );
        let change = format!(
            "the filter may now compare its columns ({}) differently",
            columns.join(", ")
        );
        if !profile.can_compare {
            let message = format!(
                "{change}, and the table's settings rule out a comparison, so earlier rows may be missing or extra; to select \
                 them again, drop the table"
            );
            warnings.push(Warning::new(WarningCode::InexactFilter, message));
        } else if self.never_deletes(name)? {
            warnings.push(Warning::new(WarningCode::InexactFilter, KEEPS_ROWS));
        } else if profile.keeps_history {
            let message = format!(
                "{change}; current rows are corrected, but earlier versions stay as they were selected"
            );
            warnings.push(Warning::new(WarningCode::HistoryGap, message));
        }
        self.replace_filter_warnings(name, warnings).await
    }
}
