//! Tables that merge several tables of a database, such as one for each tenant.
//!
//! The table has the columns of all its sources, and a row has NULL in those that its source lacks. So a column is
//! added with the first source that has it, and removed after the last. A change that gives stored rows other values
//! copies that source again.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use futures::TryStreamExt;
use tidegate_capture::Layout;
use tidegate_capture::mirror::{
    Alteration, Altered, Lag, Merged, Prepared, member_name, split_member,
};
use tidegate_change::spec::{SOURCE_TABLE, ScdType, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode, types};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::limits::OFFSETS_MAX;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::invalid;

use super::MirrorSession;
use crate::progress;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::{Stored, union};
use crate::target::{self, listed::Listed};

/// The sources of a merged table, as of the last reading of the catalog.
#[derive(Default)]
pub(super) struct Members {
    /// By member: the columns of its source, and those that are left after the table's transform.
    pub(super) layouts: BTreeMap<String, (Layout, Layout)>,
    union: Option<Layout>,
    /// Those of the members that are behind.
    lags: BTreeMap<String, Lag>,
}

/// The lag of a table whose members have these. Rows to copy add up, and distances in the log do not.
fn total_lag<'a>(lags: impl Iterator<Item = &'a Lag>) -> Lag {
    lags.fold(Lag::NONE, |sum, own| {
        let events = sum.events.zip(own.events).map(|(one, other)| one + other);
        Lag {
            pending: events.unwrap_or(0).max(sum.pending).max(own.pending),
            events,
            since_ms: sum.since_ms.into_iter().chain(own.since_ms).min(),
        }
    })
}

/// The key that a table has: the stored one for as long as a source has it.
fn choose_key(
    layouts: &BTreeMap<String, (Layout, Layout)>,
    stored: Option<&TableSpec>,
) -> Vec<String> {
    let keys = || layouts.values().map(|(_, own)| own.keys());
    let is_stored = |keys: &Vec<String>| {
        stored.is_some_and(|spec| {
            let own = spec.keys.iter().filter(|key| *key != SOURCE_TABLE);
            own.eq(keys.iter().map(|key| target::renamed(spec, key)))
        })
    };
    keys()
        .find(is_stored)
        .or_else(|| keys().next())
        .unwrap_or_default()
}

/// Fails if a source does not fit a table with this key.
fn check_member(layout: &Layout, key: &[String]) -> Result<()> {
    let source = &layout.source;
    if layout
        .fields
        .iter()
        .any(|own| own.name().eq_ignore_ascii_case(SOURCE_TABLE))
    {
        let message =
            format!("{source} has a column {SOURCE_TABLE}, which a merged table needs for itself");
        return Err(invalid(message).with_hint("rename it with a `transform`"));
    }
    if layout.keys() == key {
        return Ok(());
    }
    let (own, expected) = (layout.keys().join(", "), key.join(", "));
    let message = format!(
        "{source}: expected the key ({expected}) of the other source tables, found ({own})"
    );
    Err(Error::new(Code::InvalidAlter, message)
        .with_hint("it is copied when all sources have the same key; or set `keys` to columns that all of them have"))
}

impl MirrorSession {
    /// Decides whether a table with so many sources merges them. An existing one does not begin to by accident.
    pub(super) fn decide_merge(&mut self, table: &str, sources: usize) -> bool {
        let (Some(target), stored) = (self.target(table), self.stored(table)) else {
            return false;
        };
        let progress = self.checkpoint.tables.get(table);
        let known = progress.and_then(|own| own.database().merged);
        // A table outlives its pipeline.
        let is_inherited = progress.is_none_or(|own| own.settings.is_none())
            && self.stored_sources(table).next().is_some();
        let is_meant =
            stored.is_none() || target.merge.is_some() || (target.expects_several && sources > 1);
        let merges = match known.is_some() || is_inherited {
            true => target.poll.is_none() && target.merge != Some(false),
            false => is_meant && self.would_merge(target, sources),
        };
        let version = stored.map_or(0, |own| own.next_version().0.cast_signed());
        if merges != known.is_some() {
            self.progress(table).database_mut().merged = merges.then_some(version);
            self.merged.remove(table);
            for name in self
                .failed_members(table)
                .into_iter()
                .chain([table.to_owned()])
            {
                self.succeed(&name);
            }
        }
        merges
    }

    pub(super) fn is_merged(&self, table: &str) -> bool {
        progress::is_merged(&self.checkpoint, table)
    }

    /// The names of the mirrors that a table is to have.
    pub(super) fn wanted_mirrors(&self, table: String) -> Vec<String> {
        match self
            .checkpoint
            .tables
            .get(&table)
            .filter(|own| own.database().merged.is_some())
        {
            Some(own) => own
                .sources
                .iter()
                .map(|source| member_name(&table, source))
                .collect(),
            None => vec![table],
        }
    }

    /// The name under which a table stores a mirror's position. A member keeps its names for all its copies, because a
    /// table has room for only so many.
    pub(super) fn position_name(&self, mirror: &str, name: &str) -> String {
        let (table, Some(source)) = split_member(mirror) else {
            return name.to_owned();
        };
        let stream = self
            .checkpoint
            .tables
            .get(table)
            .and_then(|own| own.database().merged);
        let kind = name.rsplit('/').next().unwrap_or(name);
        format!("database/{}/{source}/{kind}", stream.unwrap_or(0))
    }

    pub(super) fn member_lag(&self, table: &str, member: &str) -> Lag {
        let members = self.merged.get(table);
        members
            .and_then(|own| own.lags.get(member).copied())
            .unwrap_or_default()
    }

    pub(super) fn set_member_lag(&mut self, table: &str, member: &str, lag: Lag) {
        let lags = &mut self.merged.entry(table.to_owned()).or_default().lags;
        match lag.pending {
            0 => lags.remove(member),
            _ => lags.insert(member.to_owned(), lag),
        };
        let total = total_lag(lags.values());
        self.progress(table).lag = total;
    }

    pub(super) fn members(&self, table: &str) -> Result<(&Members, &Layout)> {
        let members = self.merged.get(table);
        let found = members.and_then(|own| Some((own, own.union.as_ref()?)));
        found.ok_or_else(|| Error::internal("a merged table has no known source"))
    }

    /// Whether a table has one of a member's columns in another type than the source.
    pub(super) fn has_other_type(&self, member: &str, stored: &Stored, column: &str) -> bool {
        let members = self.merged.get(split_member(member).0);
        let fields = members.and_then(|own| own.layouts.get(member)).into_iter();
        let field = fields
            .flat_map(|(_, own)| &own.fields)
            .find(|own| own.name() == column);
        let known = stored
            .resolved
            .column(target::renamed(&stored.resolved.spec, column));
        field.zip(known).is_some_and(|(field, known)| {
            known
                .column
                .data_type()
                .is_ok_and(|own| own != *field.data_type())
        })
    }

    /// Notes the columns of a table's members. An error of the table is that of each.
    pub(super) async fn note_members(
        &mut self,
        table: &str,
        layouts: BTreeMap<String, Layout>,
    ) -> Merged {
        let mut gone = self.failed_members(table);
        let is_wanted = |own: &String| self.wanted_mirrors(table.to_owned()).contains(own);
        gone.retain(|own| !layouts.contains_key(own) && !is_wanted(own));
        for name in gone {
            self.succeed(&name);
        }
        let names = Vec::from_iter(layouts.keys().cloned());
        self.unite(table, layouts).await.unwrap_or_else(|error| {
            let failure = Failure::from(&error);
            Merged {
                rejected: names
                    .into_iter()
                    .map(|name| (name, (&failure).into()))
                    .collect(),
                has_unused_columns: false,
            }
        })
    }

    async fn unite(&mut self, table: &str, layouts: BTreeMap<String, Layout>) -> Result<Merged> {
        Feature::MERGED_SOURCES.require(self.host.sink.local_state().protocol)?;
        let stored = match self.stored(table) {
            Some(_) => Some(self.host.sink.resolved(table).await?),
            None => None,
        };
        let (mut known, mut merged) = (
            self.merged.remove(table).unwrap_or_default(),
            Merged::default(),
        );
        known.lags.retain(|name, _| layouts.contains_key(name));
        self.progress(table).lag = total_lag(known.lags.values());
        let mut earlier = std::mem::take(&mut known.layouts);
        let listed = Listed::of(self, table, stored.as_ref())?;
        for (name, layout) in layouts {
            let received = match earlier.remove(&name).filter(|(own, _)| *own == layout) {
                Some((_, received)) => Ok(received),
                None => self.received(table, &layout).await,
            };
            let admitted = match received {
                Ok(own) => listed.admit(self, table, &own).await.map(|()| own),
                failed => failed,
            };
            match admitted {
                Ok(received) => drop(known.layouts.insert(name, (layout, received))),
                Err(error) => merged.rejected.push((name, error)),
            }
        }
        let key = choose_key(&known.layouts, stored.as_ref().map(|own| &own.spec));
        known.layouts.retain(|name, (_, layout)| {
            let error = check_member(layout, &key).err();
            let fits = error.is_none();
            merged
                .rejected
                .extend(error.map(|error| (name.clone(), error)));
            fits
        });
        known.union = union::union(known.layouts.values().map(|(_, own)| own));
        let has_absent = self.has_absent_member(table, &known);
        match stored.zip(known.union.as_mut()) {
            Some((stored, union)) if has_absent => union::keep_wider_types(union, &stored)?,
            Some((stored, union)) => {
                merged.has_unused_columns = !target::unused_columns(&stored, union).is_empty();
            }
            None => {}
        }
        self.merged.insert(table.to_owned(), known);
        Ok(merged)
    }

    /// Whether a source was dropped or rejected. Its rows may need columns that no other source has.
    fn has_absent_member(&self, table: &str, members: &Members) -> bool {
        self.stored_sources(table)
            .any(|source| !members.layouts.contains_key(&member_name(table, source)))
    }

    /// The sources that have positions in a table, which outlast their mirrors. A name may repeat.
    fn stored_sources(&self, table: &str) -> impl Iterator<Item = &str> {
        let positions = self
            .stored(table)
            .into_iter()
            .flat_map(|own| own.offsets.keys());
        positions.filter_map(|position| {
            let (_, rest) = position.split_once("database/")?.1.split_once('/')?;
            Some(rest.rsplit_once('/')?.0)
        })
    }

    /// Fails if a joint copy would remove the rows of a source that cannot be read again.
    async fn check_joint_copy(&self, table: &str) -> Result<()> {
        let (members, _) = self.members(table)?;
        let stored = Stored::open(&self.host, table).await?;
        let mut rows = stored
            .rows(vec![SOURCE_TABLE.to_owned()], None)?
            .into_stream();
        while let Some(batch) = rows.try_next().await? {
            let names = batch
                .columns()
                .iter()
                .filter_map(|column| column.as_string_opt::<i32>());
            let sources = BTreeSet::from_iter(names.flatten().flatten());
            let is_absent =
                |source: &&str| !members.layouts.contains_key(&member_name(table, source));
            if let Some(source) = sources.into_iter().find(is_absent) {
                let message = format!(
                    "all sources must be copied again, which would remove the rows of {source}"
                );
                return Err(Error::new(Code::InvalidAlter, message).with_hint(format!(
                    "repair that source; or save its rows, and run: DELETE FROM {table} WHERE {SOURCE_TABLE} = '{source}'"
                )));
            }
        }
        Ok(())
    }

    /// Creates the table for a member's copy, or gives it the member's columns.
    pub(super) async fn prepare_member(&mut self, table: &str, source: &str) -> Result<Prepared> {
        let union = self.members(table)?.1.clone();
        if self.stored(table).is_none() {
            target::prepare(self, table, &union).await?;
        }
        let stored = Stored::open(&self.host, table).await?;
        let spec = stored.resolved.spec.clone();
        self.check_admits(&spec, source)?;
        let has_rows = match tidegate_stream::spec::is_merged(&spec) {
            true => has_rows(&stored.of_source(Some(source))).await?,
            false => true,
        };
        let doubles = has_rows && spec.mode == TableMode::Append;
        let mut warnings = Vec::new();
        let is_joint = doubles || !target::grow(self, table, &union, &mut warnings).await?;
        if is_joint && self.is_first_joint(table) {
            if tidegate_stream::spec::is_merged(&spec) {
                self.check_joint_copy(table).await?;
            }
            target::begin_atomic_copy(self, table, &union).await?;
        }
        if has_rows && spec.stored_as_scd_type == ScdType::Two {
            warnings.push(of_source(source, target::history_gap()));
        }
        for warning in warnings {
            self.warn(Some(table), warning).await?;
        }
        Ok(Prepared {
            is_atomic: has_rows || is_joint,
            is_joint,
            ..target::prepared(&spec, has_rows)
        })
    }

    /// Whether no other member is waiting to replace the table, which is announced once.
    fn is_first_joint(&self, table: &str) -> bool {
        let (postgres, mysql) = (
            &self.checkpoint.database().postgres,
            &self.checkpoint.database().mysql,
        );
        !postgres.is_replacing(table) && !mysql.is_replacing(table)
    }

    fn check_admits(&self, spec: &TableSpec, source: &str) -> Result<()> {
        // Each source has its own epoch, so the purge of one's deletes would make another's changes look late.
        if spec.tombstone_retention.ms().is_some() {
            return Err(invalid(
                "tombstone_retention cannot be used with a table that merges a database's tables",
            ));
        }
        let name = self.position_name(&member_name(&spec.name, source), "next");
        let offsets = self.stored(&spec.name).map_or(0, |own| own.offsets.len());
        // The copies that are running have yet to store theirs.
        if self.position(&spec.name, &name).is_none() && offsets + 64 > OFFSETS_MAX {
            let message = format!(
                "it has had {} sources, and has no room for more",
                offsets / 2
            );
            return Err(Error::new(Code::ResourceExhausted, message)
                .with_hint("divide the sources among several tables"));
        }
        Ok(())
    }

    /// Follows a change of one member's columns. It runs to its end here, because the members share the table's spec.
    pub(super) async fn alter_member(
        &mut self,
        table: &str,
        change: Alteration,
    ) -> Result<Altered> {
        let (union, mut altered) = (self.members(table)?.1.clone(), Altered::default());
        if !target::grow(self, table, &union, &mut altered.warnings).await? {
            altered.recopy = Some("a column has another type");
            return Ok(altered);
        }
        let now = |name: &String| change.layout.fields.iter().find(|own| own.name() == name);
        let is_shared = |name: &String| union.fields.iter().any(|own| own.name() == name);
        let has_absent = self.has_absent_member(table, self.members(table)?.0);
        let has_other_values = change
            .before
            .fields
            .iter()
            .any(|field| match now(field.name()) {
                Some(now) => !types::widens_to(field.data_type(), now.data_type()),
                None => has_absent || is_shared(field.name()),
            });
        let filled = change
            .fills
            .keys()
            .chain(change.renames.iter().map(|(_, to)| to));
        let filled = Vec::from_iter(filled);
        let stored = self.host.sink.resolved(table).await?;
        if !target::updates_rows(&stored.spec) {
            let message = "it was added or renamed; this table updates no row, so it is NULL in the existing rows";
            let warning =
                |name| Warning::new(WarningCode::ColumnNotFilled, message).in_column(name);
            altered.warnings.extend(filled.into_iter().map(warning));
        } else if has_other_values || !filled.is_empty() {
            altered.recopy = Some("its stored rows have other values now");
        } else if !has_absent {
            let mut unused = target::unused_columns(&stored, &union);
            let had = |name: &String| {
                let mut fields = change.before.fields.iter();
                fields.any(|own| target::renamed(&stored.spec, own.name()) == name)
            };
            unused.retain(had);
            target::drop_columns(&self.host.sink, &stored, &unused).await?;
        }
        Ok(altered)
    }

    pub(super) async fn drop_unused_columns(&self, table: &str) -> Result<()> {
        let stored = self.host.sink.resolved(table).await?;
        let unused = target::unused_columns(&stored, self.members(table)?.1);
        target::drop_columns(&self.host.sink, &stored, &unused).await
    }
}

async fn has_rows(stored: &Stored) -> Result<bool> {
    let mut rows = stored
        .rows(vec![SOURCE_TABLE.to_owned()], None)?
        .into_stream();
    while let Some(batch) = rows.try_next().await? {
        if batch.num_rows() > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A warning about one source of a table.
pub(super) fn of_source(source: &str, mut warning: Warning) -> Warning {
    if !is_of_source(source, &warning) {
        warning.message = format!("{source}: {}", warning.message);
    }
    warning
}

pub(super) fn is_of_source(source: &str, warning: &Warning) -> bool {
    let rest = warning.message.strip_prefix(source);
    rest.is_some_and(|rest| rest.starts_with([':', ' ']))
}
