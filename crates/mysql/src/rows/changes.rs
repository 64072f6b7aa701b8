//! Translates a spool into the events of each target table.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use tidegate_capture::{Cell, Changes, Lsn, Stamp};
use tidegate_change::Result;

use super::charset::{Charset, Charsets};
use super::parents::ParentEvent;
use super::stored::Stored;
use super::table_map::{TableMap, table_name};
use super::value::{Value, cells};
use crate::Watch;
use crate::binlog::events::{DELETE_ROWS, PARTIAL_UPDATE_ROWS, TABLE_MAP, WRITE_ROWS};
use crate::binlog::spool::{Message, Spool};
use crate::catalog::shape::{Kind, is_same_name};
use crate::wire::{Fields, Server, has_bit, malformed};
use crate::{Former, Shape};

/// The flag of a rows event whose session has turned foreign keys off.
const NO_FOREIGN_KEY_CHECKS: u64 = 2;

/// Which changes a target table gets.
#[derive(Clone, Debug)]
pub struct Route {
    /// The source table, as of the spool's end.
    pub shape: Shape,
    /// Its earlier columns.
    pub former: Option<Former>,
    /// The first member of the events' sequence.
    pub epoch: i64,
    /// The table already has the transactions before this.
    pub from: Lsn,
    /// The changes that make its foreign keys act.
    pub watches: Vec<Watch>,
    /// Whether the shape may lack columns, so that only names identify them.
    pub has_column_grants: bool,
}

/// What is known about the server that wrote a spool.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// Its kind.
    pub server: Server,
    /// Its character sets.
    pub charsets: Charsets,
    /// Whether it ignores the case of table names.
    pub folds_names: bool,
}

/// Where a column's value is in logged rows.
enum Origin {
    Logged(usize, Stored, Kind, Charset),
    /// The column was added later, with this value.
    Fill(Option<String>),
}

/// A table map, and the routes of its table, each with the origins of its columns if those fit.
struct Mapping {
    /// The server repeats it for each statement.
    event: Vec<u8>,
    map: TableMap,
    routes: Vec<(usize, Option<Vec<Origin>>)>,
    /// The routes that watch its table, each with the number of the watch.
    watches: Vec<(usize, usize)>,
}

struct Target {
    route: Route,
    changes: Changes,
    /// Its latest change. Ordinals count its own changes, so they do not depend on which tables are read.
    latest: Stamp,
}

struct Translation<'a> {
    targets: Vec<Target>,
    reading: &'a Reading,
    /// By table id.
    mappings: HashMap<u64, Mapping>,
    stamp: Stamp,
}

/// Returns the changes of each route, in order.
///
/// # Errors
/// `INVALID_RECORD` for malformed events, or `IO`.
pub fn translate(
    spool: Spool,
    routes: Vec<Route>,
    reading: &Reading,
    directory: &Path,
) -> Result<Vec<Changes>> {
    let steps = routes
        .iter()
        .flat_map(|own| &own.former)
        .flat_map(|own| &own.steps);
    let steps = BTreeSet::from_iter(steps.map(|(lsn, _)| *lsn));
    let target = |route: Route| Target {
        changes: Changes::new(route.shape.layout(), route.epoch, directory),
        route,
        latest: Stamp::default(),
    };
    let mut own = Translation {
        targets: routes.into_iter().map(target).collect(),
        reading,
        mappings: HashMap::new(),
        stamp: Stamp::default(),
    };
    let (effects, folds_names) = (spool.effects.iter(), reading.folds_names);
    for effect in effects.filter(|own| own.is_write() || own.moves_columns()) {
        for Target { route, changes, .. } in own
            .targets
            .iter_mut()
            .filter(|own| effect.lsn >= own.route.from)
        {
            changes.parents.is_unknown |= route
                .watches
                .iter()
                .any(|watch| effect.concerns(&watch.table, folds_names));
        }
    }
    spool.file.replay(|message| {
        match Message::parse(message)? {
            Message::Begin(stamp) => {
                // After a restart, an altered table may have the same id and table map as before.
                if steps
                    .range(own.stamp.lsn..)
                    .next()
                    .is_some_and(|step| *step <= stamp.lsn)
                {
                    own.mappings.clear();
                }
                own.stamp = stamp;
            }
            Message::Event(TABLE_MAP, body) => own.map(body)?,
            Message::Event(kind, body) => own.rows(kind, body)?,
            Message::Truncate(index) => {
                let effect = spool
                    .effects
                    .get(index)
                    .ok_or_else(|| malformed("truncate"))?;
                for Target { route, changes, .. } in &mut own.targets {
                    if effect.lsn >= route.from && effect.concerns(&route.shape, folds_names) {
                        changes.truncate(own.stamp)?;
                    }
                }
            }
            Message::Rollback => {
                for target in own
                    .targets
                    .iter_mut()
                    .filter(|target| target.latest.lsn == own.stamp.lsn)
                {
                    target.changes.doubt =
                        Some("the log has changes that were rolled back".to_owned());
                }
            }
        }
        Ok(())
    })?;
    Ok(own.targets.into_iter().map(|own| own.changes).collect())
}

/// The origin of each column in the rows of a transaction; none unless the table map has them all.
fn bind(route: &Route, map: &TableMap, lsn: Lsn, reading: &Reading) -> Result<Option<Vec<Origin>>> {
    let (former, columns) = (route.former.as_ref(), &route.shape.columns);
    let step = former.and_then(|own| Some((own, own.steps.iter().position(|(at, _)| lsn < *at)?)));
    let by_position = |index: usize| {
        let (width, position) = match step {
            Some((former, step)) => former
                .orders
                .get(step)
                .map(|(width, own)| (*width, own.get(index).copied().flatten()))?,
            None => (columns.len(), Some(index)),
        };
        Some(map.first_visible(width, reading.server)? + position?)
    };
    let mut origins = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let Some(name) = step.map_or(Some(&column.name), |(former, step)| {
            former.steps[step].1.get(index)?.as_ref()
        }) else {
            origins.push(Origin::Fill(
                former.and_then(|own| own.fills.get(&column.name).cloned()),
            ));
            continue;
        };
        let found = match map.names.is_empty() {
            true => by_position(index).filter(|_| !route.has_column_grants),
            false => map.names.iter().position(|own| is_same_name(own, name)),
        };
        let (kind, found) = (
            column.kind(),
            found.and_then(|at| Some((at, map.columns.get(at)?))),
        );
        let Some((at, stored)) = found.filter(|(_, stored)| stored.fits(kind)) else {
            return Ok(None);
        };
        origins.push(match stored.lacks_labels() {
            true => Origin::Logged(at, stored.labelled(column), kind, Charset::Utf8),
            false => Origin::Logged(
                at,
                stored.clone(),
                kind,
                reading.charsets.get(column.charset.as_deref())?,
            ),
        });
    }
    Ok(Some(origins))
}

/// Takes the bytes of each value of the next row.
pub(super) fn split<'a>(
    map: &TableMap,
    fields: &mut Fields<'a>,
    row: &mut Vec<Option<&'a [u8]>>,
) -> Result<()> {
    let nulls = fields.bytes(map.columns.len().div_ceil(8))?;
    row.clear();
    for (at, column) in map.columns.iter().enumerate() {
        row.push(if has_bit(nulls, at) {
            None
        } else {
            Some(column.take(fields)?)
        });
    }
    Ok(())
}

/// The values of a row; if `only` has positions, the others are NULL.
fn decode<'a>(
    origins: &'a [Origin],
    row: &[Option<&'a [u8]>],
    only: &[usize],
) -> Result<Vec<Value<'a>>> {
    let mut values = Vec::with_capacity(origins.len());
    for (index, origin) in origins.iter().enumerate() {
        values.push(match origin {
            _ if !only.is_empty() && !only.contains(&index) => Value::NULL,
            Origin::Fill(text) => Value::Cell(Cell::of(text.as_deref())),
            Origin::Logged(at, column, kind, charset) => match row.get(*at) {
                Some(Some(bytes)) => column.decode(bytes, *kind, charset)?,
                _ => Value::NULL,
            },
        });
    }
    Ok(values)
}

impl Translation<'_> {
    fn map(&mut self, mut body: Fields<'_>) -> Result<()> {
        let (id, event, folds_names) = (body.uint(6)?, body.0, self.reading.folds_names);
        if self.mappings.get(&id).is_some_and(|own| own.event == event) {
            return Ok(());
        }
        let (database, table) = table_name(&mut body)?;
        let mut mapping = Mapping {
            event: event.to_vec(),
            map: TableMap::default(),
            routes: Vec::new(),
            watches: Vec::new(),
        };
        for (index, Target { route, .. }) in self.targets.iter().enumerate() {
            if route.shape.is_named(database, table, folds_names) {
                mapping.map = TableMap::parse(body)?;
                let origins = bind(route, &mapping.map, self.stamp.lsn, self.reading)?;
                mapping.routes.push((index, origins));
            }
            let watches = route.watches.iter().enumerate();
            let watches =
                watches.filter(|(_, watch)| watch.table.is_named(database, table, folds_names));
            mapping
                .watches
                .extend(watches.map(|(number, _)| (index, number)));
        }
        if mapping.routes.is_empty() && !mapping.watches.is_empty() {
            mapping.map = TableMap::parse(body)?;
        }
        self.mappings.insert(id, mapping);
        Ok(())
    }

    fn rows(&mut self, kind: u8, mut body: Fields<'_>) -> Result<()> {
        let mapping = self.mappings.get(&body.uint(6)?);
        let Mapping {
            map,
            routes,
            watches,
            ..
        } = mapping.ok_or_else(|| malformed("change of an unknown table"))?;
        if routes.is_empty() && watches.is_empty() {
            return Ok(());
        }
        let (has_old, has_new) = (kind != WRITE_ROWS, kind != DELETE_ROWS);
        let (flags, extra) = (body.uint(2)?, body.uint(2)? as usize);
        let (_, count) = (body.bytes(extra.saturating_sub(2))?, body.packed()?);
        if count != map.columns.len() || count == 0 {
            return Err(malformed("number of columns"));
        }
        let mut is_whole = kind != PARTIAL_UPDATE_ROWS;
        for _ in 0..usize::from(has_old) + usize::from(has_new) {
            let present = body.bytes(count.div_ceil(8))?;
            is_whole &= (0..count).all(|at| has_bit(present, at));
        }
        let cascades = has_old && flags & NO_FOREIGN_KEY_CHECKS == 0;
        for (index, number) in watches.iter().filter(|_| cascades) {
            if let Some(Target { route, changes, .. }) = self.targets.get_mut(*index)
                && self.stamp.lsn >= route.from
            {
                let event = ParentEvent {
                    map,
                    rows: is_whole.then_some(body),
                    is_update: has_new,
                };
                event.note(
                    &route.watches[*number],
                    (&route.shape, &self.reading.charsets),
                    &mut changes.parents,
                )?;
            }
        }
        for (index, origins) in routes {
            let Some(Target {
                route,
                changes,
                latest,
            }) = self.targets.get_mut(*index)
            else {
                continue;
            };
            if self.stamp.lsn < route.from || changes.doubt.is_some() {
                continue;
            }
            let Some(origins) = origins.as_ref().filter(|_| is_whole) else {
                changes.doubt = Some(doubt(is_whole).to_owned());
                continue;
            };
            if latest.lsn != self.stamp.lsn {
                *latest = self.stamp;
            }
            add_rows(
                (map, origins),
                body,
                (has_old, has_new),
                (&route.shape.key, latest),
                changes,
            )?;
        }
        Ok(())
    }
}

/// Adds the rows of an event, which has old images, new ones or both.
fn add_rows(
    (map, origins): (&TableMap, &[Origin]),
    mut rows: Fields<'_>,
    (has_old, has_new): (bool, bool),
    (key, latest): (&[usize], &mut Stamp),
    changes: &mut Changes,
) -> Result<()> {
    let mut row = Vec::with_capacity(map.columns.len());
    while !rows.is_empty() {
        let mut image = |only: &[usize]| {
            split(map, &mut rows, &mut row)?;
            decode(origins, &row, only)
        };
        let old = has_old.then(|| image(key)).transpose()?;
        let new = has_new.then(|| image(&[])).transpose()?;
        let (old, new) = (old.as_deref().map(cells), new.as_deref().map(cells));
        let is_unknown = |(origin, cell): (&Origin, &Cell<'_>)| {
            *cell == Cell::Unrepresentable
                && matches!(origin, Origin::Logged(_, _, Kind::Labels, _))
        };
        if map.names.is_empty()
            && old
                .iter()
                .chain(&new)
                .any(|row| origins.iter().zip(row).any(is_unknown))
        {
            let reason = "the catalog cannot show the label of an enum or set; binlog_row_metadata = FULL logs it";
            changes.doubt = Some(reason.to_owned());
            return Ok(());
        }
        latest.ordinal += 1;
        changes.change(*latest, old.as_deref(), new.as_deref(), has_old)?;
    }
    Ok(())
}

fn doubt(is_whole: bool) -> &'static str {
    match is_whole {
        true => "its columns changed in a way that the log does not explain",
        false => "a session logged partial rows, by binlog_row_image or binlog_row_value_options",
    }
}
