//! Rows by their primary key.
//!
//! A [`KeyedVersion`] holds what all lookups in one table version share, so that a lookup costs the same however large or
//! old the table is. It finds rows in this process (`find`). With [`Owners`], a [`Scan`] first asks the nodes that cache
//! the keys' part of the index. `values` parses the keys of a request, and `order` arranges the rows as they were asked.

mod find;
mod limits;
mod order;
mod values;

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{Schema, SchemaRef};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_index::{IndexManifest, OpenIndexes};
use tokio::sync::OnceCell;

pub(crate) use find::units_at;
pub use values::key_rows;

use crate::{Scan, columns};
use limits::Turn;

/// The most keys of one request.
pub const KEYS_PER_REQUEST_MAX: usize = 10_000;

/// The primary key of a table version.
#[derive(Clone, Debug)]
pub(crate) struct TableKey {
    /// Empty without a key, and until the first batch has defined the columns.
    pub(crate) columns: SchemaRef,
    is_declared: bool,
    keeps_history: bool,
}

impl TableKey {
    pub(crate) fn of(snapshot: &TableSnapshot) -> Result<Self> {
        let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
        let names = resolved.as_ref().map_or(&[][..], |own| &own.spec.keys);
        let schema = snapshot.schema().arrow();
        let fields = names
            .iter()
            .map(|name| schema.field_with_name(name).ok().cloned());
        Ok(Self {
            columns: Arc::new(Schema::new(
                fields.collect::<Option<Vec<_>>>().unwrap_or_default(),
            )),
            is_declared: !names.is_empty(),
            keeps_history: resolved.is_some_and(|own| own.spec.keeps_history()),
        })
    }

    /// Whether the index finds every row of a key. SQL and the index need not agree on the equality of floats and
    /// nested values.
    pub(crate) fn is_indexed(&self) -> bool {
        let mut types = self.columns.fields().iter().map(|key| key.data_type());
        !self.keeps_history
            && !self.columns.fields().is_empty()
            && types.all(|own| !own.is_floating() && !own.is_nested())
    }
}

/// A table version, prepared for lookups.
#[derive(Debug)]
pub struct KeyedVersion {
    root: TableRoot,
    snapshot: Arc<TableSnapshot>,
    indexes: OpenIndexes,
    key: TableKey,
    /// None if the version's index cannot serve lookups.
    manifest: OnceCell<Option<IndexManifest>>,
}

impl KeyedVersion {
    /// A version whose index runs stay open in `indexes`. Lookups read through `root`.
    ///
    /// # Errors
    /// `CORRUPT` if the stored spec is invalid.
    pub fn new(
        root: TableRoot,
        snapshot: Arc<TableSnapshot>,
        indexes: OpenIndexes,
    ) -> Result<Self> {
        Ok(Self {
            key: TableKey::of(&snapshot)?,
            root,
            snapshot,
            indexes,
            manifest: OnceCell::new(),
        })
    }

    /// The version.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<TableSnapshot> {
        &self.snapshot
    }

    pub(crate) fn root(&self) -> &TableRoot {
        &self.root
    }

    pub(crate) fn key(&self) -> &TableKey {
        &self.key
    }

    /// Answers another node's lookup, within this process's limits.
    ///
    /// # Errors
    /// `UNAVAILABLE` for places that the index cannot give, `RESOURCE_EXHAUSTED`, or a storage error.
    pub async fn answer(&self, keys: &RecordBatch, wanted: &Wanted) -> Result<RecordBatch> {
        let mut turn = Turn::take(keys.num_rows(), self.has_index().await?).await?;
        let found = self.find(keys, wanted, &mut turn).await?;
        found.ok_or_else(|| Error::new(Code::Unavailable, "the key index cannot be used"))
    }
}

/// What a lookup returns for each key that it finds, in no particular order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wanted {
    /// The path of its data file, and its position there.
    Places,
    /// These columns.
    Columns(Vec<String>),
}

/// What other nodes have found.
#[derive(Debug, Default)]
pub struct Answers {
    /// Their results.
    pub found: Vec<RecordBatch>,
    /// The positions of the keys that no node has looked up.
    pub unanswered: Vec<u32>,
}

/// The nodes that own the key ranges of one table version.
pub trait Owners: Debug + Send + Sync {
    /// Sends each key to its owner. A node that fails leaves its keys unanswered.
    fn ask<'a>(
        &'a self,
        keys: &'a RecordBatch,
        wanted: &'a Wanted,
    ) -> BoxFuture<'a, Result<Answers>>;
}

/// The answer to a request for rows by key.
#[derive(Debug)]
pub struct KeyRows {
    /// The version that was read.
    pub version: TableVersion,
    /// The rows of the keys that were found, in the order of the request.
    pub rows: RecordBatch,
    /// The positions in the request of the other keys.
    pub missing: Vec<u32>,
    /// The rows count against the memory of lookups until the answer is dropped.
    turn: Turn,
}

impl Scan {
    /// The rows of some keys, in all columns or the named ones. A history table gives each key's current row.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid key, too many keys or a table without a key; `UNKNOWN_COLUMN`;
    /// `RESOURCE_EXHAUSTED` for a result that exceeds its memory; or a storage error.
    pub async fn get_rows(&self, keys: &[Value], names: Option<&[String]>) -> Result<KeyRows> {
        let (keyed, table) = (self.keyed()?, self.snapshot.schema().arrow());
        check_request(&keyed.key, keys.len())?;
        let mut answer = KeyRows {
            version: self.snapshot.version,
            rows: RecordBatch::new_empty(Arc::clone(table)),
            missing: Vec::from_iter((0..).take(keys.len())),
            turn: Turn::default(),
        };
        if keyed.key.columns.fields().is_empty() {
            return Ok(answer);
        }
        let keys = key_rows(&keyed.key.columns, keys)?;

        // The key columns are read too, because they tell which row answers which key.
        let shown = match names {
            Some(names) => columns::positions(table, names)?,
            None => Vec::from_iter(0..table.fields().len()),
        };
        let mut read = Vec::from_iter(shown.iter().map(|at| table.field(*at).name().clone()));
        for key in keyed.key.columns.fields() {
            if !read.contains(key.name()) {
                read.push(key.name().clone());
            }
        }
        let schema = find::projection(table, &read)?;

        answer.turn = Turn::take(keys.num_rows(), keyed.has_index().await?).await?;
        let wanted = Wanted::Columns(read);
        let found = self.find(&keyed, &keys, &wanted, &mut answer.turn).await?;
        let found = found.unwrap_or_default();
        (answer.rows, answer.missing) =
            order::as_asked(&keys, &schema, &found, shown.len(), &mut answer.turn)?;
        Ok(answer)
    }

    /// The places of some keys; None if the index cannot be used.
    pub(crate) async fn places(&self, keys: &RecordBatch) -> Result<Option<Vec<RecordBatch>>> {
        let keyed = self.keyed()?;
        if !keyed.has_index().await? {
            return Ok(None);
        }
        self.find(&keyed, keys, &Wanted::Places, &mut Turn::default())
            .await
    }

    /// Asks the owners, and looks up here what they have not answered.
    async fn find(
        &self,
        keyed: &KeyedVersion,
        keys: &RecordBatch,
        wanted: &Wanted,
        turn: &mut Turn,
    ) -> Result<Option<Vec<RecordBatch>>> {
        let (mut found, rest) = match &self.owners {
            Some(owners) if keyed.has_index().await? => {
                let Answers { found, unanswered } = owners.ask(keys, wanted).await?;
                found.iter().try_for_each(|rows| turn.hold(rows))?;
                let rest = take_record_batch(keys, &UInt32Array::from(unanswered));
                (found, rest.map_err(arrow_error)?)
            }
            _ => (Vec::new(), keys.clone()),
        };
        if rest.num_rows() > 0 {
            let Some(rows) = keyed.find(&rest, wanted, turn).await? else {
                return Ok(None);
            };
            found.push(rows);
        }
        Ok(Some(found))
    }
}

fn check_request(key: &TableKey, count: usize) -> Result<()> {
    let invalid = |message: String| Error::new(Code::InvalidArgument, message);
    if !key.is_declared {
        return Err(invalid("has no primary key".to_owned())
            .with_hint("filter its rows with `read --where` or SQL"));
    }
    if count > KEYS_PER_REQUEST_MAX {
        let message = format!("expected at most {KEYS_PER_REQUEST_MAX} keys, found {count}");
        return Err(invalid(message).with_hint("send several requests, or join in SQL"));
    }
    Ok(())
}

fn arrow_error(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to assemble the rows of a lookup").with_source(error)
}
