//! A Delta table with the operations that publication must survive, and the rows of each of its versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use futures::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use serde_json::json;
use tidegate_change::clock::SystemRandom;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Result, TableVersion, WriterId};
use tidegate_delta::actions::{Action, AddFile, CommitInfo, to_bytes};
use tidegate_delta::data::{WriterOptions, encode_file};
use tidegate_delta::dv::{self, Remains};
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{PartitionValues, TableDefinition, TableRoot, TableSnapshot};
use tidegate_iceberg::{Expiry, Published, Publisher};

pub(crate) const LOCATION: &str = "s3://bucket/t";

pub(crate) struct Table {
    pub(crate) root: TableRoot,
    /// Every version, with its rows. A row is a number that is written once.
    pub(crate) versions: Vec<(TableSnapshot, BTreeSet<i64>)>,
    /// The rows of each data file, by position.
    contents: BTreeMap<String, Vec<i64>>,
    next_row: i64,
}

pub(crate) async fn publish(root: &TableRoot, snapshot: &TableSnapshot) -> Result<Published> {
    Box::pin(publisher(root).publish(snapshot)).await
}

pub(crate) fn publisher(root: &TableRoot) -> Publisher<'_> {
    Publisher {
        root,
        location: LOCATION,
        random: &SystemRandom,
        now_ms: 1,
        checks_files: false,
    }
}

impl Table {
    pub(crate) async fn create() -> Self {
        let spec = json!({"name": "t", "keys": ["id"], "sequence_by": "id", "iceberg": true,
            "schema": [{"name": "id", "type": "long"}]});
        let spec = ResolvedSpec::declared(serde_json::from_value(spec).unwrap());
        let definition = TableDefinition::create(&spec, "5f1c2b64-16c0-4a3b-9c6a-0123456789ab", 0);
        let mut table = Self {
            root: TableRoot::new(Arc::new(InMemory::new()), Path::default()),
            versions: Vec::new(),
            contents: BTreeMap::new(),
            next_row: 0,
        };
        table
            .commit(definition.unwrap().actions(), BTreeSet::new())
            .await;
        table
    }

    pub(crate) fn head(&self) -> &TableSnapshot {
        &self.versions.last().unwrap().0
    }

    fn rows(&self) -> BTreeSet<i64> {
        self.versions.last().unwrap().1.clone()
    }

    pub(crate) async fn publish(&self) -> Published {
        publish(&self.root, self.head()).await.unwrap()
    }

    /// Inserts `count` rows, and deletes the existing rows that match.
    pub(crate) async fn apply(&mut self, count: i64, is_deleted: impl Fn(i64) -> bool) {
        let mut actions = Vec::new();
        for (number, file) in (0..).zip(self.head().files.iter()) {
            let rows = &self.contents[&file.path];
            let positions = (0..).zip(rows).filter(|(_, row)| is_deleted(**row));
            let vector = dv::of_file(&self.root, file).await.unwrap();
            let remains = vector.delete(positions.map(|(position, _)| position), rows.len() as u64);
            match remains.unwrap() {
                Remains::Unchanged => continue,
                Remains::Nothing => {}
                Remains::Some(vector, _) => {
                    let written =
                        dv::write_packed(&self.root, self.attempt(), number, &[vector]).await;
                    actions.push(Action::Add(
                        file.with_deletion_vector(written.unwrap().remove(0), true),
                    ));
                }
            }
            actions.push(Action::Remove(file.to_remove(0, true)));
        }
        let new: Vec<_> = (self.next_row..self.next_row + count).collect();
        self.next_row += count;
        let kept = self.rows().into_iter().filter(|row| !is_deleted(*row));
        let rows = kept.chain(new.iter().copied()).collect();
        actions.extend(self.write(new).await);
        self.commit(actions, rows).await;
    }

    /// Rewrites all files but the largest as one.
    pub(crate) async fn compact(&mut self) {
        let mut files: Vec<_> = self.head().files.iter().cloned().collect();
        files.sort_by_key(|file| file.num_records().unwrap());
        files.pop();
        let (rows, mut live) = (self.rows(), Vec::new());
        for file in &files {
            live.extend(
                self.contents[&file.path]
                    .iter()
                    .filter(|row| rows.contains(row)),
            );
        }
        let mut actions: Vec<_> = files
            .iter()
            .map(|file| Action::Remove(file.to_remove(0, false)))
            .collect();
        actions.extend(self.write(live).await);
        self.commit(actions, rows).await;
    }

    /// Returns to the version that is `back` versions old.
    pub(crate) async fn restore(&mut self, back: usize) {
        let (target, rows) = self.versions[self.versions.len() - 1 - back].clone();
        let only_in = |one: &TableSnapshot, other: &TableSnapshot| -> Vec<AddFile> {
            let files = one
                .files
                .iter()
                .filter(|file| other.files.get(&file.path) != Some(file));
            files.map(|file| AddFile::clone(file)).collect()
        };
        let removed = only_in(self.head(), &target)
            .into_iter()
            .map(|file| Action::Remove(file.to_remove(0, true)));
        let added = only_in(&target, self.head()).into_iter().map(Action::Add);
        self.commit(removed.chain(added).collect(), rows).await;
    }

    /// A vacuum without retention, in the coordinator's order, through a store that may fail.
    pub(crate) async fn vacuum(&self, root: &TableRoot) -> Result<()> {
        let Some(expiry) = Expiry::plan(root, i64::MAX, false).await? else {
            return Ok(());
        };
        expiry.commit(root).await?;
        let kept = self
            .versions
            .iter()
            .filter(|(own, _)| own.version >= expiry.oldest_version());
        let named = kept.flat_map(|(own, _)| own.files.iter().flat_map(|file| file.named_files()));
        let named: BTreeSet<_> = named.collect();
        for path in self.paths().await {
            if expiry.is_expired(&path)
                || (names::attempt_of(&path).is_some() && !named.contains(&path))
            {
                root.delete(&path).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn paths(&self) -> Vec<String> {
        let listed = self
            .root
            .store()
            .list(None)
            .map_ok(|own| own.location.to_string());
        listed.try_collect().await.unwrap()
    }

    fn attempt(&self) -> AttemptId {
        AttemptId {
            writer: WriterId(1),
            index: self.versions.len() as u64,
        }
    }

    async fn write(&mut self, rows: Vec<i64>) -> Option<Action> {
        let (schema, name) = (
            self.head().schema(),
            names::data_file(FileLevel::Fresh, self.attempt(), 0),
        );
        let column = Arc::new(Int64Array::from(rows.clone()));
        let batch = RecordBatch::try_new(Arc::clone(schema.arrow()), vec![column]).unwrap();
        let options = WriterOptions::new(vec!["id".into()], 0);
        let file = encode_file(
            schema,
            &PartitionValues::default(),
            &name,
            &options,
            &[batch],
        )
        .unwrap()?;
        file.put(&self.root).await.unwrap();
        self.contents.insert(name, rows);
        Some(Action::Add(file.add))
    }

    async fn commit(&mut self, mut actions: Vec<Action>, rows: BTreeSet<i64>) {
        let version = TableVersion(self.versions.len() as u64);
        let info = CommitInfo {
            in_commit_timestamp: Some(1_000 * version.0.cast_signed()),
            ..CommitInfo::default()
        };
        actions.insert(0, Action::CommitInfo(info));
        self.root
            .write(&names::commit(version), to_bytes(&actions).unwrap())
            .await
            .unwrap();
        let snapshot = match self.versions.last() {
            Some((head, _)) => head.advance(version, &actions),
            None => TableSnapshot::first(&actions),
        };
        self.versions.push((snapshot.unwrap(), rows));
    }
}
