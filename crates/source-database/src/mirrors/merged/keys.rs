//! Chooses the key of a merged table.
//!
//! It is the sources' key while they agree. Otherwise each row has a row id made of its own source's key. The wider of
//! two keys would not do: a source may lack one of its columns, and logs a delete with only its own key.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::AsArray;
use tidegate_capture::Layout;
use tidegate_capture::mirror::member_name;
use tidegate_change::spec::{ResolvedSpec, SOURCE_TABLE, TableMode};
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_stream::spec::is_plain;

use super::stored_events::{first_batch, of_sources, read};
use super::{Members, MirrorSession};
use crate::rows::renamed;
use crate::rows::union::{ROW_ID, is_row_id_key};

/// A merged table's key without the source's name.
pub(super) fn source_keys(keys: &[String]) -> Vec<String> {
    keys.iter()
        .filter(|key| *key != SOURCE_TABLE)
        .cloned()
        .collect()
}

/// Whether a table has the key of a source.
pub(super) fn is_stored_key(spec: &TableSpec, keys: &[String]) -> bool {
    keys.iter()
        .map(|key| renamed(spec, key))
        .eq(&source_keys(&spec.keys))
}

/// Whether settings mask or leave out a column of the source.
pub(in crate::mirrors) fn is_hidden(spec: &TableSpec, field: &str) -> bool {
    let is_named = |name: &String| {
        name.eq_ignore_ascii_case(field) || name.eq_ignore_ascii_case(renamed(spec, field))
    };
    spec.mask.keys().any(is_named)
        || spec.except_column_list.iter().flatten().any(is_named)
        || spec
            .column_list
            .as_ref()
            .is_some_and(|names| !names.iter().chain(&spec.keys).any(is_named))
}

/// Whether one key has all columns of the other.
fn are_nested(one: &[String], other: &[String]) -> bool {
    one.iter().all(|key| other.contains(key)) || other.iter().all(|key| one.contains(key))
}

/// Whether a row id would neither take the name of a column nor reveal a hidden one.
fn allows_row_id(layout: &Layout, specs: [&TableSpec; 2]) -> bool {
    let keys = layout.keys();
    let is_taken = layout
        .fields
        .iter()
        .any(|field| field.name().eq_ignore_ascii_case(ROW_ID));
    let reveals = |spec: &&TableSpec| keys.iter().any(|key| is_hidden(spec, key));
    keys == [ROW_ID] || !(is_taken || specs.iter().any(reveals))
}

fn other_key(layout: &Layout, key: &[String]) -> Error {
    let message = format!(
        "{}: expected the key ({}) of the other source tables, found ({})",
        layout.source,
        key.join(", "),
        layout.keys().join(", ")
    );
    Error::new(Code::InvalidAlter, message)
        .with_hint("it is copied when all sources have the same key; or set `keys` to columns that all of them have")
}

impl MirrorSession {
    /// Decides whether a table uses row ids. Removes the members whose key does not fit it, and returns their errors.
    pub(super) async fn choose_key(
        &self,
        table: &str,
        stored: Option<&ResolvedSpec>,
        members: &mut Members,
    ) -> Result<Vec<(String, Error)>> {
        let target = self
            .target(table)
            .ok_or_else(|| Error::internal("unknown target table"))?;
        let settings = target.settings()?;
        let spec = stored.map_or(&settings, |stored| &stored.spec);
        let is_allowed = |layout: &Layout| allows_row_id(layout, [spec, &settings]);
        let layouts = || members.layouts.values().map(|(_, layout)| layout);
        // The stored key stays for as long as a source has it.
        let Some(model) = layouts()
            .min_by_key(|layout| (!is_stored_key(spec, &layout.keys()), !is_allowed(layout)))
        else {
            return Ok(Vec::new());
        };
        let key = model.keys();
        let had_row_ids = is_row_id_key(&spec.keys);
        let known = BTreeSet::from_iter(self.stored_sources(table));
        // An unrelated table that matches the pattern, or one that is between two keys, must not have all others copied.
        let may_join = |layout: &Layout| {
            let is_related =
                known.contains(layout.source.as_str()) || are_nested(&layout.keys(), &key);
            is_allowed(layout)
                && (had_row_ids || layout.keys() == key || (layout.has_key && is_related))
        };
        let keys_differ = layouts().any(|layout| layout.keys() != key && may_join(layout));
        let is_new_key = stored.is_some() && !is_stored_key(spec, &key);
        let is_supported = is_plain(spec)
            && spec.mode != TableMode::Append
            && target.source_keys()?.is_empty()
            && may_join(model);
        let uses_row_ids = if !is_supported || !(keys_differ || is_new_key) {
            false
        } else if self.has_erasures(table).await? {
            had_row_ids
        } else {
            // While a source is absent, the table is searched for its rows only once.
            keys_differ
                || (members.has_absent_rows && self.has_absent_member(table, members))
                || self.has_absent_rows(spec, members).await?
        };
        members.uses_row_ids = uses_row_ids;
        members.has_absent_rows = uses_row_ids && !keys_differ;
        let fits = |layout: &Layout| {
            if uses_row_ids {
                may_join(layout)
            } else {
                layout.keys() == key
            }
        };
        let rejected = members
            .layouts
            .extract_if(.., |_, (_, layout)| !fits(layout));
        Ok(rejected
            .map(|(name, (_, layout))| (name, other_key(&layout, &key)))
            .collect())
    }

    /// Whether keys were erased from a table, which fixes its key.
    async fn has_erasures(&self, table: &str) -> Result<bool> {
        if self.stored(table).is_none() {
            return Ok(false);
        }
        let (snapshot, _) = self.host.sink.latest(table).await?;
        Ok(snapshot
            .domains
            .contains_key(tidegate_apply::erasure::DOMAIN))
    }

    /// Fails if a copy of a source may bring erased rows back under other row ids.
    pub(super) async fn check_erased_row_ids(&self, spec: &TableSpec, source: &str) -> Result<()> {
        let table = &spec.name;
        let (members, _) = self.members(table)?;
        let Some((_, layout)) = members.layouts.get(&member_name(table, source)) else {
            return Ok(());
        };
        if !members.uses_row_ids
            || !self.stored_sources(table).any(|known| known == source)
            || !self.has_erasures(table).await?
        {
            return Ok(());
        }
        let rows = read(
            &self.host,
            table,
            Some(vec![ROW_ID.to_owned()]),
            of_sources([source]),
        )
        .await?;
        let stored_key = first_batch(rows).await?.and_then(|rows| {
            let id = rows.column(0).as_string_opt::<i32>()?.value(0);
            serde_json::from_str::<BTreeMap<String, String>>(id).ok()
        });
        if stored_key.is_some_and(|key| key.into_keys().eq(BTreeSet::from_iter(layout.keys()))) {
            return Ok(());
        }
        let message = format!(
            "{source} may have another key, under which erased rows would not be recognized"
        );
        Err(Error::new(Code::InvalidAlter, message)
            .with_hint("erase them in the source, then drop the table"))
    }
}
