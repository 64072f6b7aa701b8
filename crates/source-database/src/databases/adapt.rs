//! Fits a source table to the settings and the key of a target that follows the log.

use tidegate_capture::mirror::split_member;
use tidegate_change::Result;
use tidegate_change::spec::SOURCE_TABLE;
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;

pub(crate) trait Adapt: Sized {
    fn has_key(&self) -> bool;

    /// Gives it the target's `keys`, or else a unique index as its key, which is the `stored` one if possible. Fails if
    /// the log lacks values that the target needs.
    fn adapt(self, target: &Target, stored: Option<&[String]>) -> Result<Self>;
}

/// Adapts a source to one of the pipeline's tables.
pub(super) async fn to_table<T: Adapt>(session: &Session, table: &str, source: T) -> Result<T> {
    let (table, _) = split_member(table);
    let Some(target) = session.target(table) else {
        return Ok(source);
    };
    if source.has_key() || session.stored(table).is_none() {
        return source.adapt(target, None);
    }
    let (_, spec) = session.host.sink.latest(table).await?;
    let original = |key: &String| {
        let renamed = spec.source.columns.iter().find(|(_, to)| *to == key);
        renamed.map_or(key, |(from, _)| from).clone()
    };
    let keys = spec.keys.iter().filter(|key| *key != SOURCE_TABLE);
    source.adapt(target, Some(&Vec::from_iter(keys.map(original))))
}

impl Adapt for tidegate_postgres::Table {
    fn has_key(&self) -> bool {
        self.shape.has_key()
    }

    fn adapt(mut self, target: &Target, stored: Option<&[String]>) -> Result<Self> {
        let keys = target.source_keys()?;
        if !target.appends() {
            self.choose_key(if keys.is_empty() { stored } else { Some(&keys) });
        }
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
    fn has_key(&self) -> bool {
        self.shape.layout().has_key
    }

    /// The binlog has whole rows.
    fn adapt(mut self, target: &Target, stored: Option<&[String]>) -> Result<Self> {
        let keys = target.source_keys()?;
        if !keys.is_empty() {
            self.shape.set_key(&keys)?;
        } else if !target.appends() {
            self.choose_key(stored);
        }
        Ok(self)
    }
}
