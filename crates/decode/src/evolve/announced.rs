//! Reads the schema change records of Debezium, Maxwell and Canal.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::ddl_tokens::Dialect;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::ColumnChange;

use super::definition::{Fill, Retyped};
use super::outlines::KnownOutlines;
use super::statement::{self, Effects, TableChange};
use crate::debezium::{Record, SourceBlock};
use crate::findings::FoundAt;
use crate::names::same_name;
use crate::order::{LogEntry, PositionKind, binlog_number};
use crate::plan::DecodePlan;
use crate::scan::Raw;

/// What some schema change records announce.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Announcements {
    pub(crate) columns: Vec<Announced>,
    pub(super) tables: Vec<AnnouncedTable>,
    /// Whether the stream also has truncate events.
    pub(crate) has_truncates: bool,
    /// When earlier batches saw columns dropped or renamed. Only the node that settles has it.
    #[serde(skip)]
    pub(super) removed: BTreeMap<String, i64>,
    /// The columns that each source table had before the batch.
    #[serde(skip)]
    pub(super) outlines: KnownOutlines,
    /// Whether more changes wait for the table's first rows than it remembers.
    #[serde(skip)]
    pub(super) has_overflowed: bool,
    /// Whether earlier batches had events.
    #[serde(skip)]
    pub(super) follows_rows: bool,
}

/// A change to a table as a whole that the source announced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct AnnouncedTable {
    pub change: TableChange,
    /// The qualified name of the source table, or `database.*`. Empty in what earlier releases stored.
    #[serde(default)]
    pub name: String,
    /// The other name in a rename, without its database.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub other: String,
    /// The sequence that a row event at the statement's log position would have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<Value>,
    /// Identifies the statement. Empty in what earlier releases stored.
    #[serde(default)]
    pub statement: String,
    pub origin: Origin,
    pub time_ms: Option<i64>,
    pub at: FoundAt,
}

/// A column change that the source announced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Announced {
    pub change: ColumnChange,
    pub fill: Option<Fill>,
    /// The qualified name of the source table, if it is one of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) table: Option<String>,
    pub(super) origin: Origin,
    pub time_ms: Option<i64>,
    pub at: FoundAt,
}

/// How the altered table relates to `source.table`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Origin {
    Only,
    /// The setting is a list or a pattern.
    OneOfSeveral,
    /// There is no such setting; this is the table's qualified name.
    Named(String),
}

/// A schema change record of any format.
struct DdlRecord<'a> {
    sql: &'a str,
    /// The message without its wrappers.
    message: &'a Value,
    /// Debezium's `source`, or else the message.
    source: &'a Value,
    /// The source table that a pipeline delivered the record for; empty if it does not say.
    routed: Option<&'a str>,
}

impl Announcements {
    pub(crate) fn merge(&mut self, other: Self) {
        self.columns.extend(other.columns);
        self.tables.extend(other.tables);
        self.has_truncates |= other.has_truncates;
    }

    /// Adds the changes in a line, unless they belong to another table.
    pub(crate) fn add(&mut self, plan: &DecodePlan, line: &str, at: &FoundAt) {
        let levels = levels(line);
        let Some(record) = DdlRecord::find(&levels) else {
            return;
        };
        let effects = record.effects();
        let (is_snapshot, time_ms) = (record.is_snapshot(), record.time().and_then(Value::as_i64));
        let table_change = |change, name: &[&str], origin| AnnouncedTable {
            change,
            name: record.qualified(name),
            sequence: record.sequence(plan, &record.qualified(name)),
            other: String::new(),
            statement: record.digest(),
            origin,
            time_ms,
            at: at.clone(),
        };
        let column = |name: &String| plan.names.get(name).copied();
        let key: BTreeSet<_> = effects.key.iter().map(column).collect();
        let keys: BTreeSet<_> = plan.row_keys().map(Some).collect();
        for (index, (change, name)) in effects.tables.iter().enumerate().filter(|_| !is_snapshot) {
            // The two names of a rename are neighbours.
            let other = match change {
                TableChange::Renamed => effects.tables.get(index + 1),
                TableChange::RenamedTo => effects.tables.get(index.wrapping_sub(1)),
                _ => None,
            };
            let other = other
                .and_then(|(_, name)| name.last().cloned())
                .unwrap_or_default();
            let change = match *change {
                TableChange::Key if keys.is_empty() || key == keys => continue,
                TableChange::Key if key.is_superset(&keys) => TableChange::KeyExtended,
                TableChange::Key if !key.is_subset(&keys) => TableChange::KeyReplaced,
                other => other,
            };
            let name: Vec<&str> = name.iter().map(String::as_str).collect();
            let origin = record.origin(plan, &name);
            self.tables.extend(origin.map(|own| AnnouncedTable {
                other,
                ..table_change(change, &name, own)
            }));
        }
        // After a rename, Debezium lists both names.
        let mut names = record
            .text("table")
            .into_iter()
            .flat_map(|own| own.split(','));
        let Some((name, origin)) = names.find_map(|own| Some((own, record.origin(plan, &[own])?)))
        else {
            return;
        };
        let converts = |(name, retyped): &(String, Retyped)| {
            let stored = column(name).and_then(|at| plan.columns.get(at));
            stored.is_some_and(|own| retyped.may_convert(&own.data_type))
        };
        if effects.retyped.iter().any(converts) {
            self.tables.push(table_change(
                TableChange::Converted,
                &[name],
                origin.clone(),
            ));
        }
        let statement = Some(record.digest());
        let columns = effects.columns.into_iter();
        self.columns.extend(columns.map(|(change, fill)| {
            Announced {
                change: ColumnChange {
                    statement: statement.clone(),
                    ..change
                },
                fill,
                table: (origin == Origin::OneOfSeveral && plan.change.rules.by_source)
                    .then(|| record.qualified(&[name])),
                origin: origin.clone(),
                time_ms,
                at: at.clone(),
            }
        }));
    }
}

/// A schema change record without its wrappers and table definitions; None unless it changes columns or rows.
/// If it may define a hidden column, its defaults are withheld. `CREATE TABLE` matters only if it `follows_others`.
#[must_use]
pub fn compact_ddl(
    line: &str,
    follows_others: bool,
    is_hidden: impl Fn(&str) -> bool,
) -> Option<String> {
    let levels = levels(line);
    let record = DdlRecord::find(&levels).filter(|own| !own.is_snapshot())?;
    let effects = record.effects();
    let mut tables = effects.tables.iter().map(|(change, _)| *change);
    let creates = tables.clone().any(|own| own == TableChange::Created);
    let changes_table = tables.any(|own| follows_others || own != TableChange::Created);
    if effects.columns.is_empty() && !changes_table && effects.retyped.is_empty() {
        return None;
    }
    let mut members = record.message.as_object()?.clone();
    members.retain(|name, _| !["tableChanges", "def", "old"].contains(&name.as_str()));
    let changed = effects.columns.iter().map(|(change, _)| &change.name);
    let retyped = effects.retyped.iter().map(|(name, _)| name);
    if creates || changed.chain(retyped).any(|name| is_hidden(name)) {
        for statement in members
            .values_mut()
            .filter(|value| value.as_str() == Some(record.sql))
        {
            *statement = crate::privacy::defaults::without_defaults(record.sql).into();
        }
    }
    let outer = levels.first()?.as_object()?.iter();
    let routing = outer.filter(|(name, _)| name.starts_with("routed"));
    members.extend(routing.map(|(name, value)| (name.clone(), value.clone())));
    Some(Value::Object(members).to_string())
}

/// A line and what it wraps, outermost first.
fn levels(line: &str) -> Vec<Value> {
    std::iter::successors(serde_json::from_str(line).ok(), wrapped).collect()
}

/// The value of a dumped record, or the payload next to a schema.
fn wrapped(outer: &Value) -> Option<Value> {
    match outer.get("value").or_else(|| outer.get("payload"))? {
        Value::String(text) => serde_json::from_str(text).ok(),
        inner => Some(inner.clone()),
    }
}

impl<'a> DdlRecord<'a> {
    fn find(levels: &'a [Value]) -> Option<Self> {
        let (sql, message, source) = levels.iter().find_map(|own| match own.get("ddl") {
            Some(sql) => Some((sql.as_str()?, own, own.get("source")?)),
            None => Some((own.get("sql")?.as_str()?, own, own)),
        })?;
        let outer = levels.first()?;
        let table = outer.get("routed_table").and_then(Value::as_str);
        let is_routed = outer.get("routed") == Some(&Value::Bool(true));
        Some(Self {
            sql,
            message,
            source,
            routed: is_routed.then(|| table.unwrap_or_default()),
        })
    }

    /// No record has the session's `sql_mode`, and only Debezium's name the kind of database.
    fn effects(&self) -> Effects {
        let dialect = match self.text("connector") {
            Some("oracle") => Dialect::Oracle,
            _ => Dialect::Unknown,
        };
        statement::effects(self.sql, dialect)
    }

    /// A snapshot describes each table by dropping and creating it.
    fn is_snapshot(&self) -> bool {
        let snapshot = self.source.get("snapshot");
        snapshot.is_some_and(|own| !own.is_null() && own != "false" && own != false)
    }

    fn text(&self, name: &str) -> Option<&'a str> {
        let text = self.source.get(name)?.as_str();
        text.filter(|text| !text.is_empty())
    }

    /// In milliseconds. Maxwell uses that unit for DDL, unlike for rows.
    fn time(&self) -> Option<&'a Value> {
        let mut names = ["ts_ms", "es", "ts"].into_iter();
        names.find_map(|name| self.source.get(name))
    }

    /// Identifies the statement by its log position, or else by its time, which may differ between deliveries.
    fn digest(&self) -> String {
        let [file, pos, scn, lsn, position] =
            ["file", "pos", "scn", "commit_lsn", "position"].map(|name| self.source.get(name));
        let members = [file, pos.or(position), scn, lsn];
        let time = self.time().filter(|_| members == [None; 4]);
        let identity = serde_json::json!([self.sql, members, time]).to_string();
        format!("{:016x}", xxhash_rust::xxh3::xxh3_64(identity.as_bytes()))
    }

    /// None unless the log position orders the statement against every row event. Times are too coarse for that.
    fn sequence(&self, plan: &DecodePlan, table: &str) -> Option<Value> {
        if !plan.change.sequence_by.is_empty() {
            return None;
        }
        let source = self.source.to_string();
        let mut entry = match self.text("position").and_then(|own| own.rsplit_once(':')) {
            Some((file, pos)) => {
                let members = [Some(binlog_number(file)?), Some(pos.parse().ok()?)];
                LogEntry::new(PositionKind::Maxwell, &members.map(Into::into))
            }
            None => {
                let record = Record {
                    source: SourceBlock::parse(Raw(&source)).ok(),
                    ..Record::default()
                };
                record.entry(SourceOperation::Truncate)?
            }
        };
        entry.commit_micros = self.time().and_then(|own| own.as_i64()?.checked_mul(1000));
        plan.change
            .rules
            .of_source(Some(table))
            .statement_sequence(&entry)
    }

    /// The database, schema and table of a name in the statement. Where the record has them too, its spelling is used,
    /// because that is the spelling of the row events.
    fn parts<'n>(&self, name: &[&'n str]) -> Option<(Option<&'n str>, Option<&'n str>, &'n str)>
    where
        'a: 'n,
    {
        let spelled = |word: &'n str, own: Option<&'a str>| -> &'n str {
            let mut known = own.into_iter().flat_map(|own| own.split(','));
            known.find(|own| same_name(own, word)).unwrap_or(word)
        };
        let (table, qualifiers) = name.split_last()?;
        let qualifier = |own| qualifiers.last().map(|word| spelled(word, own)).or(own);
        let db = self.text("db").or_else(|| self.text("database"));
        let table = spelled(table, self.text("table"));
        Some(match self.text("schema") {
            Some(schema) => (db, qualifier(Some(schema)), table),
            None => (qualifier(db), None, table),
        })
    }

    fn qualified(&self, name: &[&str]) -> String {
        let parts = self.parts(name).into_iter();
        let parts = parts.flat_map(|(db, schema, table)| [db, schema, Some(table)]);
        Vec::from_iter(parts.flatten()).join(".")
    }

    /// How a table that the record names relates to this one; None if it is another.
    fn origin(&self, plan: &DecodePlan, name: &[&str]) -> Option<Origin> {
        let (db, schema, table) = self.parts(name)?;
        let qualifier = schema.or(db);
        let is_database = table == "*";
        let is_routed = |routed: &str| {
            let own = routed.rsplit('.').next().unwrap_or_default();
            own.is_empty() || is_database || same_name(own, table)
        };
        match (&plan.change.filter, self.routed) {
            (_, Some(_)) if is_database => Some(Origin::Only),
            (Some(_), None) if is_database => {
                let names = plan.change.source.table.iter().flat_map(|own| own.names());
                let mut databases = names.filter_map(|name| name.split_once('.'));
                let is_inside = databases.any(|(own, _)| Some(own) == qualifier);
                is_inside.then_some(Origin::Only)
            }
            (Some(filter), _) if !filter.matches(db, schema, table) => None,
            (Some(filter), _) if filter.single().is_some() => Some(Origin::Only),
            (Some(_), _) => Some(Origin::OneOfSeveral),
            (None, Some(routed)) => is_routed(routed).then_some(Origin::Only),
            (None, None) => Some(Origin::Named(self.qualified(name))),
        }
    }
}
