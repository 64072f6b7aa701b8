//! The grammar of statements that only tune Spark or Databricks. They are accepted, so that scripts need no edits.

use tidegate_change::Result;

use super::cursor::Cursor;
use super::statement::{Statement, TableCommand};

const PREDICTIVE: &str = "PREDICTIVE OPTIMIZATION";

impl Cursor {
    /// Parses such a statement, unless it starts with `ALTER TABLE`.
    pub(super) fn tuning(&mut self) -> Result<Option<Statement>> {
        if self.take("ANALYZE TABLE") {
            let name = self.name()?;
            if self.take("PARTITION") {
                self.skip_group()?;
            }
            self.expect("COMPUTE")?;
            self.take("DELTA");
            self.expect("STATISTICS")?;
            if self.take("FOR COLUMNS") {
                self.separated(",", Self::identifier)?;
            } else if !self.take("FOR ALL COLUMNS") {
                self.take("NOSCAN");
            }
            return Ok(Some(Statement::Table(
                name,
                TableCommand::Tune("ANALYZE TABLE"),
            )));
        }
        if self.take("MSCK REPAIR TABLE") || self.take("REPAIR TABLE") {
            return Ok(Some(Statement::Table(
                self.name()?,
                TableCommand::Tune("REPAIR TABLE"),
            )));
        }

        // These can also name a view.
        if self.take("CACHE TABLE") || self.take("CACHE LAZY TABLE") || self.take("UNCACHE TABLE") {
            self.take("IF EXISTS");
            self.name()?;
            return Ok(Some(Statement::Tune("caching")));
        }
        if self.take("CLEAR CACHE") {
            return Ok(Some(Statement::Tune("caching")));
        }
        if ["ALTER DATABASE", "ALTER SCHEMA", "ALTER CATALOG"]
            .iter()
            .any(|words| self.take(words))
        {
            self.name()?;
            if !self.take_predictive_optimization() {
                return Err(self
                    .unsupported("clause")
                    .with_hint("remove it; a schema has no settings of its own"));
            }
            return Ok(Some(Statement::Tune(PREDICTIVE)));
        }
        Ok(None)
    }

    /// Parses such a clause of `ALTER TABLE`.
    pub(super) fn table_tuning(&mut self) -> Option<TableCommand> {
        if self.take("RECOVER PARTITIONS") {
            return Some(TableCommand::Tune("RECOVER PARTITIONS"));
        }
        self.take_predictive_optimization()
            .then_some(TableCommand::Tune(PREDICTIVE))
    }

    fn take_predictive_optimization(&mut self) -> bool {
        let switches = ["ENABLE", "DISABLE", "INHERIT"];
        switches
            .iter()
            .any(|switch| self.take(&format!("{switch} {PREDICTIVE}")))
    }
}
