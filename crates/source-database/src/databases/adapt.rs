//! Fits a source table to the settings and the key of a target that follows the log.

use tidegate_capture::Dialect;
use tidegate_capture::mirror::MirrorName;
use tidegate_change::Result;
use tidegate_change::spec::SOURCE_TABLE;
use tidegate_privacy::identity::Followed;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::spec::{StreamSpec, Target};

use crate::mirrors::MirrorSession;
use crate::rows::{GeneratedPolicy, filter_types};

pub(crate) trait Adapt: Sized {
    fn has_key(&self) -> bool;

    /// Gives it the target's `keys`, or else a unique index as its key, which is the `stored` one if possible. Fails if
    /// the log lacks values that the target needs.
    fn adapt(self, target: &Target, stored: Option<&[String]>) -> Result<Self>;

    /// The table, if its columns can be chosen.
    fn as_postgres(&mut self) -> Option<&mut tidegate_postgres::Table> {
        None
    }

    /// Records the types that the target's filter compares by.
    fn note_filter(&mut self, target: &Target);
}

/// Gives a source that has its key the target's generated columns, and the types of its filter.
pub(crate) async fn choose_columns<T: Adapt>(
    host: &Host,
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
    target: &Target,
    followed: &Followed,
    mut source: T,
) -> Result<T> {
    if let Some(table) = source
        .as_postgres()
        .filter(|table| table.has_generated_columns())
    {
        Box::pin(GeneratedPolicy::read(host, spec, checkpoint, target))
            .await?
            .following(followed)
            .apply(table);
    }
    if let Some(table) = source
        .as_postgres()
        .filter(|_| !followed.withheld.is_empty())
    {
        table.withhold(|field| followed.withheld.contains_key(field));
    }
    if target.filter.is_some() {
        source.note_filter(target);
    }
    Ok(source)
}

/// Adapts a source to one of the pipeline's tables.
pub(super) async fn to_table<T: Adapt>(
    session: &MirrorSession,
    table: &str,
    source: T,
) -> Result<T> {
    let table = MirrorName::parse(table).table;
    let Some(target) = session.target(table) else {
        return Ok(source);
    };
    let source = Box::pin(choose_key(session, target, source)).await?;
    Box::pin(choose_columns(
        &session.host,
        &session.spec,
        &session.checkpoint,
        target,
        &session.followed(table),
        source,
    ))
    .await
}

async fn choose_key<T: Adapt>(session: &Session, target: &Target, source: T) -> Result<T> {
    let table = &target.name;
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
    fn as_postgres(&mut self) -> Option<&mut Self> {
        Some(self)
    }

    fn note_filter(&mut self, target: &Target) {
        self.set_filter(filter_types(
            target,
            &self.shape.layout(),
            Dialect::Postgres,
            self.source_types(),
        ));
    }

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
    fn note_filter(&mut self, target: &Target) {
        self.shape.filter = filter_types(
            target,
            &self.shape.layout(),
            Dialect::Mysql,
            self.source_types(),
        );
    }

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
