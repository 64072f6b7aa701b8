//! Reads either database with nothing but `SELECT`, for polls and comparisons.
//!
//! It needs no session and no replication stream, unlike a mirror's `Database`, which `polling` implements with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{TableCopy, member_name};
use tidegate_capture::{
    Address, Chunk, CopyPlan, Dialect, FilterTypes, Layout, Lsn, SourceTypes, Staged, source_name,
};
use tidegate_change::spec::TextComparisons;
use tidegate_change::{Code, Error, Result, Warning};
use tidegate_privacy::identity::Description;
use tidegate_stream::spec::{StreamSpec, Target};
use {tidegate_mysql as mysql, tidegate_postgres as postgres};

use crate::privacy::{describe_mysql, describe_postgres};
use crate::spec::DatabaseSettings;

#[derive(Debug)]
pub(crate) enum Reader {
    Postgres(postgres::Connection),
    Mysql(mysql::Connection),
}

#[derive(Clone, Debug)]
enum Table {
    Postgres(Box<postgres::Table>),
    Mysql(Box<mysql::Table>),
}

/// What a read needs to know about a table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Selection {
    Postgres(postgres::Selection),
    Mysql(mysql::Shape),
}

/// A table or view, with the key that one target uses.
#[derive(Clone, Debug)]
pub(crate) struct Relation {
    table: Table,
    pub(crate) layout: Layout,
    /// An estimate.
    pub(crate) rows: u64,
    /// Whether an index orders its key, so that it can be read in ranges.
    pub(crate) has_ranges: bool,
}

/// A table or view in the database's list.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) source: String,
    pub(crate) is_view: bool,
    id: ListedId,
}

#[derive(Clone, Debug)]
enum ListedId {
    Postgres(u32),
    Mysql(mysql::Name),
}

/// What a pipeline file selects in a database.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// By target table, or by member if the table merges sources. An error belongs to that one alone.
    pub(crate) relations: BTreeMap<String, (Target, Result<Relation>)>,
    /// The names of all tables and views.
    pub(crate) names: BTreeSet<String>,
    /// PostgreSQL's OID of each of them.
    pub(crate) oids: BTreeMap<String, u32>,
    /// The wanted sources, including those that a target cannot use.
    pub(crate) described: Vec<Description>,
    /// Whether any target follows the log.
    pub(crate) needs_log: bool,
}

/// The database's time and open transactions at one moment. Times are in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clock {
    pub(crate) now: i64,
    /// No transaction that commits later began before this, except for `writers`. Unknown on some replicas.
    pub(crate) horizon: Option<i64>,
    /// The lowest and highest ids of the open write transactions whose start the role may not see.
    pub(crate) writers: Option<(i64, i64)>,
    /// Whether open transactions cannot be seen at all.
    pub(crate) is_blind: bool,
    /// Whether it is a replica of MySQL or Aurora, which does not know how far it is behind the transactions of its primary.
    pub(crate) is_replica: bool,
}

/// A read in progress, which holds the connection.
pub(crate) enum Scan {
    Postgres(Box<postgres::TableCopy>),
    Mysql(Box<mysql::TableCopy>),
}

const POSTGRES_SERVER: &str = "SELECT extract(epoch FROM pg_catalog.pg_postmaster_start_time()), pg_catalog.current_database()";
const MYSQL_SERVER: &str = "SELECT @@server_id, @@hostname, @@port, @@datadir";
const MYSQL_NOW: &str =
    "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), @@global.read_only + 0";
/// Autocommitted reads, such as our own, never write.
const MYSQL_OLDEST: &str = "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', \
    CONVERT_TZ(MIN(trx_started), 'SYSTEM', '+00:00')) FROM information_schema.innodb_trx WHERE NOT trx_is_read_only";
const POSTGRES_REFERENCES: &str = "SELECT nspname, relname, attname FROM pg_catalog.pg_constraint k, \
    LATERAL (VALUES (conrelid, conkey), (confrelid, confkey)) side (relation, numbers) \
    JOIN pg_catalog.pg_attribute ON attrelid = relation AND attnum = ANY (numbers) \
    JOIN pg_catalog.pg_class c ON c.oid = relation JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
    WHERE k.contype = 'f'";
const MYSQL_REFERENCES: &str = "SELECT table_schema, table_name, column_name \
    FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL \
    UNION ALL SELECT referenced_table_schema, referenced_table_name, referenced_column_name \
    FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL";

fn other_database() -> Error {
    Error::internal("a table belongs to another database")
}

impl Reader {
    pub(crate) async fn open(address: &Address) -> Result<Self> {
        Ok(match address.dialect {
            Dialect::Postgres => Self::Postgres(postgres::Connection::open(address).await?),
            Dialect::Mysql => Self::Mysql(mysql::Connection::open(address).await?),
        })
    }

    /// Adds the bytes that it receives from now on to a counter.
    pub(crate) fn count_received(&mut self, counter: Arc<AtomicU64>) {
        match self {
            Self::Postgres(connection) => connection.count_received(counter),
            Self::Mysql(connection) => connection.count_received(counter),
        }
    }

    pub(crate) async fn close(self) {
        match self {
            Self::Postgres(own) => own.close().await,
            Self::Mysql(own) => own.close().await,
        }
    }

    pub(crate) async fn query(&mut self, sql: &str) -> Result<Vec<Vec<Option<String>>>> {
        match self {
            Self::Postgres(connection) => connection.query(sql).await,
            Self::Mysql(connection) => connection.query(sql).await,
        }
    }

    /// The last row of a query; empty if it has none.
    pub(crate) async fn last_row(&mut self, sql: &str) -> Result<Vec<Option<String>>> {
        Ok(self.query(sql).await?.pop().unwrap_or_default())
    }

    /// The last row of a query whose columns are integers.
    pub(crate) async fn integers<const N: usize>(&mut self, sql: &str) -> Result<[Option<i64>; N]> {
        let cells = self.last_row(sql).await?.into_iter();
        let cells = cells.map(|cell| cell.map(|text| text.parse()).transpose().ok());
        let row = cells
            .collect::<Option<Vec<_>>>()
            .and_then(|own| own.try_into().ok());
        row.ok_or_else(|| {
            Error::new(
                Code::InvalidValue,
                "expected 64-bit integers in a query result",
            )
        })
    }

    pub(crate) async fn clock(&mut self) -> Result<Clock> {
        let mut clock = Clock::default();
        if let Self::Postgres(connection) = self {
            clock.is_replica = postgres::hides_replay_time(connection).await;
            let query = postgres::clock_query(clock.is_replica);
            let [now, horizon, oldest, newest] = self.integers(&query).await?;
            (clock.now, clock.horizon) = (now.unwrap_or_default(), horizon);
            clock.writers = oldest.zip(newest);
            return Ok(clock);
        }
        let [now, is_replica] = self.integers(MYSQL_NOW).await?;
        clock.now = now.unwrap_or_default();
        clock.is_replica = is_replica != Some(0);
        if !clock.is_replica {
            clock.horizon = match self.integers(MYSQL_OLDEST).await {
                Ok([oldest]) => Some(oldest.map_or(clock.now, |own| own.min(clock.now))),
                Err(error) if error.code() == Code::PermissionDenied => {
                    clock.is_blind = true;
                    now
                }
                Err(error) => return Err(error),
            };
        }
        Ok(clock)
    }

    /// The position that a table must reach to have every change so far. It is of the same kind as one that it has `reached`.
    pub(crate) async fn position(&mut self, is_polled: bool, reached: Option<i64>) -> Result<i64> {
        Ok(match self {
            _ if is_polled => self.clock().await?.now,
            Self::Postgres(own) => postgres::mark(own).await?.0,
            Self::Mysql(own) => mysql::executed(own, reached.map(Lsn)).await?.0,
        })
    }

    /// All tables and views.
    pub(crate) async fn list(&mut self) -> Result<Vec<Listed>> {
        Ok(match self {
            Self::Postgres(connection) => {
                let tables = postgres::list_readable(connection).await?.into_iter();
                tables
                    .map(|(oid, source, is_view)| Listed {
                        source,
                        is_view,
                        id: ListedId::Postgres(oid),
                    })
                    .collect()
            }
            Self::Mysql(connection) => {
                let names = mysql::list(connection).await?.into_iter();
                names
                    .map(|name| Listed {
                        source: name.source(),
                        is_view: name.is_view,
                        id: ListedId::Mysql(name),
                    })
                    .collect()
            }
        })
    }

    /// Returns the columns on either side of a foreign key, each with its source table.
    pub(crate) async fn linked_columns(&mut self) -> Result<BTreeSet<(String, String)>> {
        let sql = match self {
            Self::Postgres(_) => POSTGRES_REFERENCES,
            Self::Mysql(_) => MYSQL_REFERENCES,
        };
        let rows = self.query(sql).await?;
        let linked = rows.iter().filter_map(|row| match row.as_slice() {
            [Some(schema), Some(table), Some(column)] => {
                Some((source_name(schema, table), column.clone()))
            }
            _ => None,
        });
        Ok(linked.collect())
    }

    /// Describes those of the listed tables that still exist, by their current names.
    async fn describe(
        &mut self,
        spec: &StreamSpec,
        listed: &[Listed],
        is_polled: bool,
    ) -> Result<BTreeMap<String, Table>> {
        let mut oids = Vec::new();
        let mut names = Vec::new();
        for table in listed {
            match &table.id {
                ListedId::Postgres(oid) => oids.push(*oid),
                ListedId::Mysql(name) => names.push(name.clone()),
            }
        }
        let mut tables = BTreeMap::new();
        match self {
            Self::Postgres(connection) => {
                // A publication selects rows and columns only for the tables that follow the log.
                let slot = if is_polled {
                    postgres::Slot::default()
                } else {
                    postgres::Slot::like_that_of(connection, spec.name(), spec.publication())
                        .await?
                };
                for mut table in postgres::describe(connection, &slot, &oids).await? {
                    spec.choose_decimals(&mut table);
                    tables.insert(table.shape.source(), Table::Postgres(table.into()));
                }
            }
            Self::Mysql(connection) => {
                for mut table in mysql::describe(connection, &names).await? {
                    spec.choose_mysql_decimals(&mut table);
                    tables.insert(table.shape.source(), Table::Mysql(table.into()));
                }
            }
        }
        Ok(tables)
    }

    /// Describes one source of a target; none if it was dropped or renamed since it was listed.
    pub(crate) async fn relation(
        &mut self,
        spec: &StreamSpec,
        listed: &Listed,
        target: &Target,
    ) -> Result<Option<Relation>> {
        let mut tables = self
            .describe(spec, std::slice::from_ref(listed), target.poll.is_some())
            .await?;
        let table = tables.remove(&listed.source);
        table.map(|table| Relation::of(table, target)).transpose()
    }

    /// Describes the sources of the wanted targets. Views are selected only by entries that poll.
    pub(crate) async fn catalog(
        &mut self,
        spec: &StreamSpec,
        is_wanted: impl Fn(&Target) -> bool,
        are_merged: bool,
    ) -> Result<Catalog> {
        let mut catalog = Catalog::default();
        let mut wanted = Vec::new();
        let mut listed = self.list().await?;
        listed.retain(|table| {
            let mut targets = spec.targets(&table.source);
            targets.retain(|target| target.poll.is_some() || !table.is_view);
            catalog.needs_log |= targets.iter().any(|target| target.poll.is_none());
            targets.retain(&is_wanted);
            let is_selected = !targets.is_empty();
            wanted.extend(
                targets
                    .into_iter()
                    .map(|target| (table.source.clone(), target)),
            );
            catalog.names.insert(table.source.clone());
            if let ListedId::Postgres(oid) = table.id {
                catalog.oids.insert(table.source.clone(), oid);
            }
            is_selected
        });
        let mut tables = BTreeMap::new();
        for is_polled in BTreeSet::from_iter(wanted.iter().map(|(_, target)| target.poll.is_some()))
        {
            tables.insert(is_polled, self.describe(spec, &listed, is_polled).await?);
        }
        catalog.described = tables
            .values()
            .flat_map(BTreeMap::values)
            .map(Table::description)
            .collect();
        for (source, target) in wanted {
            let described = tables.get(&target.poll.is_some());
            let Some(table) = described.and_then(|tables| tables.get(&source)) else {
                continue;
            };
            let name = match are_merged {
                true => member_name(&target.name, &source),
                false => target.name.clone(),
            };
            let relation = match catalog.relations.contains_key(&name) {
                true => Err(Target::collision(&name, &source)),
                false => Relation::of(table.clone(), &target),
            };
            catalog.relations.insert(name, (target, relation));
        }
        Ok(catalog)
    }

    pub(crate) async fn scan(self, relation: &Relation, plan: CopyPlan) -> Result<Scan> {
        self.select(relation.selection(), plan).await
    }

    /// Whether a schema change waits for a lock on a relation. All later queries wait behind it.
    pub(crate) async fn is_awaited(&mut self, relation: &Relation) -> Result<bool> {
        match (self, &relation.table) {
            (Self::Postgres(connection), Table::Postgres(table)) => {
                postgres::is_awaited(connection, &table.shape).await
            }
            (Self::Mysql(connection), Table::Mysql(table)) => {
                mysql::is_awaited(connection, &table.shape).await
            }
            _ => Err(other_database()),
        }
    }

    /// Reads the rows of an exact plan, and counts all rows of the relation in the same snapshot.
    pub(crate) async fn export_with_count(
        self,
        relation: &Relation,
        plan: CopyPlan,
    ) -> Result<(Self, Vec<Staged>, u64)> {
        match (self, &relation.table) {
            (Self::Postgres(connection), Table::Postgres(table)) => {
                let (copy, count) =
                    postgres::TableCopy::with_count(connection, (&**table).into(), plan).await?;
                let (reader, files) = Scan::Postgres(copy.into()).export().await?;
                Ok((reader, files, count))
            }
            (mut reader @ Self::Mysql(_), Table::Mysql(table)) => {
                reader
                    .last_row("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                    .await?;
                reader.last_row("START TRANSACTION READ ONLY").await?;
                let [count] = reader
                    .integers(&format!("SELECT count(*) FROM {}", table.shape.relation()))
                    .await?;
                let (mut reader, files) = reader.scan(relation, plan).await?.export().await?;
                reader.last_row("COMMIT").await?;
                Ok((reader, files, count.unwrap_or_default().unsigned_abs()))
            }
            _ => Err(other_database()),
        }
    }

    pub(crate) async fn select(self, selection: Selection, plan: CopyPlan) -> Result<Scan> {
        Ok(match (self, selection) {
            (Self::Postgres(own), Selection::Postgres(table)) => {
                Scan::Postgres(postgres::TableCopy::on(own, table, plan).await?.into())
            }
            (Self::Mysql(own), Selection::Mysql(shape)) => {
                Scan::Mysql(mysql::TableCopy::on(own, shape, plan).into())
            }
            _ => return Err(other_database()),
        })
    }

    /// The key of the row that is so many rows after a key; none if there are fewer.
    pub(crate) async fn key_after(
        &mut self,
        selection: &Selection,
        key: Option<&Vec<String>>,
        rows: usize,
    ) -> Result<Option<Vec<String>>> {
        match (self, selection) {
            (Self::Postgres(own), Selection::Postgres(table)) => {
                table.key_after(own, key, rows).await
            }
            (Self::Mysql(own), Selection::Mysql(shape)) => {
                mysql::key_after(own, shape, key, rows).await
            }
            _ => Err(other_database()),
        }
    }

    /// Whether [`Self::key_after`] can read every key.
    pub(crate) fn can_divide(&self) -> bool {
        !matches!(self, Self::Postgres(own) if own.may_fail_to_convert())
    }

    /// Text that tells the server and the database from any other, such as a replica.
    pub(crate) async fn server(&mut self) -> Result<String> {
        let rows = match self {
            Self::Postgres(own) => own.query(POSTGRES_SERVER).await?,
            Self::Mysql(own) => own.query(MYSQL_SERVER).await?,
        };
        Ok(format!("{rows:?}"))
    }
}

impl Table {
    fn description(&self) -> Description {
        match self {
            Self::Postgres(table) => describe_postgres(table),
            Self::Mysql(table) => describe_mysql(table),
        }
    }
}

impl Relation {
    pub(crate) fn description(&self) -> Description {
        self.table.description()
    }

    pub(crate) fn selection(&self) -> Selection {
        match &self.table {
            Table::Postgres(table) => Selection::Postgres((&**table).into()),
            Table::Mysql(table) => Selection::Mysql(table.shape.clone()),
        }
    }

    pub(crate) fn mysql_table(&self) -> Option<&mysql::Table> {
        match &self.table {
            Table::Postgres(_) => None,
            Table::Mysql(table) => Some(table),
        }
    }

    fn of(mut table: Table, target: &Target) -> Result<Self> {
        let keys = target.source_keys()?;
        let (layout, rows, has_ranges) = match &mut table {
            Table::Postgres(own) => {
                if target.poll.is_some() {
                    own.prepare_polling()?;
                }
                if !keys.is_empty() {
                    own.set_key(&keys)?;
                }
                (own.shape.layout(), own.rows, own.has_indexed_key())
            }
            Table::Mysql(own) => {
                let has_ranges = own.shape.has_ordered_key()
                    && (keys.is_empty() || keys == own.shape.layout().keys());
                if !keys.is_empty() {
                    own.shape.set_key(&keys)?;
                }
                (own.shape.layout(), own.rows, has_ranges)
            }
        };
        Ok(Self {
            table,
            layout,
            rows,
            has_ranges,
        })
    }

    pub(crate) fn has_generated_columns(&self) -> bool {
        matches!(&self.table, Table::Postgres(table) if table.has_generated_columns())
    }

    /// Lets a function choose the generated columns of a PostgreSQL table.
    pub(crate) fn choose_generated(&mut self, choose: impl FnOnce(&mut postgres::Table)) {
        if let Table::Postgres(table) = &mut self.table {
            choose(table);
            self.layout = table.shape.layout();
        }
    }

    /// A warning for each generated column that was not chosen.
    pub(crate) fn skipped_warnings(&self) -> Vec<Warning> {
        match &self.table {
            Table::Postgres(table) => table.skipped_warnings().collect(),
            Table::Mysql(_) => Vec::new(),
        }
    }

    pub(crate) fn generated_inputs(&self) -> BTreeMap<String, Vec<String>> {
        match &self.table {
            Table::Postgres(table) => table.generated_inputs(),
            Table::Mysql(table) => table.generated_inputs(),
        }
    }

    pub(crate) fn source_types(&self) -> SourceTypes {
        match &self.table {
            Table::Postgres(table) => table.source_types(),
            Table::Mysql(table) => table.source_types(),
        }
    }

    pub(crate) fn text_comparisons(&self) -> TextComparisons {
        match &self.table {
            Table::Postgres(table) => table.text_comparisons(),
            Table::Mysql(table) => table.text_comparisons(),
        }
    }

    /// Records the types that its target's filter compares by.
    pub(crate) fn set_filter(&mut self, filter: Option<Arc<FilterTypes>>) {
        self.layout.filter.clone_from(&filter);
        match &mut self.table {
            Table::Postgres(table) => table.set_filter(filter),
            Table::Mysql(table) => table.shape.filter = filter,
        }
    }

    /// The query that counts the rows which meet a plan's filter.
    pub(crate) fn count_query(&self, plan: &CopyPlan) -> String {
        match &self.table {
            Table::Postgres(table) => postgres::Selection::from(&**table).count_query(plan),
            Table::Mysql(table) => {
                let filter = plan.where_clause(&[]);
                format!("SELECT count(*) FROM {} {filter}", table.shape.relation())
            }
        }
    }

    /// See [`postgres::Table::key_grant`].
    pub(crate) fn key_grant(&self) -> Option<String> {
        match &self.table {
            Table::Postgres(table) => table.key_grant(),
            Table::Mysql(_) => None,
        }
    }

    pub(crate) fn is_uuid(&self, column: &str) -> bool {
        matches!(&self.table, Table::Postgres(table) if table.is_uuid(column))
    }

    pub(crate) fn dialect(&self) -> Dialect {
        match self.table {
            Table::Postgres(_) => Dialect::Postgres,
            Table::Mysql(_) => Dialect::Mysql,
        }
    }

    /// Its name and that of a column, in SQL.
    pub(crate) fn quoted(&self, column: &str) -> (String, String) {
        match &self.table {
            Table::Postgres(own) => (own.shape.relation(), postgres::identifier(column)),
            Table::Mysql(own) => (own.shape.relation(), mysql::identifier(column)),
        }
    }
}

impl Scan {
    fn copy(&mut self) -> &mut dyn TableCopy {
        match self {
            Self::Postgres(copy) => copy.as_mut(),
            Self::Mysql(copy) => copy.as_mut(),
        }
    }

    pub(crate) async fn next_chunk(&mut self) -> Result<Chunk> {
        self.copy().next_chunk().await
    }

    /// Returns the connection, after the last chunk.
    pub(crate) fn finish(self) -> Reader {
        match self {
            Self::Postgres(own) => Reader::Postgres(own.into_connection()),
            Self::Mysql(own) => Reader::Mysql(own.into_connection()),
        }
    }

    /// Reads all chunks into files, as fast as the database sends them.
    pub(crate) async fn export(mut self) -> Result<(Reader, Vec<Staged>)> {
        let all = self.copy().read_to_end().await?;
        Ok((self.finish(), all.files))
    }
}
