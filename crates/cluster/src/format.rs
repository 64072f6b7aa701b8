//! Format versions of peers and stored data. An unknown version is rejected, never guessed at.

use std::fmt::Display;

use serde::Deserialize;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

/// The latest cluster protocol of this build: the version of the messages between nodes and of the state machine.
///
/// A cluster has one active protocol, in its Raft state. A new entry, field of an entry, task or stored format needs a new
/// protocol and a [`Feature`], because an older member would silently drop what it does not know.
pub const PROTOCOL: u32 = 11;
/// The oldest protocol that this build can run. It is also the active one of a directory that records none.
pub const PROTOCOL_MIN: u32 = 5;
/// The latest table format that this build writes to. Tables without [`TABLE_DOMAIN`] have format 1, and
/// an erasure raises it to 2, because an older release would let the keys return.
const TABLE: u32 = 2;
/// The domain in which a table declares a later format.
pub(crate) const TABLE_DOMAIN: Domain = Domain::Format;

#[derive(Default, Deserialize)]
struct TableFormat {
    version: u32,
}

/// The protocols that a node can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocols {
    /// The oldest. A member reports the active one, because a cluster never goes back.
    pub min: u32,
    /// The latest.
    pub max: u32,
}

impl Protocols {
    /// Those of this build.
    pub const OWN: Self = Self {
        min: PROTOCOL_MIN,
        max: PROTOCOL,
    };

    /// Those of this build in a cluster with this active protocol.
    #[must_use]
    pub fn from_active(active: u32) -> Self {
        Self {
            min: active.max(PROTOCOL_MIN),
            max: PROTOCOL,
        }
    }

    /// Those in a handshake. Before protocol 5 a node sent only `max`, and before protocol 2 nothing.
    #[must_use]
    pub fn received(min: u32, max: u32) -> Self {
        let max = max.max(1);
        Self {
            min: if min == 0 { max } else { min },
            max,
        }
    }

    /// Rejects a peer that has no protocol in common with these.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, which nodes of every version treat as permanent.
    pub fn check_peer(self, peer: impl Display, theirs: Self) -> Result<()> {
        if self.min.max(theirs.min) <= self.max.min(theirs.max) {
            return Ok(());
        }
        let message =
            format!("node {peer}: expected cluster protocol version {self}, found {theirs}");
        Err(Error::new(Code::InvalidArgument, message)
            .with_hint("upgrade the node with the older Tidegate release"))
    }
}

impl Display for Protocols {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.min == self.max {
            true => write!(f, "{}", self.max),
            false => write!(f, "{} to {}", self.min, self.max),
        }
    }
}

/// The software that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Such as `0.4.0`.
    pub version: String,
    /// The latest protocol that it supports.
    pub protocol: u32,
}

impl Release {
    /// That of this build.
    #[must_use]
    pub fn own() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: PROTOCOL,
        }
    }
}

/// Something that may be used only once a protocol is active.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    name: &'static str,
    protocol: u32,
}

impl Feature {
    /// Jobs in the replicated state.
    pub const JOBS: Self = Self {
        name: "jobs",
        protocol: 6,
    };
    /// A pipeline's checkpoint has the version of each table after the last complete batch.
    pub const PIPELINE_VERSIONS: Self = Self {
        name: "pipeline versions",
        protocol: 6,
    };
    /// A pipeline's state is stored for each of its tables.
    pub const PIPELINE_PARTS: Self = Self {
        name: "pipelines with more than 2 MiB of state",
        protocol: 6,
    };
    /// A table's key names the source of each row, and a truncate reaches only that source.
    pub const MERGED_SOURCES: Self = Self {
        name: "tables that merge several source tables",
        protocol: 7,
    };
    /// Workers read the key ranges of a database copy.
    pub const DIVIDED_COPIES: Self = Self {
        name: "database copies on workers",
        protocol: 7,
    };

    /// An older node cannot read a spec with these fields.
    pub const OPEN_TABLES: Self = Self {
        name: "column_mapping, iceberg_catalog and unity_catalog",
        protocol: 7,
    };

    /// Erased keys, masks, and the entries that clean the nodes.
    pub const ERASURES: Self = Self {
        name: "erasures and masks",
        protocol: 8,
    };

    /// An older node cannot read a spec with this field.
    pub const LATER_BATCH: Self = Self {
        name: "tables with `ties: later_batch`",
        protocol: 8,
    };

    /// Coordinators take turns to write a table.
    pub const TURNS: Self = Self {
        name: "turns to write a table",
        protocol: 9,
    };

    /// A job waits through an outage, leaves a drained node, and keeps the ids of the submissions that joined it.
    pub const WAITING_JOBS: Self = Self {
        name: "jobs that wait",
        protocol: 9,
    };

    /// Small batches pass a batch job, and other writers wait for the jobs before them.
    pub const PASSING: Self = Self {
        name: "batches that pass a job",
        protocol: 9,
    };

    /// The placement lists the workers whose tasks fail.
    pub const EXCLUDED_WORKERS: Self = Self {
        name: "excluded workers",
        protocol: 9,
    };

    /// Workers verify tables, delete the rows that a snapshot lacks or a truncate reaches, and write the files of exports.
    pub const DIVIDED_SCANS: Self = Self {
        name: "table scans on workers",
        protocol: 9,
    };

    /// A node of an earlier release cannot parse such a pipeline file.
    pub const MIRROR_SETTINGS: Self = Self {
        name: "exclude, notify and the new fields of verify in a stored pipeline file",
        protocol: 9,
    };

    /// A node of an earlier release neither parses nor runs these definitions.
    pub const TRIGGERED_VIEWS: Self = Self {
        name: "views in pipeline files, and flows that deduplicate by their source",
        protocol: 9,
    };

    /// A mirror follows MariaDB's system-versioned tables, whose history an earlier release would apply as changes.
    pub const VERSIONED_SOURCES: Self = Self {
        name: "mirrors of system-versioned tables",
        protocol: 9,
    };

    /// A table has more than 64 sources of numbered batches, and can forget one.
    pub const MANY_SOURCES: Self = Self {
        name: "tables with many sources",
        protocol: 9,
    };

    /// A job's sources are listed in a file, which the coordinator that takes it over must understand.
    pub const MANIFESTS: Self = Self {
        name: "manifests of sources",
        protocol: 9,
    };

    /// An older node can neither rewrite such a table nor read its spec.
    pub const ADDED_COMMIT_TIMES: Self = Self {
        name: "commit timestamps for existing history tables",
        protocol: 9,
    };

    /// Materialized views have private tables, which an older node would neither erase nor drop with the view.
    pub const VIEW_STATE: Self = Self {
        name: "state tables of materialized views",
        protocol: 9,
    };

    /// A mirror follows columns that were added and dropped at once, and merges sources whose keys differ.
    pub const OVERLAPPING_MIGRATIONS: Self = Self {
        name: "overlapping migrations of a mirror",
        protocol: 9,
    };

    /// An older node would advance a checkpoint without its backup.
    pub const CHECKPOINT_BACKUPS: Self = Self {
        name: "backups of checkpoints in the lake",
        protocol: 9,
    };

    /// A pipeline file is replaced only if nobody has changed it since it was read.
    pub const CONDITIONAL_DEFINITIONS: Self = Self {
        name: "conditional edits of pipeline files",
        protocol: 9,
    };

    /// A job masks or removes a column in every file of an existing table.
    pub const HIDING: Self = Self {
        name: "jobs that hide columns",
        protocol: 9,
    };

    /// An older node would run these definitions without their settings.
    pub const SQL_SETTINGS: Self = Self {
        name: "flows and views without ANSI mode or with the file rules of Spark",
        protocol: 9,
    };

    /// An older node would not recognize a repeated batch or job by such a digest.
    pub const KEYED_DIGESTS: Self = Self {
        name: "keyed digests of inputs and requests",
        protocol: 9,
    };

    /// An older node ignores an erasure's options, and expects it to rebuild the whole index.
    pub const TARGETED_ERASURES: Self = Self {
        name: "options of erasures",
        protocol: 9,
    };

    /// An older node cannot parse a pipeline file with these fields.
    pub const TRANSFER_AND_ALERT_SETTINGS: Self = Self {
        name: "verify.max_bytes_per_day and notify.format",
        protocol: 10,
    };

    /// An older node cannot parse a pipeline file with this field.
    pub const PACED_COMMITS: Self = Self {
        name: "trigger.max_interval",
        protocol: 10,
    };

    /// An older node would drop these columns.
    pub const GENERATED_COLUMNS: Self = Self {
        name: "mirrors of generated columns",
        protocol: 9,
    };

    /// An older node cannot read a spec with this field.
    pub const ICEBERG_LOCATIONS: Self = Self {
        name: "separate Iceberg locations",
        protocol: 9,
    };

    /// An older node cannot read a spec with this field.
    pub const TEXT_EXPORTS: Self = Self {
        name: "text exports of databases",
        protocol: 9,
    };

    /// The replicated state lists the workers that have stopped, whose disks an erasure cannot clean.
    pub const STOPPED_WORKERS: Self = Self {
        name: "records of stopped workers",
        protocol: 10,
    };

    /// An older worker cannot rewrite a table for this change of type.
    pub const DOUBLE_CONVERSIONS: Self = Self {
        name: "conversions of inferred integers to doubles",
        protocol: 10,
    };

    /// The replicated state summarizes each table's spec.
    pub const SPEC_SUMMARIES: Self = Self {
        name: "summaries of table specs",
        protocol: 10,
    };

    /// An older leader would refresh such a view only after an input changes.
    pub const VIEW_SCHEDULES: Self = Self {
        name: "schedules of views",
        protocol: 10,
    };

    /// An older node cannot parse a change of a pipeline that only adds events.
    pub const VIEW_EVENTS: Self = Self {
        name: "pipeline events about views",
        protocol: 10,
    };

    /// Large tables have stored key ranges, whose owners write their index runs and deletion vectors.
    pub const KEY_RANGES: Self = Self {
        name: "key ranges",
        protocol: 10,
    };

    /// Nodes report which peers and stores they can call, and roles move to the better connected nodes.
    pub const LINK_REPORTS: Self = Self {
        name: "reports of links between nodes",
        protocol: 10,
    };

    /// A new node at a voter's endpoint replaces that voter.
    pub const VOTER_REPLACEMENT: Self = Self {
        name: "automatic replacements of voters",
        protocol: 10,
    };

    /// An older node cannot read a spec with this field, and an older worker would not cut files by it.
    pub const CLUSTER_BY: Self = Self {
        name: "tables with cluster_by",
        protocol: 11,
    };

    /// An older node cannot read a spec with this field, and would continue a v3 table as v2.
    pub const ICEBERG_VERSIONS: Self = Self {
        name: "tables with iceberg_version",
        protocol: 11,
    };

    /// An older worker lacks the call.
    pub const OWNER_LOOKUPS: Self = Self {
        name: "lookups on the owners of key ranges",
        protocol: 11,
    };

    /// An older node would ignore the setting, and read each table's latest version.
    pub const READ_CONSISTENCY: Self = Self {
        name: "reads at one source transaction",
        protocol: 11,
    };

    /// An older node cannot parse these settings.
    pub const KAFKA_TOKENS: Self = Self {
        name: "Kafka sources with OAuth, MSK IAM or Glue's schema registry",
        protocol: 11,
    };

    /// An older node would quarantine the records, and an older worker would ignore their types.
    pub const PROTOBUF: Self = Self {
        name: "Protobuf records",
        protocol: 11,
    };

    /// An older worker fails on the events, and skips their tombstones.
    pub const DOCUMENTS: Self = Self {
        name: "tables of MongoDB documents",
        protocol: 11,
    };

    /// Checks that a cluster with this active protocol has all features that a spec uses.
    ///
    /// # Errors
    /// As [`Self::require`].
    pub fn require_for(spec: &tidegate_change::TableSpec, active: u32) -> Result<()> {
        if !spec.column_mapping.is_off()
            || spec.iceberg_catalog.is_some()
            || spec.unity_catalog.is_some()
        {
            Self::OPEN_TABLES.require(active)?;
        }
        if spec.iceberg_location.is_some() {
            Self::ICEBERG_LOCATIONS.require(active)?;
        }
        if spec.iceberg_version.is_some() {
            Self::ICEBERG_VERSIONS.require(active)?;
        }
        if spec.source.text_export.is_some() {
            Self::TEXT_EXPORTS.require(active)?;
        }
        if spec.times_since_ms().is_some() {
            Self::ADDED_COMMIT_TIMES.require(active)?;
        }
        if !spec.ties.is_by_value() {
            Self::LATER_BATCH.require(active)?;
        }
        if !spec.mask.is_empty() || spec.mask_secret.is_some() {
            Self::ERASURES.require(active)?;
        }
        if spec.holds_documents() || spec.source.shard_key.is_some() {
            Self::DOCUMENTS.require(active)?;
        }
        if !spec.cluster_by.is_empty() {
            Self::CLUSTER_BY.require(active)?;
        }
        Ok(())
    }

    /// Whether a cluster with this active protocol has it.
    #[must_use]
    pub fn is_in(self, active: u32) -> bool {
        active >= self.protocol
    }

    /// Rejects its use in a cluster with an older active protocol.
    ///
    /// # Errors
    /// `UNSUPPORTED`.
    pub fn require(self, active: u32) -> Result<()> {
        if self.is_in(active) {
            return Ok(());
        }
        let message = format!(
            "{} need cluster protocol {}, but {active} is active",
            self.name, self.protocol
        );
        Err(Error::new(Code::Unsupported, message)
            .with_hint("upgrade every node, and then run `tidegate cluster upgrade`"))
    }
}

/// Rejects a cluster whose active protocol is later than this build's.
///
/// # Errors
/// `UNSUPPORTED`.
pub fn check_active(active: u32) -> Result<()> {
    if active <= PROTOCOL {
        return Ok(());
    }
    let message = format!(
        "the cluster was upgraded to protocol {active}, but this release supports {}",
        Protocols::OWN
    );
    Err(Error::new(Code::Unsupported, message)
        .with_hint("run the newer release; a node cannot go back after `tidegate cluster upgrade`"))
}

/// Rejects stored data whose format is later than `supported`.
pub(crate) fn check_stored(what: impl Display, found: u32, supported: u32) -> Result<()> {
    if found <= supported {
        return Ok(());
    }
    let message = format!("{what}: expected format version {supported} or earlier, found {found}");
    Err(Error::new(Code::Unsupported, message)
        .with_hint("a newer Tidegate release wrote this data; upgrade to that release"))
}

/// The action that gives a table the format with erasures.
pub(crate) fn declare_erasures() -> Action {
    Action::Domain(DomainMetadata::set(TABLE_DOMAIN, r#"{"version":2}"#))
}

/// Rejects writing to a table of a later format.
pub(crate) fn check_table(name: &str, snapshot: &TableSnapshot) -> Result<()> {
    let format: TableFormat = snapshot.domain(TABLE_DOMAIN)?;
    check_stored(format_args!("table {name}"), format.version, TABLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_need_one_protocol_in_common() {
        let range = |min, max| Protocols { min, max };
        let fits = |own: Protocols, theirs| own.check_peer("a", theirs).is_ok();
        assert!(
            fits(range(5, 6), range(5, 5))
                && fits(range(5, 5), range(5, 6))
                && fits(range(5, 6), range(6, 7))
        );
        assert!(!fits(range(6, 6), range(5, 5)) && !fits(range(5, 5), range(6, 6)));
        let error = range(5, 6)
            .check_peer("a", Protocols::received(0, 3))
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "node a: expected cluster protocol version 5 to 6, found 3"
        );
    }
}
