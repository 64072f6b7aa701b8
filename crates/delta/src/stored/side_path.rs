//! The directories and files below a table's `_tidegate`.

use super::domain::Domain;
use super::rules::{OnBranch, OnErasure, OnVacuum, RowValues};

named_enum! {
    /// A directory or file that other Delta readers ignore. Its name is its path below the table's root.
    SidePath {
        /// Tombstones, the journal of key changes and other state that visible rows cannot hold.
        State = "_tidegate/state",
        /// The key index.
        Index = "_tidegate/index",
        /// Rejects.
        Rejects = "_tidegate/rejects",
        /// Sorted runs of batch id hashes and versions.
        Batches = "_tidegate/batches",
        /// Sorted runs of the files that `apply` has applied.
        Ledger = "_tidegate/ledger",
        /// The input of batches that overtook a running job.
        Inputs = "_tidegate/inputs",
        /// Commits and checkpoints awaiting publication.
        Staged = "_tidegate/staged",
        /// The receipts of erasures.
        Erasures = "_tidegate/erasures",
        /// The files that each pipeline has applied.
        Pipelines = "_tidegate/pipelines",
        /// Iceberg manifests and position deletes.
        Iceberg = "_tidegate/iceberg",
        /// The directories below `iceberg_location` that have copies of the metadata files.
        IcebergLocations = "_tidegate/iceberg-locations.json",
        /// The state last sent to Unity Catalog.
        Unity = "_tidegate/unity.json",
    }
}

/// What each operation does with the files of a side path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SidePathRules {
    /// The domains that list its files. A restore, a replacement and a branch change only those lists, so they leave a
    /// path without any as it is.
    pub listed_in: &'static [Domain],
    /// In a vacuum.
    pub vacuum: OnVacuum,
    /// In an erasure.
    pub erasure: OnErasure,
    /// What they can hold of a row.
    pub values: RowValues,
}

impl SidePath {
    /// What each operation does with its files.
    #[must_use]
    pub const fn rules(self) -> SidePathRules {
        let (listed_in, vacuum, erasure, values): (&'static [Domain], _, _, _) = match self {
            Self::State => (
                &[Domain::State, Domain::KeyChanges, Domain::Erasures],
                OnVacuum::Unreferenced,
                OnErasure::Purged,
                RowValues::Any,
            ),
            Self::Index => (
                &[Domain::Index],
                OnVacuum::Unreferenced,
                OnErasure::Purged,
                RowValues::Hashes,
            ),
            Self::Rejects => (
                &[Domain::Rejects],
                OnVacuum::Unreferenced,
                OnErasure::Purged,
                RowValues::Any,
            ),
            Self::Batches => (
                &[Domain::BatchIds],
                OnVacuum::Unreferenced,
                OnErasure::Emptied,
                RowValues::No,
            ),
            Self::Ledger => (
                &[Domain::Ledger],
                OnVacuum::Unreferenced,
                OnErasure::Kept,
                RowValues::Hashes,
            ),
            Self::Inputs => (
                &[],
                OnVacuum::Unreferenced,
                OnErasure::Emptied,
                RowValues::Any,
            ),
            Self::Staged => (
                &[],
                OnVacuum::Unreferenced,
                OnErasure::Emptied,
                RowValues::Any,
            ),
            Self::Erasures => (&[], OnVacuum::Never, OnErasure::Updated, RowValues::Hashes),
            Self::Pipelines => (&[], OnVacuum::Never, OnErasure::Kept, RowValues::No),
            Self::Iceberg => (&[], OnVacuum::Expired, OnErasure::Purged, RowValues::Any),
            Self::IcebergLocations => (&[], OnVacuum::Never, OnErasure::Kept, RowValues::No),
            Self::Unity => (&[], OnVacuum::Never, OnErasure::Kept, RowValues::No),
        };
        SidePathRules {
            listed_in,
            vacuum,
            erasure,
            values,
        }
    }

    /// The side path that holds a file, given its path below the table's root.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|side| {
            path.strip_prefix(side.name())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// Whether the commit of a branch can bring back files that the table no longer lists.
    #[must_use]
    pub fn is_replaced_by_branches(self) -> bool {
        let mut domains = self.rules().listed_in.iter();
        domains.any(|domain| domain.rules().branch == OnBranch::Replaced)
    }

    /// Whether versions list files of rows in it, which hiding a column must rewrite.
    #[must_use]
    pub fn has_listed_rows(self) -> bool {
        let rules = self.rules();
        rules.values == RowValues::Any && !rules.listed_in.is_empty()
    }
}
