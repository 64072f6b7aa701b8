//! Keeps the erased keys of a dropped table for the next table of its name, so that a full refresh omits them.
//! Passes erased keys on to a new target of the same source.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_apply::erasure::Erasures;
use tidegate_apply::{InheritedKeys, MASK_DOMAIN, load_masks};
use tidegate_change::capture::row_id_key;
use tidegate_change::spec::{ResolvedSpec, SourceFormat};
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::coordinator::changes_key;

use crate::embedded::TableEngine;
use crate::embedded::origin::{
    Relation, SourceAnchor, SourceOrigin, SourcedTable, in_other_pipelines,
};
use crate::lineage::Lineage;
use crate::reader::resolved_spec;

/// Has a file for each erased table that a pipeline fills, with its source. It outlives the table and the pipeline.
const SOURCES_DIRECTORY: &str = ".erased/.sources";

/// An erased table whose source a new target may read under another name.
#[derive(Debug)]
pub struct AnchoredTable {
    pub table: String,
    /// Its sources on the target's server, or on a replica or a clone of it.
    pub anchors: Vec<SourceAnchor>,
    /// Its erased keys, if they fit the target.
    pub keys: Option<InheritedKeys>,
    /// Whether the target has most of its column names.
    pub shares_columns: bool,
}

#[derive(Serialize, Deserialize)]
struct SourceRecord {
    table_id: String,
    sources: Vec<SourcedTable>,
    #[serde(default)]
    anchors: Vec<SourceAnchor>,
}

#[derive(Serialize, Deserialize)]
struct FormerTable {
    spec: ResolvedSpec,
    keys: InheritedKeys,
    /// Whether a query computed its rows.
    #[serde(default)]
    is_transformed: bool,
    /// The fingerprint of its mask secret.
    fingerprint: Option<String>,
}

/// Whether two tables share most value columns. Either may omit columns of the source.
pub(crate) fn share_columns(old: &ResolvedSpec, new: &ResolvedSpec) -> bool {
    let [before, after] = [old, new].map(|resolved| {
        let names = resolved.columns.iter().map(|known| &known.column.name);
        let values =
            names.filter(|name| !name.starts_with('_') && !resolved.spec.keys.contains(name));
        BTreeSet::from_iter(values.map(|name| name.to_lowercase()))
    });
    match before.len().min(after.len()) {
        0 => old.spec.keys == new.spec.keys,
        fewest => 2 * before.intersection(&after).count() > fewest,
    }
}

impl FormerTable {
    /// Whether its hashes and sequences identify the same rows in another target of its source.
    fn fits(&self, new: &ResolvedSpec, is_transformed: bool) -> Result<bool> {
        let before = &self.spec.spec;
        let after = &new.spec;
        let key_form = |resolved: &ResolvedSpec, key: &String| {
            let field = resolved
                .spec
                .source
                .columns
                .iter()
                .find(|(_, column)| *column == key);
            let is_masked = resolved.masks().contains_key(&key.to_lowercase());
            (field.map(|(field, _)| field.clone()), is_masked)
        };
        let has_same_secret = load_masks(new)?.is_none_or(|masks| {
            masks
                .fingerprint(&after.name, self.fingerprint.as_ref())
                .is_ok()
        });
        let has_masked_key = after.keys.iter().any(|key| key_form(new, key).1);
        let has_same_key = !changes_key(&self.spec, after)?
            && (has_same_secret || !has_masked_key)
            && after
                .keys
                .iter()
                .all(|key| key_form(&self.spec, key) == key_form(new, key));
        let is_computed = self.is_transformed || is_transformed;
        let row_form = |spec: &TableSpec| {
            json!([
                spec.mask,
                spec.column_list,
                spec.except_column_list,
                spec.source.columns
            ])
        };
        let has_own_key = !after.keys.is_empty() && row_id_key(&after.keys).is_none();
        let has_same_rows = !is_computed && has_same_secret && row_form(before) == row_form(after);
        // Only a mirror's transform is sure to keep the key.
        let has_same_events = match after.source.format {
            SourceFormat::Postgres => !after.keys.is_empty(),
            _ => !is_computed && before.sequence_by == after.sequence_by,
        };
        Ok(before.source.format == after.source.format
            && has_same_key
            && has_same_events
            && (has_own_key || has_same_rows))
    }
}

/// The directory in the lake for what outlives a table of its erasures. No table can have a hidden location.
fn directory_of(table: &str) -> String {
    format!(".erased/{table}")
}

/// The directory of a table's stored requests.
pub(crate) fn requests_of(table: &str) -> String {
    format!("{}/requests", directory_of(table))
}

fn path_of(table: &str) -> String {
    format!("{}/keys.json", directory_of(table))
}

impl TableEngine {
    /// The times at which keys were erased in a pipeline's target. One source of a batch must not span any of them.
    ///
    /// # Errors
    /// Storage failures. A table that is missing or invalid has none, and its batch reports that.
    pub fn erasure_times<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<BTreeSet<i64>>> {
        Box::pin(async move {
            let snapshot = match self.cluster().known_snapshot(table).await {
                Ok(snapshot) if Erasures::of(&snapshot)?.file.is_some() => snapshot,
                Err(error) if error.code().is_io_failure() => return Err(error),
                _ => return Ok(BTreeSet::new()),
            };
            let keys = InheritedKeys::read(&self.reader().root(table)?, &snapshot).await?;
            Ok(keys.map(|keys| keys.erasure_times()).unwrap_or_default())
        })
    }
    /// Saves the erased keys of a table that is about to be dropped, if a pipeline or flow could load it again.
    pub(crate) async fn save_erased_keys(&self, table: &str) -> Result<()> {
        match self.reloadable_keys(table).await {
            Ok(Some(dropped)) => {
                let bytes = json!(dropped).to_string().into_bytes();
                self.lake().top().write(&path_of(table), bytes).await
            }
            Ok(None) => Ok(()),
            Err(error) => match error.code() {
                code if code.is_io_failure() => Err(error),
                Code::TableNotFound => Ok(()),
                // It must remain possible to drop a corrupt table.
                _ => {
                    tracing::warn!(table, %error, "failed to read the erased keys of a dropped table");
                    Ok(())
                }
            },
        }
    }

    /// Deletes the requests of a dropped table, except those that its full refresh needs.
    pub(crate) async fn prune_requests(&self, table: &str) -> Result<()> {
        let lake = self.lake().top();
        let directory = requests_of(table);
        for file in lake.list(&directory).await? {
            let path = format!(
                "{directory}/{}",
                file.location.filename().unwrap_or_default()
            );
            let bytes = lake.read_if_there(&path).await?.unwrap_or_default();
            let request = serde_json::from_slice::<serde_json::Value>(&bytes);
            if request.is_ok_and(|request| request["outlives_table"] == false) {
                lake.delete(&path).await?;
            }
        }
        Ok(())
    }

    async fn reloadable_keys(&self, table: &str) -> Result<Option<FormerTable>> {
        let (_, state) = self.cluster().table_named(table).await?;
        let reader = self.current_reader().await?;
        let snapshot = reader.snapshot(table, None).await?;
        let lineage = Lineage::of(&snapshot)?;
        let has_flow = lineage
            .as_ref()
            .is_some_and(|lineage| lineage.has_other_inputs && lineage.refresh.is_none());
        if state.offsets.is_empty() && !has_flow && Erasures::of(&snapshot)?.hash_id.is_none() {
            return Ok(None);
        }
        let spec = resolved_spec(table, &snapshot)?;
        let keys = InheritedKeys::read(&reader.root(table)?, &snapshot).await?;
        let masks: serde_json::Value = snapshot.domain(MASK_DOMAIN)?;
        Ok(keys.map(|mut keys| {
            if spec.spec.source.format == SourceFormat::Postgres {
                keys.forget_sequences();
            }
            FormerTable {
                spec,
                keys,
                is_transformed: lineage.is_some(),
                fingerprint: masks["fingerprint"].as_str().map(str::to_owned),
            }
        }))
    }

    async fn read_saved<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let bytes = self.lake().top().read_if_there(path).await?;
        let parsed = bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose();
        parsed.map_err(|e| {
            Error::corrupt(format!("{path}: invalid record of an erasure")).with_source(e)
        })
    }

    /// Records where an erased table gets its rows, for the targets that are added later.
    pub(crate) async fn save_sources(
        &self,
        table: &str,
        sources: &[SourcedTable],
        new_anchors: Vec<SourceAnchor>,
    ) -> Result<()> {
        let path = format!("{SOURCES_DIRECTORY}/{table}.json");
        let (id, _) = self.cluster().table_named(table).await?;
        let earlier = self.read_saved::<SourceRecord>(&path).await?;
        let mut anchors = earlier
            .filter(|record| record.table_id == id.0)
            .map(|record| record.anchors)
            .unwrap_or_default();
        for anchor in new_anchors {
            anchor.add_to(&mut anchors);
        }
        let record = SourceRecord {
            table_id: id.0,
            sources: sources.to_vec(),
            anchors,
        };
        let bytes = json!(record).to_string().into_bytes();
        self.lake().top().write(&path, bytes).await
    }

    async fn source_records(&self) -> Result<Vec<SourceRecord>> {
        let mut records = Vec::new();
        for file in self.lake().top().list(SOURCES_DIRECTORY).await? {
            let name = file.location.filename().unwrap_or_default();
            records.extend(
                self.read_saved::<SourceRecord>(&format!("{SOURCES_DIRECTORY}/{name}"))
                    .await?,
            );
        }
        Ok(records)
    }

    /// The erased keys of a current target, or of a recorded table, whose name another table may have taken.
    async fn erased_table(
        &self,
        table: &str,
        recorded_id: Option<&String>,
        is_target: bool,
    ) -> Result<Option<FormerTable>> {
        let id = self
            .member()
            .with_state(|state| state.table_named(table).map(|(id, _)| id.0.clone()));
        let current = match self.reloadable_keys(table).await {
            Err(error) if error.code() == Code::TableNotFound => None,
            current => current?,
        };
        match current.filter(|_| is_target || recorded_id == id.as_ref()) {
            None if recorded_id.is_some() => self.read_saved(&path_of(table)).await,
            current => Ok(current),
        }
    }

    /// The sources of erased tables on a server.
    ///
    /// # Errors
    /// Storage failures.
    pub fn anchors_on<'a>(
        &'a self,
        origin: &'a SourceOrigin,
    ) -> BoxFuture<'a, Result<Vec<SourceAnchor>>> {
        Box::pin(async move {
            let records = self.source_records().await?;
            let anchors = records.into_iter().flat_map(|record| record.anchors);
            Ok(anchors.filter(|anchor| anchor.is_on(origin)).collect())
        })
    }

    /// The erased tables with anchors on a target's server, unless the target has their keys.
    ///
    /// # Errors
    /// Storage failures.
    pub fn anchored_tables<'a>(
        &'a self,
        target: &'a SourcedTable,
        is_transformed: bool,
    ) -> BoxFuture<'a, Result<Vec<AnchoredTable>>> {
        Box::pin(async move {
            let mut records = self.source_records().await?;
            for record in &mut records {
                record
                    .anchors
                    .retain(|anchor| target.origin.relation(&anchor.origin).is_some());
            }
            records.retain(|record| !record.anchors.is_empty());
            let mut found = Vec::new();
            if records.is_empty() {
                return Ok(found);
            }
            let snapshot = self.cluster().snapshot(&target.table).await?;
            let resolved = resolved_spec(&target.table, &snapshot)?;
            let root = self.current_reader().await?.root(&target.table)?;
            let own_keys = InheritedKeys::read(&root, &snapshot).await?;
            for record in records {
                let Some(other) = record
                    .sources
                    .first()
                    .filter(|other| other.table != target.table)
                else {
                    continue;
                };
                let Some(former) = self
                    .erased_table(&other.table, Some(&record.table_id), false)
                    .await?
                else {
                    continue;
                };
                if own_keys
                    .as_ref()
                    .is_none_or(|inherited| !former.keys.is_subset(inherited))
                {
                    found.push(AnchoredTable {
                        table: other.table.clone(),
                        anchors: record.anchors,
                        shares_columns: share_columns(&former.spec, &resolved),
                        keys: former
                            .fits(&resolved, is_transformed)?
                            .then_some(former.keys),
                    });
                }
            }
            Ok(found)
        })
    }

    /// The specs of the tables whose erased keys a new target may take over. That requires the same types of keys.
    ///
    /// # Errors
    /// Storage failures.
    pub fn erased_specs<'a>(
        &'a self,
        target: &'a SourcedTable,
    ) -> BoxFuture<'a, Result<Vec<ResolvedSpec>>> {
        Box::pin(async move {
            let path = path_of(&target.table);
            let mut formers = Vec::from_iter(self.read_saved::<FormerTable>(&path).await?);
            for record in self.source_records().await? {
                let mut others = record.sources.iter();
                if let Some(other) = others.find(|other| target.relation(other).is_some()) {
                    let former = self.erased_table(&other.table, Some(&record.table_id), false);
                    formers.extend(former.await?);
                }
            }
            Ok(formers.into_iter().map(|former| former.spec).collect())
        })
    }

    /// Whether a table can still take over erased keys, because it has no data files.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, and storage failures.
    pub fn can_inherit<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { Ok(self.cluster().snapshot(table).await?.files.is_empty()) })
    }

    /// Makes an empty table drop the rows of these keys. Returns false if that is impossible.
    ///
    /// # Errors
    /// Those of a commit.
    pub fn inherit_keys<'a>(
        &'a self,
        table: &'a str,
        keys: &'a InheritedKeys,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let is_inherited = self.coordinator.privacy.inherit_keys(table, keys).await?;
            if is_inherited {
                self.after_commit(table).await;
            }
            Ok(is_inherited)
        })
    }

    /// The tables of other pipelines that may have the same source as a target. Earlier releases did not record theirs.
    ///
    /// # Errors
    /// `CORRUPT` for an invalid checkpoint.
    pub fn related_targets(&self, target: &SourcedTable) -> Result<Vec<SourcedTable>> {
        match self.options.checkpoint_reader {
            Some(read) => in_other_pipelines(target, &self.member().state(), read),
            None => Ok(Vec::new()),
        }
    }

    /// Gives a new target the keys that were erased in the targets of the same source: the recorded ones, and `known`.
    /// Returns the tables whose keys it cannot take over.
    ///
    /// # Errors
    /// Storage failures, and those of a commit.
    pub fn inherit_from_source<'a>(
        &'a self,
        target: &'a SourcedTable,
        is_transformed: bool,
        mut known: Vec<SourcedTable>,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let current_targets = Vec::from_iter(known.iter().map(|other| other.table.clone()));
            let mut recorded_ids = BTreeMap::new();
            for record in self.source_records().await? {
                let has_anchor = record.anchors.iter().any(|anchor| {
                    anchor.is_on(&target.origin) && target.sources.contains(&anchor.name)
                });
                // The name may have passed to another source table, so the mirror decides before its copy.
                if has_anchor
                    && let Some(erased) = record.sources.first()
                    && self.can_inherit(&target.table).await?
                {
                    known.retain(|other| other.table != erased.table);
                    continue;
                }
                recorded_ids.extend(
                    record
                        .sources
                        .iter()
                        .map(|source| (source.table.clone(), record.table_id.clone())),
                );
                known.extend(record.sources);
            }
            let mut is_same_source = BTreeMap::<String, bool>::new();
            for other in known {
                if let Some(relation) = target.relation(&other) {
                    *is_same_source.entry(other.table).or_default() |= relation == Relation::Same;
                }
            }
            let table = target.table.as_str();
            let mut missed = Vec::new();
            for (other, is_same) in is_same_source {
                let is_target = current_targets.contains(&other);
                let former = self
                    .erased_table(&other, recorded_ids.get(&other), is_target)
                    .await?;
                let Some(former) = former else {
                    continue;
                };
                let resolved = resolved_spec(table, &*self.cluster().snapshot(table).await?)?;
                let is_possible = is_same && former.fits(&resolved, is_transformed)?;
                if !is_possible || !self.inherit_keys(table, &former.keys).await? {
                    missed.push(other);
                }
            }
            Ok(missed)
        })
    }

    /// Creates a table with the erased keys that were saved under its name.
    pub(crate) async fn create_with_erased_keys(
        &self,
        spec: TableSpec,
        location: &str,
    ) -> Result<TableVersion> {
        spec.validate()?;
        let name = spec.name.clone();
        let Some(dropped) = self.read_saved::<FormerTable>(&path_of(&name)).await? else {
            return self.coordinator.definitions.create(spec, location).await;
        };
        if !changes_key(&dropped.spec, &spec)? {
            return self
                .coordinator
                .definitions
                .create_with(spec, location, Some(&dropped.keys))
                .await;
        }
        let version = self.coordinator.definitions.create(spec, location).await?;
        let message = "a dropped table of this name had erased keys, which cannot be recognized under the new key; \
            erase the rows again if the source still has them";
        let warning = Warning::new(WarningCode::ErasureIncomplete, message);
        self.coordinator.notes.warn(&name, &warning).await?;
        Ok(version)
    }

    /// Makes the empty table `to` drop the rows that were erased in `from`. Returns false if that is impossible, because
    /// it has another key, or rows.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, and those of a commit.
    pub fn inherit_erased_keys<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Some(former) = self.reloadable_keys(from).await? else {
                return Ok(true);
            };
            let resolved = resolved_spec(to, &*self.cluster().snapshot(to).await?)?;
            if changes_key(&former.spec, &resolved.spec)? {
                return Ok(false);
            }
            let is_inherited = self
                .coordinator
                .privacy
                .inherit_keys(to, &former.keys)
                .await?;
            self.after_commit(to).await;
            Ok(is_inherited)
        })
    }
}
