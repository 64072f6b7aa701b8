//! Publishes a Delta version as an Iceberg snapshot.

use std::collections::HashSet;

use arrow::datatypes::Schema;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Code, Error, Random, Result};
use tidegate_delta::{DeltaLog, TableRoot, TableSnapshot};

use super::draft::Draft;
use super::latest::{Latest, Published, write_hint};
use super::manifests::ManifestWriter;
use super::plan::{self, Plan};
use super::stages::{self, Stage};
use super::state::State;
use super::{deletes, is_lost, read_json, retry_conflicts, vectors, versions, write_json};
use crate::format::manifest::{Origin, encode_list};
use crate::format::metadata::{
    DELTA_TIME, DELTA_VERSION, Format, INTERMEDIATE, ORDINARY, Snapshot, TableMetadata,
    WRITTEN_BYTES,
};
use crate::format::schema::{fields_json, require_distinct_names};
use crate::names;

const CONCURRENT_CHECKS: usize = 16;
/// Up to this many files are checked with one request each.
const SINGLE_CHECKS_MAX: usize = 32;

/// Publishes the versions of one table. Any number of publishers may run concurrently.
#[derive(Clone, Copy, Debug)]
pub struct Publisher<'a> {
    /// The table's files.
    pub root: &'a TableRoot,
    /// The URL of the root, as readers reach it.
    pub location: &'a str,
    /// The source of snapshot ids.
    pub random: &'a dyn Random,
    /// The time, ms since the epoch.
    pub now_ms: i64,
    /// Whether to check that the files of the latest snapshot exist, and replace it if not.
    pub checks_files: bool,
    /// A snapshot of this version or a later one reuses no file of an earlier one, which may name erased partitions.
    pub fresh_from: Option<tidegate_change::TableVersion>,
}

/// What a snapshot is within its publication.
#[derive(Clone, Copy)]
struct Role {
    /// Whether it changes files, but no row.
    is_rewrite: bool,
    is_intermediate: bool,
    /// That of the publication's last version.
    format: Format,
}

impl Publisher<'_> {
    /// Makes the Iceberg table equal to this version, unless it has a later one. Returns the latest publication.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the version has a file without field ids, `TABLE_NOT_FOUND` if the table was dropped, or a
    /// storage error.
    pub async fn publish(&self, snapshot: &TableSnapshot) -> Result<Published> {
        retry_conflicts(|| self.try_publish(snapshot)).await
    }

    async fn try_publish(&self, snapshot: &TableSnapshot) -> Result<Published> {
        let mut latest = Latest::find(self.root).await?;
        let mut previous = self.continued(latest.published.take(), snapshot).await?;
        if let Some(checked) = previous
            .as_ref()
            .filter(|own| self.checks_files && own.version <= snapshot.version)
            && !self.is_intact(checked).await?
        {
            tracing::warn!("files of the last Iceberg snapshot are missing; publishing all files");
            previous = None;
        }
        if let Some(current) = previous
            .as_ref()
            .filter(|own| own.version >= snapshot.version)
        {
            if latest.hint != latest.number {
                write_hint(self.root, current.number).await?;
            }
            return Ok(current.clone());
        }
        let format = versions::format_of(snapshot)?;
        let is_downgrade =
            |own: &mut Published| format == Format::V2 && own.metadata.format() == Format::V3;
        if previous.take_if(is_downgrade).is_some() {
            tracing::warn!(location = self.location, "{}", versions::replaced().message);
        }
        let reused = previous
            .as_ref()
            .filter(|own| self.fresh_from.is_none_or(|first| own.version >= first));
        let mut state = self.state_of(reused).await?;
        let mut stages = self
            .stages(previous.as_ref().zip(state.as_ref()), snapshot)
            .await?;
        let is_rewrite = stages.pop().is_some_and(|last| last.is_rewrite);
        let mut is_whole = true;
        for stage in stages {
            let earlier =
                Box::pin(DeltaLog::new(self.root.clone()).snapshot(Some(stage.last))).await?;
            // The next version may have reconciled another engine's files.
            if readable_columns(&earlier).is_err() {
                is_whole = false;
                continue;
            }
            let base = (&latest, previous, state);
            let role = Role {
                is_rewrite: stage.is_rewrite && is_whole,
                is_intermediate: true,
                format,
            };
            let next = self.add(base, &earlier, role).await?;
            (latest.number, is_whole) = (Some(next.number), true);
            (state, previous) = (self.state_of(Some(&next)).await?, Some(next));
        }
        let role = Role {
            is_rewrite: is_rewrite && is_whole,
            is_intermediate: false,
            format,
        };
        self.add((&latest, previous, state), snapshot, role).await
    }

    async fn state_of(&self, published: Option<&Published>) -> Result<Option<State>> {
        match published {
            Some(published) => {
                read_json(self.root, &State::path(origin_of(&published.current))).await
            }
            None => Ok(None),
        }
    }

    /// The stages up to a version; none if it has no compaction, or if that is unknown.
    async fn stages(
        &self,
        previous: Option<(&Published, &State)>,
        snapshot: &TableSnapshot,
    ) -> Result<Vec<Stage>> {
        let Some((previous, state)) = previous else {
            return Ok(Vec::new());
        };
        // A compaction of unpublished files alone is part of an append.
        if state
            .data_files()
            .all(|file| snapshot.files.contains(&file.path))
        {
            return Ok(Vec::new());
        }
        let log = DeltaLog::new(self.root.clone());
        Ok(stages::between(&log, previous.version, snapshot.version)
            .await?
            .unwrap_or_default())
    }

    /// Commits one snapshot after the previous publication, whose files are `state`.
    async fn add(
        &self,
        (latest, previous, state): (&Latest, Option<Published>, Option<State>),
        snapshot: &TableSnapshot,
        role: Role,
    ) -> Result<Published> {
        let columns = readable_columns(snapshot)?;
        let number = latest.next_number(self.root).await?;
        let state_path = previous
            .as_ref()
            .map(|own| State::path(origin_of(&own.current)));
        let mut metadata =
            previous.map_or_else(|| self.empty_metadata(snapshot), |own| own.metadata);
        if role.format == Format::V3 && metadata.next_row_id.is_none() {
            metadata.next_row_id = Some(match metadata.snapshots.is_empty() {
                true => versions::first_row_id(
                    snapshot.version,
                    self.now_ms - snapshot.metadata.created_time.unwrap_or(0),
                ),
                false => 0,
            });
        }
        let target = (snapshot, &columns, role);
        let metadata = match self.write(target, number, &metadata, state.as_ref()).await {
            Err(error) if is_lost(&error) && state.is_some() => {
                tracing::warn!(%error, "the last Iceberg snapshot is unreadable; publishing all files");
                self.write(target, number, &metadata, None).await?
            }
            written => written?,
        };
        let next = Published::new(number, metadata)?;
        self.require_table(snapshot, origin_of(&next.current))
            .await?;
        latest.commit(self.root, &next).await?;
        if let Some(path) = state_path {
            self.root.delete(&path).await?;
        }
        Ok(next)
    }

    async fn is_intact(&self, published: &Published) -> Result<bool> {
        let path = State::path(origin_of(&published.current));
        let Some(state) = read_json::<State>(self.root, &path).await? else {
            return Ok(false);
        };
        let manifests = state.manifests().map(|own| &own.url);
        let deletes = state.deletes.iter().map(|own| &own.path);
        let files = manifests
            .chain(deletes)
            .chain([&published.current.manifest_list]);
        let paths: Vec<_> = files.map(|url| names::file_of_url(url)).collect();
        // Version 3 has a file for each vector, and one page of a listing has a thousand names.
        if paths.len() > SINGLE_CHECKS_MAX {
            let listed = self.root.list(names::FILES_DIRECTORY).await?;
            let listed: HashSet<_> = listed
                .iter()
                .map(|file| names::file_of_url(file.location.as_ref()))
                .collect();
            return Ok(paths.iter().all(|path| listed.contains(path)));
        }
        let checks: Vec<_> = paths.iter().map(|path| self.root.exists(path)).collect();
        let checks = stream::iter(checks).buffer_unordered(CONCURRENT_CHECKS);
        checks.try_all(std::future::ready).await
    }

    /// The latest publication, unless the table was moved or replaced since, or its log was rolled back.
    async fn continued(
        &self,
        latest: Option<Published>,
        snapshot: &TableSnapshot,
    ) -> Result<Option<Published>> {
        let Some(latest) = latest.filter(|own| own.metadata.location == self.location) else {
            return Ok(None);
        };
        let is_same_table = latest.metadata.table_uuid == snapshot.metadata.id;
        let time_ms = latest.current.delta_time_ms();
        let is_same_commit =
            latest.version == snapshot.version && time_ms == snapshot.in_commit_timestamp_ms;
        if is_same_table && (latest.version < snapshot.version || is_same_commit) {
            return Ok(Some(latest));
        }
        // Either the caller's snapshot is stale or the publication is. The log decides.
        let log = DeltaLog::new(self.root.clone());
        let head = Box::pin(log.snapshot(None)).await?;
        if head.metadata.id != snapshot.metadata.id {
            return Err(dropped());
        }
        let is_in_log = is_same_table
            && latest.version <= head.version
            && Some(log.timestamp_of(latest.version).await?) == time_ms;
        Ok(is_in_log.then_some(latest))
    }

    /// A drop deletes the latest commits first. Files written after that would keep the location from being reused.
    async fn require_table(&self, snapshot: &TableSnapshot, draft: Origin) -> Result<()> {
        let commit = tidegate_delta::names::commit(snapshot.version);
        if self.root.exists(&commit).await? {
            return Ok(());
        }
        let prefix = names::file(draft.sequence, draft.snapshot_id, "");
        for file in self.root.list(names::FILES_DIRECTORY).await? {
            let path = names::file_of_url(file.location.as_ref());
            if path.starts_with(&prefix) {
                self.root.delete(&path).await?;
            }
        }
        Err(dropped())
    }

    fn empty_metadata(&self, snapshot: &TableSnapshot) -> TableMetadata {
        TableMetadata {
            table_uuid: snapshot.metadata.id.clone(),
            location: self.location.to_owned(),
            ..TableMetadata::default()
        }
    }

    /// Writes the files of a snapshot, all of them without `state`, and returns the metadata that has it.
    async fn write(
        &self,
        (snapshot, columns, role): (&TableSnapshot, &Schema, Role),
        number: u64,
        metadata: &TableMetadata,
        state: Option<&State>,
    ) -> Result<TableMetadata> {
        let origin = Origin {
            sequence: number,
            snapshot_id: (self.random.next_u64() >> 1).cast_signed().max(1),
        };
        let (empty, parent) = (State::default(), metadata.snapshots.last());
        let before = state.unwrap_or(&empty);
        let plan = Plan::between(before, snapshot, origin)?;
        let schema = metadata.schema_with(fields_json(columns.fields())?);
        let mut draft = Draft::new(self.root, self.location, origin);
        let deletes = match role.format {
            Format::V2 => deletes::write(&mut draft, &before.deletes, &plan).await?,
            Format::V3 => vectors::write(&mut draft, &before.deletes, &plan, snapshot).await?,
        };
        let first_row_id = metadata.next_row_id;
        let mut manifests = ManifestWriter {
            draft: &mut draft,
            snapshot,
            columns,
            schema: &schema,
            next_row_id: first_row_id,
        };
        let after = State {
            data: manifests.data(before, &plan).await?,
            delete_manifest: manifests.deletes(before, &deletes).await?,
            deletes,
        };
        let next_row_id = manifests.next_row_id;
        let parent_snapshot_id = parent.map(|own| own.snapshot_id);
        let list = encode_list(origin, parent_snapshot_id, first_row_id, after.manifests())?;
        let (list_path, state_path) = (draft.next_path("list.avro"), State::path(origin));
        futures::try_join!(
            self.root.write(&list_path, list),
            write_json(self.root, &state_path, &after)
        )?;

        let operation = match state.is_some() || parent.is_none() {
            true => plan.operation(before, &after, role.is_rewrite),
            false => "overwrite",
        };
        let mut summary = plan::summary(before, &after, &plan, origin);
        summary.extend(
            next_row_id.map(|_| (WRITTEN_BYTES.to_owned(), draft.written_bytes.to_string())),
        );
        summary.extend(labels(snapshot, operation, role));
        let current = Snapshot {
            snapshot_id: origin.snapshot_id,
            parent_snapshot_id,
            sequence_number: number,
            timestamp_ms: parent.map_or(self.now_ms, |own| self.now_ms.max(own.timestamp_ms + 1)),
            manifest_list: draft.url(&list_path),
            schema_id: schema.schema_id,
            first_row_id,
            added_rows: next_row_id
                .zip(first_row_id)
                .map(|(next, first)| next - first),
            summary: serde_json::value::to_raw_value(&summary)
                .map_err(|e| Error::internal("failed to encode a summary").with_source(e))?,
        };
        let mut metadata = metadata.clone();
        metadata.next_row_id = next_row_id;
        metadata.push(current, schema);
        Ok(metadata)
    }
}

/// The entries of a summary that are not counts.
fn labels(
    snapshot: &TableSnapshot,
    operation: &str,
    role: Role,
) -> impl Iterator<Item = (String, String)> {
    let is_ordinary = snapshot.files.iter().all(|file| file.is_ordinary());
    let labels = [
        ("operation", Some(operation.to_owned())),
        (DELTA_VERSION, Some(snapshot.version.to_string())),
        (
            DELTA_TIME,
            snapshot.in_commit_timestamp_ms.map(|ms| ms.to_string()),
        ),
        (INTERMEDIATE, role.is_intermediate.then(|| true.to_string())),
        (ORDINARY, is_ordinary.then(|| true.to_string())),
    ];
    labels
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
}

fn origin_of(snapshot: &Snapshot) -> Origin {
    Origin {
        sequence: snapshot.sequence_number,
        snapshot_id: snapshot.snapshot_id,
    }
}

fn dropped() -> Error {
    Error::new(Code::TableNotFound, "the table was dropped")
}

/// The columns with their ids, if Iceberg readers can find them in every file.
fn readable_columns(snapshot: &TableSnapshot) -> Result<Schema> {
    let unsupported = |what: String| {
        let message = format!("version {}: {what}", snapshot.version);
        Error::new(Code::Unsupported, message).with_hint(
            "the next batch reconciles a table with keys; restore an append table to an earlier version",
        )
    };
    if let Some(file) = snapshot.files.iter().find(|file| !file.has_field_ids()) {
        return Err(unsupported(format!(
            "another engine wrote file {} without field ids",
            file.path
        )));
    }
    let columns = snapshot.schema().with_field_ids();
    let columns =
        columns.ok_or_else(|| unsupported("another engine changed the columns".into()))?;
    require_distinct_names(columns.fields())?;
    Ok(columns)
}
