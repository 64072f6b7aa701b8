//! Fits a source table to the settings of a target that follows the log.

use tidegate_change::Result;

use crate::spec::Target;

pub(super) trait Adapt: Sized {
    /// Gives it the target's `keys`. Fails if the log lacks values that the target needs.
    fn adapt(self, target: &Target) -> Result<Self>;
}

impl Adapt for tidegate_postgres::Table {
    fn adapt(mut self, target: &Target) -> Result<Self> {
        let keys = target.source_keys()?;
        let has_other_key = !keys.is_empty() && keys != self.shape.layout().keys();
        if has_other_key || (target.needs_whole_rows() && self.may_omit_values()) {
            self.require_full_identity()?;
        }
        if has_other_key {
            self.set_key(&keys)?;
        }
        Ok(self)
    }
}

impl Adapt for tidegate_mysql::Table {
    /// The binlog has whole rows.
    fn adapt(mut self, target: &Target) -> Result<Self> {
        let keys = target.source_keys()?;
        if !keys.is_empty() {
            self.shape.set_key(&keys)?;
        }
        Ok(self)
    }
}
