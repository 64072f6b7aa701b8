//! What an operation can do with a piece of stored state.

/// What a restore does with a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRestore {
    /// It gets its content in the restored version.
    Rewound,
    /// It keeps its current content.
    Kept,
    /// The restore computes its content from both versions.
    Updated,
}

/// What a batch that replaces the table's definition and rows does with a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnReplacement {
    /// It is removed.
    Reset,
    /// It stays, but the batch does not see it.
    Kept,
    /// It stays, and applies to the new rows.
    Enforced,
    /// The new definition sets it.
    Redefined,
}

/// What the commit of a job that batches have passed does with a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnBranch {
    /// It describes the rows, so it gets the branch's content even if only the table has changed it.
    Replaced,
    /// It gets the branch's content if the branch has changed it.
    Updated,
    /// It follows the table's versions. The branch lacks it, and its commit adds to it.
    Appended,
    /// No branch depends on it, so a job ignores commits that change nothing else.
    Ignored,
}

/// Whether vacuum must keep files for a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedFiles {
    /// It names files below `_tidegate`.
    Yes,
    /// It names none.
    No,
}

/// Which files of a side path vacuum deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnVacuum {
    /// Those of closed attempts that no retained version needs.
    Unreferenced,
    /// Those of expired Iceberg snapshots.
    Expired,
    /// It leaves them all.
    Never,
}

/// What an erasure does with the current content. It always deletes that of earlier versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnErasure {
    /// It stays.
    Kept,
    /// It is rewritten without what the erased rows have left in it.
    Purged,
    /// All of it is deleted.
    Emptied,
    /// It records the erasure.
    Updated,
}

/// The most revealing thing that state can hold of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowValues {
    /// Nothing.
    No,
    /// Hashes of keys or rows.
    Hashes,
    /// Values of the sequence columns.
    Sequences,
    /// Values of the key columns.
    Keys,
    /// Values of any column.
    Any,
}

/// What each operation does with a domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DomainRules {
    /// In a restore.
    pub restore: OnRestore,
    /// In a replacement.
    pub replacement: OnReplacement,
    /// In the commit of a branch.
    pub branch: OnBranch,
    /// In a vacuum.
    pub files: NamedFiles,
    /// In an erasure.
    pub erasure: OnErasure,
    /// What it can hold of a row.
    pub values: RowValues,
}
