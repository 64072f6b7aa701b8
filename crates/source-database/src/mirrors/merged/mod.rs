//! Tables that merge several tables of a database, such as one for each tenant.
//!
//! The table has the columns of all its sources, and a row has NULL in those that its source lacks. So a column is
//! added with the first source that has it, and removed after the last.
//!
//! - `keys` chooses the key, and `alter` follows changes of a source's columns.
//! - `renamed` removes the rows of a source's former name.
//! - `absent` keeps the rows of sources that cannot be read. Like `alter`, it uses `stored_events`.

mod absent;
mod alter;
mod keys;
mod renamed;
mod stored_events;

use std::collections::BTreeMap;

use tidegate_capture::Layout;
use tidegate_capture::mirror::{Lag, Merged, MirrorName, Prepared, member_name};
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE, ScdType, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec, Warning};
use tidegate_cluster::metadata::limits::OFFSETS_MAX;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::invalid;

pub(super) use self::keys::is_hidden;
use super::MirrorSession;
use crate::progress;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::{Stored, union};
use crate::target;

/// The sources of a merged table, as of the last reading of the catalog.
#[derive(Default)]
pub(super) struct Members {
    /// By member: the columns of its source, and those that are left after the table's transform.
    pub(super) layouts: BTreeMap<String, (Layout, Layout)>,
    union: Option<Layout>,
    /// Whether the key is a row id, because the sources' keys differ.
    uses_row_ids: bool,
    /// Whether only the rows of an absent source need that.
    has_absent_rows: bool,
    /// By member: the former names of its source, whose rows its running copy replaces.
    pub(super) former_names: BTreeMap<String, Vec<String>>,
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

/// Fails if a source has the column that names each row's source.
fn check_member(layout: &Layout) -> Result<()> {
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
    Ok(())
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
            false => is_meant && target.merges(sources),
        };
        let version = stored.map_or(0, |own| own.next_version().0.cast_signed());
        if merges != known.is_some() {
            self.progress(table).database_mut().merged = merges.then_some(version);
            self.merged.remove(table);
            for name in self
                .stops()
                .failed_members(table)
                .into_iter()
                .chain([table.to_owned()])
            {
                self.stops_mut().succeed(&name);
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
        let Some((table, source)) = MirrorName::parse(mirror).member() else {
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
        let members = self.merged.get(MirrorName::parse(member).table);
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
        let mut gone = self.stops().failed_members(table);
        let is_wanted = |own: &String| self.wanted_mirrors(table.to_owned()).contains(own);
        gone.retain(|own| !layouts.contains_key(own) && !is_wanted(own));
        for name in gone {
            self.stops_mut().succeed(&name);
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

        for (name, layout) in layouts {
            let received = match earlier.remove(&name).filter(|(own, _)| *own == layout) {
                Some((_, received)) => Ok(received),
                None => self.received(table, &layout).await,
            };
            let admitted = match received.and_then(|layout| check_member(&layout).map(|()| layout))
            {
                Ok(own) => self.check_identity(table, &own.source).map(|()| own),
                failed => failed,
            };
            match admitted {
                Ok(received) => drop(known.layouts.insert(name, (layout, received))),
                Err(error) => merged.rejected.push((name, error)),
            }
        }
        merged
            .rejected
            .extend(self.choose_key(table, stored.as_ref(), &mut known).await?);
        let layouts = known.layouts.values().map(|(_, layout)| layout);
        let mut union = union::union(layouts, known.uses_row_ids);
        if let Some((stored, union)) = stored.zip(union.as_mut()) {
            if self.has_absent_member(table, &known) {
                self.keep_absent_values(union, &stored, &known).await?;
            } else {
                merged.has_unused_columns = !target::unused_columns(&stored, union).is_empty();
            }
        }
        known.union = union;
        self.merged.insert(table.to_owned(), known);
        Ok(merged)
    }

    /// Gives a union the columns and types that the rows of an absent source may need.
    async fn keep_absent_values(
        &self,
        union: &mut Layout,
        stored: &ResolvedSpec,
        members: &Members,
    ) -> Result<()> {
        union::keep_stored_columns(union, stored)?;
        let common = union::with_common_types(union, stored)?;
        // A type that neither the table nor a source has is only worth it for rows that exist.
        if common != *union && self.has_absent_rows(&stored.spec, members).await? {
            *union = common;
        }
        Ok(())
    }

    /// Whether a source was dropped or rejected. Its rows may need columns that no other source has.
    fn has_absent_member(&self, table: &str, members: &Members) -> bool {
        self.absent_sources(table, members).next().is_some()
    }

    pub(super) fn may_have_absent_rows(&self, table: &str) -> bool {
        self.merged
            .get(table)
            .is_some_and(|members| self.has_absent_member(table, members))
    }

    fn absent_sources<'a>(
        &'a self,
        table: &'a str,
        members: &'a Members,
    ) -> impl Iterator<Item = &'a str> {
        self.stored_sources(table)
            .filter(move |source| !members.layouts.contains_key(&member_name(table, source)))
    }

    /// The sources that have positions in a table, which outlast their mirrors. A name may repeat.
    pub(super) fn stored_sources(&self, table: &str) -> impl Iterator<Item = &str> {
        let positions = self
            .stored(table)
            .into_iter()
            .flat_map(|own| own.offsets.keys());
        positions.filter_map(|position| {
            let (_, rest) = position.split_once("database/")?.1.split_once('/')?;
            Some(rest.rsplit_once('/')?.0)
        })
    }

    /// Creates the table for a member's copy, or gives it the member's columns.
    pub(super) async fn prepare_member(&mut self, table: &str, source: &str) -> Result<Prepared> {
        let union = self.members(table)?.1.clone();
        let union = self.marks.add_to(union, table, self.target(table));
        let union = self
            .with_decimals(table, union, &BTreeMap::new(), &[])
            .await?;
        let followed = self.followed(table);
        if self.stored(table).is_none() {
            target::prepare(self, table, &union, &followed).await?;
        }
        let stored = Stored::open(&self.host, table).await?;
        let spec = stored.resolved.spec.clone();
        self.check_admits(&spec, source)?;
        self.check_erased_row_ids(&spec, source).await?;
        let has_rows = match spec.is_merged() {
            true => has_rows(&stored.clone().of_source(Some(source))).await?,
            false => true,
        };
        let former = if has_rows {
            Vec::new()
        } else {
            self.replaced_names(&stored, source).await?
        };
        let replaces_rows = has_rows || !former.is_empty();
        let members = self.merged.entry(table.to_owned()).or_default();
        members
            .former_names
            .insert(member_name(table, source), former);

        let doubles = replaces_rows && spec.mode == TableMode::Append;
        let mut warnings = Vec::new();
        let is_joint = doubles || !target::grow(self, table, &union, &mut warnings).await?;
        if is_joint && self.is_first_joint(table) {
            self.check_absent_keys(&spec).await?;
            target::begin_atomic_copy(self, table, &union, &followed).await?;
        }
        if has_rows && spec.stored_as_scd_type == ScdType::Two {
            warnings.push(of_source(source, target::history_gap()));
        }
        for warning in warnings {
            self.warn(Some(table), warning).await?;
        }
        Ok(Prepared {
            is_atomic: replaces_rows || is_joint,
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

    pub(super) async fn drop_unused_columns(&self, table: &str) -> Result<()> {
        let stored = self.host.sink.resolved(table).await?;
        let unused = target::unused_columns(&stored, self.members(table)?.1);
        target::drop_columns(&self.host.sink, &stored, &unused).await
    }
}

async fn has_rows(stored: &Stored) -> Result<bool> {
    let rows = stored.rows(vec![SOURCE_TABLE.to_owned()], None)?;
    Ok(stored_events::first_batch(rows).await?.is_some())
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
