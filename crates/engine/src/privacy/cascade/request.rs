//! What a request has selected, stored in the lake. Its condition matches nothing once the rows are erased, but a
//! repeated cascade and a full refresh must still recognize them.
//!
//! Its name has the table's id and a keyed digest of the request. It is deleted once neither of the two needs it.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{self, Erasures, Selection};
use tidegate_change::capture::row_id_key;
use tidegate_change::{Digest, Error, Result, Warning, WarningCode};
use tidegate_delta::TableRoot;
use tidegate_privacy::erasure::plan::{self, CascadeStep};
use tidegate_rpc::v1;

use super::request_files::{self, RequestFile};
use super::unfollowed::{Search, Unfollowed};
use super::values::ErasedValues;
use crate::input::DigestKeys;
use crate::privacy::erased_keys::requests_of;
use crate::privacy::{Eraser, KeyOrder};
use crate::reader::Reader;

/// It identifies rows only by hashes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::privacy) struct Request {
    pub(super) values: ErasedValues,
    /// By table id: the keys in the derived tables that have the same key. They are recorded even without a row.
    pub(super) selections: BTreeMap<String, Selection>,
    /// When the erasure last started.
    pub(super) started_ms: Option<i64>,
    /// The order that stored it, if that belongs to a job.
    pub(super) order_id: Option<String>,
    /// The files of earlier orders that were merged into it.
    pub(super) merged_paths: BTreeSet<String>,
    /// Whether a full refresh needs it, because a flow or pipeline appends to the table.
    pub(in crate::privacy) outlives_table: bool,
    /// Whether an unfinished cascade has found rows only in a derived table, where its next run may find none.
    pub(super) has_derived_match: bool,
    /// Whether it omits keys that became new records before a cascade had erased their former rows.
    pub(super) omits_returned_keys: bool,
    /// Whether it omits an unfinished request whose values are of other columns.
    pub(super) omits_earlier_request: bool,
    pub(super) unfollowed: Unfollowed,
    /// Whether a cascade has completed it.
    pub(super) is_complete: bool,
}

impl Request {
    /// Why a cascade cannot recognize some rows in the derived tables.
    pub(super) fn warning(&self) -> Option<Warning> {
        let message = if self.omits_returned_keys {
            "some keys that an earlier erasure removed belong to new records now, so derived tables other than views \
             may still have their former rows; erase those with --where in each such table"
        } else if self.omits_earlier_request {
            "an earlier erasure identified its rows by other columns, so derived tables other than views may still \
             have them; erase those with --where in each such table"
        } else if self.values.hashes.is_empty() {
            // The search of the derived tables reports the rows that it finds.
            let message = "the condition selects no row that a cascade can follow, so derived tables keep their rows; unless an \
             earlier cascade has erased them, erase by key, or with --where in each derived table";
            return Some(Warning::new(WarningCode::ErasureUnverified, message));
        } else {
            return None;
        };
        Some(Warning::new(WarningCode::ErasureIncomplete, message))
    }

    pub(in crate::privacy) async fn read(lake: &TableRoot, path: &str) -> Result<Option<Self>> {
        let bytes = lake.read_if_there(path).await?;
        let parsed = bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose();
        parsed
            .map_err(|e| Error::corrupt(format!("{path}: invalid erasure request")).with_source(e))
    }

    pub(in crate::privacy) async fn write(&self, lake: &TableRoot, path: &str) -> Result<()> {
        lake.write(path, json!(self).to_string().into_bytes()).await
    }
}

impl Reader {
    /// The values that were erased in dropped append tables of this name, each with the time of the erasure, oldest first.
    ///
    /// # Errors
    /// Storage failures.
    pub fn erased_before_drop<'a>(
        &'a self,
        table: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(i64, ErasedValues)>>> {
        Box::pin(async move {
            let lake = self.lake().top();
            let directory = requests_of(table);
            let current = self.identify(table).ok().map(|(id, _)| id.0);
            let is_dropped = |name: &str| current.as_ref().is_none_or(|id| !name.starts_with(id));
            let files = request_files::read_all(&lake, &directory, &is_dropped).await?;
            let requests = files.into_iter().rev().map(|file| file.request);
            Ok(requests
                .filter(|request| request.outlives_table)
                .filter_map(|request| Some((request.started_ms?, request.values)))
                .collect())
        })
    }
}

impl Eraser {
    /// Adds to an order what the derived tables or a full refresh need, now or later. Changes nothing.
    pub(in crate::privacy) async fn trace_order(
        &self,
        table: &str,
        work: &VerifyWork,
        asked: &v1::Erasure,
        order: &mut KeyOrder,
    ) -> Result<()> {
        let has_condition = !asked.condition.is_empty();
        let is_reloadable = order.cascades || (has_condition && order.selection.has_match);
        let keys = &work.resolved.spec.keys;
        let (id, state) = self.tables.cluster().table_named(table).await?;
        let mut request = Request {
            outlives_table: is_reloadable && keys.is_empty() && !state.offsets.is_empty(),
            ..Request::default()
        };
        let downstream = self.downstream(table).await?;
        let has_no_readers = downstream.tables.is_empty() && downstream.unreadable.is_empty();
        if has_no_readers && !request.outlives_table && !order.cascades {
            return Ok(());
        }
        let is_keyless = asked.keys.is_empty() && (keys.is_empty() || row_id_key(keys).is_some());
        request.values = match is_keyless {
            true => ErasedValues::of_condition(work, &asked.condition).await?,
            false => ErasedValues::of_keys(work, &order.selection)?,
        };
        let text = json!([id, asked.keys, asked.condition]).to_string();
        let digest = Digest::of(text.as_bytes());
        let digest_keys = self.tables.table_keys(&work.resolved.spec).await?;
        let lake = self.tables.lake().top();
        let path_of = |digest: Digest| format!("{}/{id}-{digest}", requests_of(table));
        let mut path = path_of(digest_keys.stored(digest));
        let mut stored = Vec::new();
        for form in digest_keys.forms(digest) {
            stored = request_files::read(&lake, &path_of(form)).await?;
            if !stored.is_empty() {
                path = path_of(form);
                break;
            }
        }
        if stored.is_empty() && has_condition && !order.selection.has_match {
            stored = unrecognizable_requests(&lake, table, &id.0, &digest_keys).await?;
        }
        for file in stored {
            let mut earlier = file.request;
            if has_condition && !is_keyless {
                Box::pin(forget_returned_keys(work, &request.values, &mut earlier)).await?;
            }
            if !request.values.merge(&earlier.values) {
                if !request.values.hashes.is_empty() {
                    // Its values are of other columns, so its file stays for a later run or a full refresh.
                    request.omits_earlier_request |= !earlier.is_complete;
                    continue;
                }
                request.values = earlier.values;
            }
            request.merged_paths.insert(file.path);
            for (derived, selection) in earlier.selections {
                request
                    .selections
                    .entry(derived)
                    .or_default()
                    .merge(selection);
            }
            request.has_derived_match |= earlier.has_derived_match && !earlier.is_complete;
            request.omits_returned_keys |= earlier.omits_returned_keys && !earlier.is_complete;
            order.requires_match &= earlier.is_complete || !order.cascades;
        }
        let steps = plan::steps(table, &request.values.fields()?, &downstream);
        if has_condition {
            let has_other_request =
                lake.list(&requests_of(table)).await?.len() > request.merged_paths.len();
            let search = Search::new(work, &asked.condition, &request.values, has_other_request);
            let search = Box::pin(search).await?;
            request.unfollowed = Box::pin(search.run(self, table, &steps, &downstream)).await;
        }
        if order.cascades && !is_keyless {
            request
                .unfollowed
                .note_dropped_root(table, &steps, &downstream);
            let values = order.selection.key_values()?;
            for step in steps {
                if let Some(selection) = Box::pin(self.same_keys(&step, keys, &values)).await? {
                    request
                        .selections
                        .entry(step.id)
                        .or_default()
                        .merge(selection);
                }
            }
        }
        order.request_path = Some(path);
        order.request = Some(request);
        Ok(())
    }

    /// Selects keys of the erased table, whose key has these columns, in a derived table with the same key.
    async fn same_keys(
        &self,
        step: &CascadeStep,
        columns: &[String],
        keys: &[Value],
    ) -> Result<Option<Selection>> {
        if !step.follows_values() {
            return Ok(None);
        }
        let work = self.latest(&step.table).await?;
        let key_columns = BTreeSet::from_iter(&work.resolved.spec.keys);
        let mut carriers = step.carriers.iter();
        let Some(carrier) = carriers.find(|carrier| BTreeSet::from_iter(*carrier) == key_columns)
        else {
            return Ok(None);
        };
        // A value that the column's type cannot hold is left to the search of the rows.
        let convert = |name: &String, value: &Value| {
            let data_type = work.resolved.column(name)?.column.data_type().ok()?;
            tidegate_change::json::scalar(&data_type, value).ok()?;
            Some((name.clone(), value.clone()))
        };
        let renamed = keys.iter().filter_map(|key| {
            let fields = carrier
                .iter()
                .zip(columns)
                .map(|(name, column)| convert(name, &key[column]));
            fields.collect::<Option<_>>().map(Value::Object)
        });
        let renamed = Vec::from_iter(renamed);
        if renamed.is_empty() {
            return Ok(None);
        }
        erasure::select(&work, &renamed, None).await.map(Some)
    }
}

/// A table's unfinished requests whose digests have lost their key. Any of them may be the one that is repeated, so the
/// cascade continues all. Their rows are already erased in this table.
async fn unrecognizable_requests(
    lake: &TableRoot,
    table: &str,
    id: &str,
    keys: &DigestKeys,
) -> Result<Vec<RequestFile>> {
    let prefix = format!("{id}-");
    let has_lost_key = |name: &str| {
        let digest = name.strip_prefix(&prefix).and_then(Digest::from_hex);
        digest.is_some_and(|digest| keys.has_lost_key(digest))
    };
    let mut files = request_files::read_all(lake, &requests_of(table), &has_lost_key).await?;
    files.retain(|file| !file.request.is_complete);
    Ok(files)
}

/// A key that the table has again belongs to a new record, unless the condition selects it again.
async fn forget_returned_keys(
    work: &VerifyWork,
    selected: &ErasedValues,
    earlier: &mut Request,
) -> Result<()> {
    if Erasures::of(&work.snapshot)?.unfinished.is_some() {
        return Ok(());
    }
    let key = BTreeSet::from([work.resolved.spec.keys.clone()]);
    let returned = ErasedValues::of_keys(work, &earlier.values.select(work, &key).await?)?;
    if !returned.hashes.is_empty() {
        earlier
            .values
            .hashes
            .retain(|hash| !returned.hashes.contains(hash));
        earlier.selections.clear();
        earlier.omits_returned_keys |= !returned.hashes.is_subset(&selected.hashes);
    }
    Ok(())
}
