//! Writes the manifests that a publication changes, and reuses the others.

use std::collections::BTreeSet;

use arrow::datatypes::Schema;
use tidegate_change::Result;
use tidegate_delta::TableSnapshot;

use super::draft::Draft;
use super::plan::{Plan, absorbed};
use super::state::{DataFile, DataManifest, DeleteFile, State};
use crate::format::bounds::{self, ColumnStats};
use crate::format::manifest::{Content, Entry, EntryStatus, Manifest, Origin};
use crate::format::metadata::{Format, TableSchema};
use crate::format::positions::PATH_FIELD_ID;

/// Entries of a manifest at most, which is what removing one data file may rewrite.
const ENTRIES_MAX: usize = 2048;

pub(super) struct ManifestWriter<'a, 'b> {
    pub(super) draft: &'a mut Draft<'b>,
    pub(super) snapshot: &'a TableSnapshot,
    /// The snapshot's columns with their field ids.
    pub(super) columns: &'a Schema,
    pub(super) schema: &'a TableSchema,
    /// Set exactly in v3.
    pub(super) next_row_id: Option<u64>,
}

impl ManifestWriter<'_, '_> {
    /// All data manifests of the new snapshot.
    pub(super) async fn data(&mut self, before: &State, plan: &Plan) -> Result<Vec<DataManifest>> {
        let origin = self.draft.origin;
        let survivors = |manifest: &DataManifest| -> Vec<DataFile> {
            let files = manifest.files.iter();
            files
                .filter_map(|file| plan.live.get(&file.path))
                .cloned()
                .collect()
        };
        let mut files: Vec<_> = plan
            .live
            .values()
            .filter(|own| own.origin == origin)
            .cloned()
            .collect();
        let mut manifests = Vec::new();
        for earlier in &before.data {
            let live = survivors(earlier);
            let lacks_row_ids =
                self.next_row_id.is_some() && earlier.manifest.first_row_id.is_none();
            match live.is_empty() || live.len() < earlier.files.len() || lacks_row_ids {
                true => files.extend(live),
                false => manifests.push(DataManifest {
                    manifest: earlier.manifest.clone(),
                    files: live,
                }),
            }
        }
        let sizes: Vec<_> = manifests.iter().map(|own| own.files.len() as u64).collect();
        let taken = absorbed(files.len() as u64, &sizes, ENTRIES_MAX as u64);
        for position in taken.into_iter().rev() {
            files.extend(manifests.remove(position).files);
        }
        files.extend(plan.removed.iter().cloned());
        for files in files.chunks(ENTRIES_MAX) {
            let entries: Vec<_> = files
                .iter()
                .map(|file| self.data_entry(file))
                .collect::<Result<_>>()?;
            let manifest = self.write(Content::Data, &entries).await?;
            let live = files
                .iter()
                .filter(|file| plan.live.contains_key(&file.path));
            manifests.push(self.with_row_ids(manifest, live.cloned().collect()));
        }
        Ok(manifests)
    }

    /// Assigns ids as readers derive them: the manifest gets the next one, and its files without an id follow in order.
    fn with_row_ids(&mut self, mut manifest: Manifest, mut files: Vec<DataFile>) -> DataManifest {
        manifest.first_row_id = self.next_row_id;
        if let Some(next) = &mut self.next_row_id {
            for file in files.iter_mut().filter(|file| file.first_row_id.is_none()) {
                file.first_row_id = Some(*next);
                *next += file.rows;
            }
        }
        DataManifest { manifest, files }
    }

    /// The one manifest of the delete files.
    pub(super) async fn deletes(
        &mut self,
        before: &State,
        live: &[DeleteFile],
    ) -> Result<Option<Manifest>> {
        if before.deletes == live {
            return Ok(before.delete_manifest.clone().filter(|_| !live.is_empty()));
        }
        let kept: BTreeSet<_> = live.iter().map(|file| &file.path).collect();
        let removed = before
            .deletes
            .iter()
            .filter(|file| !kept.contains(&file.path));
        let entry = |file: &DeleteFile| Entry {
            status: self.status(file.origin, kept.contains(&file.path)),
            origin: file.origin,
            url: self.draft.url(&file.path),
            rows: file.rows,
            bytes: file.bytes,
            columns: vec![ColumnStats {
                field_id: PATH_FIELD_ID,
                nulls: Some(0),
                lower: Some(file.bounds.0.clone().into()),
                upper: Some(file.bounds.1.clone().into()),
            }],
            first_row_id: None,
            vector: file.blob.map(|blob| (file.bounds.0.clone(), blob)),
        };
        let entries: Vec<_> = live.iter().chain(removed).map(entry).collect();
        self.write(Content::Deletes, &entries).await.map(Some)
    }

    fn data_entry(&self, file: &DataFile) -> Result<Entry> {
        let add = self.snapshot.files.get(&file.path);
        let columns = add.map(|add| bounds::of_file(self.snapshot.schema(), self.columns, add));
        Ok(Entry {
            status: self.status(file.origin, add.is_some()),
            origin: file.origin,
            url: self.draft.data_url(&file.path)?,
            rows: file.rows,
            bytes: file.bytes,
            columns: columns.transpose()?.unwrap_or_default(),
            first_row_id: file.first_row_id,
            vector: None,
        })
    }

    fn status(&self, origin: Origin, is_live: bool) -> EntryStatus {
        match (is_live, origin == self.draft.origin) {
            (false, _) => EntryStatus::Deleted,
            (true, true) => EntryStatus::Added,
            (true, false) => EntryStatus::Existing,
        }
    }

    async fn write(&mut self, content: Content, entries: &[Entry]) -> Result<Manifest> {
        let path = self.draft.next_path("manifest.avro");
        let format = self.next_row_id.map_or(Format::V2, |_| Format::V3);
        let kind = (format, content, self.draft.origin);
        let (manifest, bytes) =
            Manifest::encode(self.draft.url(&path), kind, self.schema, entries)?;
        self.draft.written_bytes += bytes.len() as u64;
        self.draft.root.write(&path, bytes).await?;
        Ok(manifest)
    }
}
