//! Translates a spool into the events of each target table.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use tidegate_capture::mirror::not_visible;
use tidegate_capture::{Cell, Changes, Lsn, Stamp};
use tidegate_change::Result;

use super::generated::{self, Accuracy, Pending, Value};
use super::lookup::{self, Move};
use super::queries::Queries;
use crate::catalog::ddl::{Origin, bind};
use crate::replication::pgoutput::{self, Message, Relation, Transaction};
use crate::wire::{Connection, malformed};
use crate::{Former, Identity, NewPartitions, Shape, Snapshot, Spool, Table, await_visible};

/// Most bytes of key changes that wait for a lookup in one batch.
const MOVED_BYTES_MAX: usize = 32 << 20;

/// The latest `Relation` message of each table. The server sends it once per connection, and again after DDL.
#[derive(Debug, Default)]
pub struct Relations(HashMap<u32, Relation>);

/// Which changes a target table gets.
#[derive(Clone, Debug)]
pub struct Route {
    /// The source table, as of a time after the spool's end.
    pub shape: Shape,
    /// The table, if it still exists and the log lacks some of its columns.
    pub source: Option<Box<Table>>,
    /// Its earlier columns.
    pub former: Option<Former>,
    /// Its latest partitions.
    pub new_partitions: Option<NewPartitions>,
    /// The first member of the events' sequence.
    pub epoch: i64,
    /// Whether a message must have the names of the shape, because the catalog no longer shows changes of its columns.
    pub requires_names: bool,
    /// See [`Table::logs_only_key`]. A whole old row then dates from a time when the key may have had duplicates.
    pub logs_only_key: bool,
    /// How rows without a key are identified.
    pub row_ids: tidegate_capture::RowIds,
    /// The table already has the transactions that committed before this.
    pub from: Lsn,
    /// The snapshot of an exact copy, whose transactions are skipped.
    pub snapshot: Option<Snapshot>,
    /// From here on, the table has all values of every row, so a key change can inherit them. None during a copy or
    /// a comparison.
    pub complete: Option<Lsn>,
}

impl Route {
    /// Whether the changes are from after the rename that retired the target. The OID stays the same.
    fn is_renamed(&self, relations: &Relations) -> bool {
        let name = [self.shape.schema.as_bytes(), self.shape.name.as_bytes()];
        self.requires_names
            && relations
                .0
                .get(&self.shape.oid)
                .is_some_and(|sent| sent.name != name)
    }

    fn has_had(&self, partition: u32) -> bool {
        self.shape.files.contains_key(&partition)
            || self
                .new_partitions
                .as_ref()
                .is_some_and(|known| known.was_removed(partition))
    }
}

/// Key changes that lack values, which only the database has.
#[derive(Debug, Default)]
pub struct Moves {
    pub(super) list: Vec<Move>,
    /// Their new keys. What is read for them may be from a later time, so no other key may inherit it.
    keys: HashSet<Vec<String>>,
    bytes: usize,
    /// Of the generated values that were read from the table.
    accuracy: Accuracy,
}

/// One table's share of a spool.
struct Translation {
    route: Route,
    keys: Vec<usize>,
    /// The number of columns in the stream's rows, and the origin of each of ours.
    binding: Option<(usize, Vec<Origin>)>,
    changes: Changes,
    moves: Moves,
    /// Set if the log lacks some of its columns.
    pending: Option<Pending>,
    /// Set at the first change under another name. Later ones are skipped too, even if the name returns.
    has_ended: bool,
}

/// Returns the changes of each route, in order.
///
/// # Errors
/// `INVALID_RECORD` for malformed messages, or `IO`.
pub fn translate(
    spool: &mut Spool,
    relations: &mut Relations,
    routes: Vec<Route>,
    queries: &Queries,
    directory: &Path,
) -> Result<Vec<(Changes, Moves)>> {
    let mut targets: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    let mut all = Vec::new();
    for route in routes {
        targets.entry(route.shape.oid).or_default().push(all.len());
        all.push(Translation::new(route, directory));
    }
    let (mut transaction, mut ordinal) = (Transaction::default(), 0);
    let mut described = None;
    std::mem::take(&mut spool.file).replay(|message| {
        let message = pgoutput::parse(message)?;
        // Before its first change, a partition is described directly after its root.
        let partition = match &message {
            Message::Relation(oid, _) => described.replace(*oid),
            _ => described.take(),
        };
        let oids = match &message {
            Message::Begin(begun) => {
                (transaction, ordinal) = (*begun, 0);
                return Ok(());
            }
            Message::Relation(oid, relation) => {
                relations.0.insert(*oid, relation.clone());
                std::slice::from_ref(oid)
            }
            // Only changes are counted, because the other messages vary between deliveries.
            Message::Change { oid, .. } => {
                ordinal += 1;
                std::slice::from_ref(oid)
            }
            Message::Truncate(oids) => {
                ordinal += 1;
                oids.as_slice()
            }
            Message::Commit(_) | Message::Other => return Ok(()),
        };
        let stamp = Stamp {
            lsn: transaction.commit,
            ordinal,
            time_micros: transaction.time_micros,
            xid: Some(transaction.xid.into()),
        };
        for index in oids.iter().filter_map(|oid| targets.get(oid)).flatten() {
            if let Some(translation) = all.get_mut(*index) {
                translation.accept(&message, stamp, partition, relations, queries)?;
            }
        }
        Ok(())
    })?;
    for translation in &mut all {
        translation.flush(queries)?;
    }
    Ok(all
        .into_iter()
        .map(|own| (own.changes, own.moves))
        .collect())
}

fn project<'a>(origins: &'a [Origin], row: &'a [Cell<'a>]) -> Cow<'a, [Cell<'a>]> {
    let is_in_place =
        |(at, origin): (usize, &Origin)| matches!(origin, Origin::Position(own) if *own == at);
    if origins.len() == row.len() && origins.iter().enumerate().all(is_in_place) {
        return Cow::Borrowed(row);
    }
    let cell = |origin: &'a Origin| match origin {
        Origin::Position(at) => row.get(*at).copied().unwrap_or(Cell::Null),
        Origin::Fill(text) => Cell::of(text.as_deref()),
    };
    origins.iter().map(cell).collect()
}

/// Takes unchanged values from the old row. They are never NULL, so a NULL there means that it was not logged.
fn inherit<'a>(old: &[Cell<'a>], new: &mut [Cell<'a>]) {
    for (cell, before) in new.iter_mut().zip(old) {
        if *cell == Cell::Unchanged && !matches!(before, Cell::Null) {
            *cell = *before;
        }
    }
}

impl Translation {
    fn new(route: Route, directory: &Path) -> Self {
        Self {
            keys: route.shape.key_positions(),
            binding: None,
            pending: route.shape.has_computed_columns().then(Pending::default),
            changes: Changes::new(route.shape.layout(), route.epoch, directory)
                .with_row_ids(route.row_ids.clone()),
            route,
            moves: Moves::default(),
            has_ended: false,
        }
    }

    fn accept(
        &mut self,
        message: &Message<'_>,
        stamp: Stamp,
        partition: Option<u32>,
        relations: &Relations,
        queries: &Queries,
    ) -> Result<()> {
        let (route, xid) = (&self.route, stamp.xid.map(|xid| xid as u32));
        let snapshot = route.snapshot.as_ref().zip(xid);
        let is_copied = snapshot.is_some_and(|(snapshot, xid)| snapshot.sees(xid));
        let is_doubted = (route.new_partitions.as_ref().zip(partition).zip(xid))
            .is_some_and(|((new, partition), xid)| new.doubts(partition, xid));
        match message {
            Message::Relation(..) => self.binding = None,
            _ if stamp.lsn < route.from
                || is_copied
                || self.has_ended
                || self.changes.doubt.is_some()
                || self.changes.failure.is_some() => {}
            _ if route.is_renamed(relations) => self.has_ended = true,
            Message::Truncate(_) => {
                self.flush(queries)?;
                self.changes.truncate(stamp)?;
            }
            Message::Change { oid, .. }
                if partition.is_some_and(|own| own != *oid && !route.has_had(own)) =>
            {
                self.changes.doubt = Some("a partition was created and removed again".to_owned());
            }
            // An administrator's publication may have them, but comparisons find them.
            Message::Change { old, is_update, .. }
                if route.shape.identity == Identity::None && (old.is_some() || *is_update) => {}
            Message::Change { .. } if is_doubted => {
                self.changes.doubt = Some("a new partition may have been emptied again".to_owned());
            }
            Message::Change {
                oid, old: Some(_), ..
            } if route.logs_only_key && relations.0.get(oid).is_some_and(|sent| sent.is_full) => {
                self.changes.doubt = Some("its key or replica identity changed".to_owned());
            }
            Message::Change {
                oid,
                old,
                new,
                is_update,
            } => {
                let Some((count, origins)) = self.take_binding(*oid, relations)? else {
                    self.changes.doubt =
                        Some("its columns changed in a way that the log does not explain".into());
                    return Ok(());
                };
                if old.iter().chain(new).any(|row| row.len() != count) {
                    return Err(malformed("number of columns"));
                }
                let [old, mut new] = [old, new].map(|row| Some(project(&origins, row.as_ref()?)));
                if let Some((old, new)) = old.as_deref().zip(new.as_mut()) {
                    inherit(old, new.to_mut());
                }
                if let Some(pending) = &mut self.pending {
                    if pending.push(stamp, old.as_deref(), new.as_deref(), *is_update) {
                        self.flush(queries)?;
                    }
                } else {
                    self.change(stamp, old.as_deref(), new.as_deref(), *is_update)?;
                }
                drop((old, new));
                self.binding = Some((count, origins));
            }
            Message::Begin(_) | Message::Commit(_) | Message::Other => {}
        }
        Ok(())
    }

    /// Completes and writes the changes that wait for generated columns.
    fn flush(&mut self, queries: &Queries) -> Result<()> {
        let Some(mut pending) = self.pending.as_mut().map(std::mem::take) else {
            return Ok(());
        };
        let shape = &self.route.shape;
        match pending.complete(shape, self.route.source.as_deref(), queries) {
            Ok(accuracy) => self.moves.accuracy = self.moves.accuracy.max(accuracy),
            Err(error) if !shape.has_key() && generated::is_rejection(&error) => {
                self.changes.doubt =
                    Some("it has no key, and computing a generated column failed".to_owned());
            }
            Err(error) => self.changes.failure = Some(error.context("generated columns")),
        }
        for change in &pending.changes {
            let [old, new] = [&change.old, &change.new]
                .map(|row| Some(Vec::from_iter(row.as_ref()?.iter().map(Value::cell))));
            self.change(
                change.stamp,
                old.as_deref(),
                new.as_deref(),
                change.is_update,
            )?;
        }
        Ok(())
    }

    fn take_binding(
        &mut self,
        oid: u32,
        relations: &Relations,
    ) -> Result<Option<(usize, Vec<Origin>)>> {
        if self.binding.is_some() {
            return Ok(self.binding.take());
        }
        let relation = relations.0.get(&oid);
        let relation = relation.ok_or_else(|| malformed("change of an unknown table"))?;
        let shape = &self.route.shape;

        let origins = bind(&self.route.shape, self.route.former.as_ref(), relation);
        let has_its_name =
            |(origin, column): (&Origin, &crate::catalog::shape::Column)| match origin {
                Origin::Position(at) => relation
                    .columns
                    .get(*at)
                    .is_some_and(|sent| column.name.as_bytes() == sent.name),
                _ => true,
            };
        let origins = origins.filter(|origins| {
            !self.route.requires_names || origins.iter().zip(shape.columns.iter()).all(has_its_name)
        });
        Ok(origins.map(|origins| (relation.columns.len(), origins)))
    }

    fn change<'a>(
        &mut self,
        stamp: Stamp,
        old: Option<&[Cell<'a>]>,
        new: Option<&[Cell<'a>]>,
        is_update: bool,
    ) -> Result<()> {
        let is_keyed = self.route.shape.has_key();
        let is_identified = |row: &[Cell<'_>]| match is_keyed {
            true => (self.keys.iter()).all(|at| matches!(row.get(*at), Some(Cell::Text(_)))),
            false => !row.contains(&Cell::Unchanged),
        };
        if !old.into_iter().chain(new).all(is_identified)
            || (!is_keyed && is_update && old.is_none())
        {
            self.changes.doubt = Some("a change in the log does not identify its row".to_owned());
            return Ok(());
        }
        let key_of = |row: &[Cell<'_>]| -> Vec<String> {
            let texts = self.keys.iter().filter_map(|at| row.get(*at)?.text());
            texts.map(str::to_owned).collect()
        };
        let inherits = |old: &[Cell<'_>]| {
            self.route.complete.is_some_and(|at| stamp.lsn >= at)
                && !self.moves.keys.contains(&key_of(old))
        };
        let is_incomplete = |new: &&[Cell<'_>]| {
            new.contains(&Cell::Unchanged)
                && match old {
                    Some(old) => self.changes.changes_key(old, new) && !inherits(old),
                    // A row filter turns an update into an insert if only the new row meets it.
                    None => !is_update,
                }
        };
        let Some(new) = new.filter(is_incomplete) else {
            return self.changes.change(stamp, old, new, is_update);
        };
        let sizes = new.iter().map(|cell| cell.text().map_or(0, str::len) + 32);
        self.moves.bytes += sizes.sum::<usize>();
        self.moves.keys.insert(key_of(new));
        self.moves.list.push(Move::new(stamp, new));
        if self.moves.bytes > MOVED_BYTES_MAX {
            self.changes.doubt = Some("too many keys changed while it was copied".to_owned());
        }
        old.map_or(Ok(()), |old| self.changes.file.delete(stamp, old))
    }
}

impl Moves {
    /// Whether there are none, and no generated value was read from a later row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty() && self.accuracy == Accuracy::Exact
    }

    /// Reads their values from the database, and adds their events. Returns false if a row was gone, so that its
    /// values are missing until a later event removes it.
    ///
    /// # Errors
    /// `UNAVAILABLE` if their transactions are not visible yet, or an error of the connection.
    pub async fn look_up(
        self,
        connection: &mut Connection,
        table: &Table,
        changes: &mut Changes,
    ) -> Result<bool> {
        let xids = self.list.iter().filter_map(|own| own.stamp.xid);
        if !await_visible(connection, &mut xids.map(|xid| xid as u32).collect()).await? {
            return Err(not_visible());
        }
        changes.has_later_values = self.accuracy != Accuracy::Exact;
        let has_all = lookup::complete(connection, table, &self.list, &mut changes.file).await?;
        Ok(has_all && self.accuracy != Accuracy::Missing)
    }
}
