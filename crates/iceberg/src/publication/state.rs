//! What a snapshot consists of. It is stored next to the snapshot, for the following publication to start from.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidegate_delta::actions::DeletionVectorDescriptor;

use crate::format::manifest::{Manifest, Origin};
use crate::format::puffin::Blob;
use crate::names;

/// Identifies a data file within a state, more briefly than its path.
pub(super) type FileId = u64;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) data: Vec<DataManifest>,
    pub(super) deletes: Vec<DeleteFile>,
    pub(super) delete_manifest: Option<Manifest>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct DataManifest {
    pub(super) manifest: Manifest,
    /// Its live files.
    pub(super) files: Vec<DataFile>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DataFile {
    pub(super) id: FileId,
    /// As the Delta log has it.
    pub(super) path: String,
    pub(super) origin: Origin,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// The positions that the delete files hold for it.
    pub(super) vector: Option<DeletionVectorDescriptor>,
    /// Assigned by the first v3 snapshot that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) first_row_id: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DeleteFile {
    pub(super) path: String,
    pub(super) origin: Origin,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// The data files that it names.
    pub(super) targets: BTreeSet<FileId>,
    /// The first and the last of their URLs.
    pub(super) bounds: (String, String),
    /// Set for a Puffin file, which names one data file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) blob: Option<Blob>,
}

impl State {
    pub(super) fn path(origin: Origin) -> String {
        names::file(origin.sequence, origin.snapshot_id, "state.json")
    }

    pub(super) fn data_files(&self) -> impl Iterator<Item = &DataFile> + Clone {
        self.data.iter().flat_map(|manifest| &manifest.files)
    }

    pub(super) fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        let data = self.data.iter().map(|own| &own.manifest);
        data.chain(&self.delete_manifest)
    }
}
