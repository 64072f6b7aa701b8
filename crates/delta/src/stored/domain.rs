//! The Delta domains that Tidegate writes, and the rules for those that it does not know.

use tidegate_change::LastingWarnings;

use super::rules::{
    DomainRules, NamedFiles as Files, OnBranch as Branch, OnErasure as Erase,
    OnReplacement as Replace, OnRestore as Restore, RowValues as Values,
};

named_enum! {
    /// A kind of Delta domain. A name that ends with a dot is only the prefix of its [shards](Self::shard).
    Domain {
        /// The clustering columns.
        Clustering = "delta.clustering",
        /// The spec and the inferred columns.
        Spec = "tidegate.spec",
        /// The format version.
        Format = "tidegate.format",
        /// The watermark, purge horizon, truncates, and the source's epochs, snapshots and recent positions.
        Progress = "tidegate.progress",
        /// The truncates of each source of a merged table.
        SourceTruncates = "tidegate.source_truncates",
        /// The state files and their key spans.
        State = "tidegate.state.0",
        /// The index runs and their key spans.
        Index = "tidegate.state.1",
        /// The reject files, in one domain for every 64 versions.
        Rejects = "tidegate.state.2.",
        /// The files of the journal of key changes.
        KeyChanges = "tidegate.state.3",
        /// The boundaries of the key ranges.
        Ranges = "tidegate.ranges",
        /// Recent batch ids.
        Batches = "tidegate.batches.",
        /// The runs of older batch ids.
        BatchIds = "tidegate.batch_ids",
        /// The version at which a statement last emptied the table.
        Emptied = "tidegate.batch_ids.emptied",
        /// The sequence numbers of sources.
        Producers = "tidegate.producers",
        /// The restores.
        Restores = "tidegate.restores",
        /// The latest batch that overtook a running job.
        Passing = "tidegate.passing",
        /// The start and commit versions of recently overtaken jobs.
        Branches = "tidegate.branches",
        /// The runs of the ledger of files that `apply` has applied.
        Ledger = "tidegate.ledger",
        /// The entries of that ledger that are in no run yet, in one domain for each commit.
        LedgerEntries = "tidegate.ledger.recent.",
        /// The key of the hashes in the table's ledgers, unless the table hides columns.
        LedgerKey = "tidegate.ledger.key",
        /// The version at which a statement last deleted rows, once the table has that ledger.
        Deletions = "tidegate.ledger.deletions",
        /// The next number for the rows of an append table.
        RowOrder = "tidegate.row_order",
        /// The records at the last log position of an append table.
        LastRecords = "tidegate.last_records",
        /// Present once the source has sent the old image of an update as a delete.
        SendsOldImages = "tidegate.old_images",
        /// Checksums of an append table's input that is in no ledger.
        Files = "tidegate.files",
        /// Before protocol 13: for each batch id that applies only new files, its latest round and the list of its files.
        Loads = "tidegate.loads.",
        /// The former columns and declarations that still identify an append table's records.
        FormerColumns = "tidegate.former_columns",
        /// The source's schema changes that late rows may predate.
        SourceDdl = "tidegate.source_ddl",
        /// Present once a sequence was truncated to microseconds.
        Truncated = "tidegate.truncated",
        /// Present once the stored text of an inferred sequence has been checked for its order.
        TextOrder = "tidegate.text_order",
        /// The tables and columns that this table is derived from.
        Lineage = "tidegate.lineage",
        /// Why the automatic refreshes of a view fail or wait.
        ViewObstacles = "tidegate.view_obstacles",
        /// Unacknowledged warnings; a source that replaces its own table keeps them.
        Warnings = LastingWarnings::DOMAIN,
        /// The codes that were accepted before protocol 13.
        AcceptedCauses = "tidegate.warnings.accepted",
        /// The stops whose batches have not been committed, and whether each is accepted.
        Stops = "tidegate.stops",
        /// The causes that stay accepted.
        StandingCauses = "tidegate.stops.accepted",
        /// The fingerprint of `mask_secret`, and the state that protects hidden columns.
        Mask = "tidegate.mask",
        /// The file of erased keys' hashes, the start of the history, and the index runs that the last erasure kept.
        Erasures = "tidegate.erasures",
        /// The entries of erased keys that batches have changed.
        ErasureChanges = "tidegate.erasures.changes",
        /// The versions that feed readers skip after a cascade, and each input's latest applied erasure.
        Cascades = "tidegate.erasures.cascades",
    }
}

impl Domain {
    /// What each operation does with the domain.
    #[must_use]
    #[rustfmt::skip]
    pub const fn rules(self) -> DomainRules {
        let (restore, replacement, branch, files, erasure, values) = match self {
            Self::Clustering      => (Restore::Rewound, Replace::Redefined, Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Spec            => (Restore::Rewound, Replace::Redefined, Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Format          => (Restore::Kept,    Replace::Enforced,  Branch::Updated,  Files::No,  Erase::Updated, Values::No),
            Self::Progress        => (Restore::Rewound, Replace::Reset,     Branch::Replaced, Files::No,  Erase::Kept,    Values::Sequences),
            Self::SourceTruncates => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::Sequences),
            Self::State           => (Restore::Rewound, Replace::Reset,     Branch::Replaced, Files::Yes, Erase::Purged,  Values::Keys),
            Self::Index           => (Restore::Rewound, Replace::Reset,     Branch::Replaced, Files::Yes, Erase::Purged,  Values::Keys),
            Self::Rejects         => (Restore::Rewound, Replace::Reset,     Branch::Appended, Files::Yes, Erase::Purged,  Values::No),
            Self::KeyChanges      => (Restore::Rewound, Replace::Reset,     Branch::Replaced, Files::Yes, Erase::Purged,  Values::Sequences),
            Self::Ranges          => (Restore::Rewound, Replace::Reset,     Branch::Replaced, Files::No,  Erase::Purged,  Values::Keys),
            Self::Batches         => (Restore::Rewound, Replace::Kept,      Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::BatchIds        => (Restore::Rewound, Replace::Kept,      Branch::Updated,  Files::Yes, Erase::Emptied, Values::No),
            Self::Emptied         => (Restore::Rewound, Replace::Kept,      Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Producers       => (Restore::Updated, Replace::Kept,      Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::Restores        => (Restore::Updated, Replace::Kept,      Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Passing         => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Branches        => (Restore::Kept,    Replace::Kept,      Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Ledger          => (Restore::Rewound, Replace::Reset,     Branch::Ignored,  Files::Yes, Erase::Kept,    Values::No),
            Self::LedgerEntries   => (Restore::Rewound, Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::Hashes),
            Self::LedgerKey       => (Restore::Rewound, Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::Deletions       => (Restore::Rewound, Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::RowOrder        => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::LastRecords     => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::Hashes),
            Self::SendsOldImages  => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Files           => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::Hashes),
            Self::Loads           => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::FormerColumns   => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::SourceDdl       => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::Sequences),
            Self::Truncated       => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::TextOrder       => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Lineage         => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::ViewObstacles   => (Restore::Rewound, Replace::Reset,     Branch::Updated,  Files::No,  Erase::Kept,    Values::No),
            Self::Warnings        => (Restore::Kept,    Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::AcceptedCauses  => (Restore::Kept,    Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::Stops           => (Restore::Rewound, Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::StandingCauses  => (Restore::Kept,    Replace::Reset,     Branch::Ignored,  Files::No,  Erase::Kept,    Values::No),
            Self::Mask            => (Restore::Rewound, Replace::Enforced,  Branch::Updated,  Files::No,  Erase::Kept,    Values::Hashes),
            Self::Erasures        => (Restore::Kept,    Replace::Enforced,  Branch::Updated,  Files::Yes, Erase::Updated, Values::No),
            Self::ErasureChanges  => (Restore::Kept,    Replace::Enforced,  Branch::Updated,  Files::No,  Erase::Emptied, Values::Sequences),
            Self::Cascades        => (Restore::Kept,    Replace::Enforced,  Branch::Updated,  Files::No,  Erase::Updated, Values::No),
        };
        DomainRules { restore, replacement, branch, files, erasure, values }
    }

    /// The rules for a stored domain, which a later release or another engine may have written.
    #[must_use]
    pub fn rules_of(name: &str) -> DomainRules {
        let prefixes = Self::ALL
            .iter()
            .filter(|kind| name.starts_with(kind.name()));
        let closest = prefixes.max_by_key(|kind| kind.name().len());
        if let Some(kind) = closest.filter(|kind| kind.includes(name)) {
            return kind.rules();
        }
        let foreign = DomainRules {
            restore: Restore::Kept,
            replacement: Replace::Kept,
            branch: Branch::Updated,
            files: Files::No,
            erasure: Erase::Kept,
            values: Values::Any,
        };
        if !Self::is_reserved(name) {
            return foreign;
        }
        // Every release applies these rules, so a later one can choose a new domain's treatment by its prefix.
        let is_of_erasures = name.starts_with(Self::Erasures.name());
        DomainRules {
            restore: if is_of_erasures {
                Restore::Kept
            } else {
                Restore::Rewound
            },
            replacement: closest.map_or(Replace::Reset, |kind| kind.rules().replacement),
            files: Files::Yes,
            ..foreign
        }
    }

    /// Whether only Tidegate may write a domain with this name.
    #[must_use]
    pub fn is_reserved(name: &str) -> bool {
        name.starts_with("tidegate.")
    }

    /// Whether a stored domain is this one, or one of its shards.
    #[must_use]
    pub fn includes(self, name: &str) -> bool {
        name.strip_prefix(self.name())
            .is_some_and(|rest| rest.is_empty() || self.has_shards())
    }

    /// One of the numbered domains among which this one's content is divided.
    #[must_use]
    pub fn shard(self, number: u64) -> DomainName {
        debug_assert!(self.has_shards());
        DomainName(format!("{}.{number}", self.name().trim_end_matches('.')))
    }

    pub(super) fn has_shards(self) -> bool {
        matches!(
            self,
            Self::Rejects
                | Self::Batches
                | Self::Producers
                | Self::LedgerEntries
                | Self::Files
                | Self::Loads
        )
    }
}

impl AsRef<str> for Domain {
    fn as_ref(&self) -> &str {
        self.name()
    }
}

impl PartialEq<Domain> for String {
    fn eq(&self, domain: &Domain) -> bool {
        self == domain.name()
    }
}

/// A name that may be written: that of a [`Domain`], of one of its shards, or of a domain that a table already has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DomainName(pub(crate) String);

impl From<Domain> for DomainName {
    fn from(domain: Domain) -> Self {
        Self(domain.name().to_owned())
    }
}

impl AsRef<str> for DomainName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}
