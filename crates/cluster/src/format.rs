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
pub const PROTOCOL: u32 = 13;
/// The oldest protocol that this build runs. The leader of a cluster with an older one activates this one before other work.
pub const PROTOCOL_MIN: u32 = 12;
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
        Err(Error::new(Code::InvalidArgument, message).with_hint(
            "upgrade the node with the older release; a node older than 0.8.0 cannot run beside this one, so stop all of them first",
        ))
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
    /// An older node would take the acceptance of one occurrence for a permanent one.
    pub const STOP_RECORDS: Self = Self {
        name: "acceptances of one occurrence",
        protocol: 13,
    };

    /// An older node would neither read a ledger of files, nor keep the order of rows when it rewrites them.
    pub const RERUNS: Self = Self {
        name: "ledgers of files, the order of rows and tied_deletes",
        protocol: 13,
    };

    // The features below are always active. Only the state machine checks them, because a member that replays the entries
    // of an older protocol must reach the same state as the members that applied them at the time.

    /// A job waits through an outage, leaves a drained node, and keeps the ids of the submissions that joined it.
    pub(crate) const WAITING_JOBS: Self = Self {
        name: "jobs that wait",
        protocol: 9,
    };

    /// A table has more than 64 sources of numbered batches, and can forget one.
    pub(crate) const MANY_SOURCES: Self = Self {
        name: "tables with many sources",
        protocol: 9,
    };

    /// The replicated state lists the workers that have stopped, whose disks an erasure cannot clean.
    pub(crate) const STOPPED_WORKERS: Self = Self {
        name: "records of stopped workers",
        protocol: 10,
    };

    /// A new node at a voter's endpoint replaces that voter.
    pub(crate) const VOTER_REPLACEMENT: Self = Self {
        name: "automatic replacements of voters",
        protocol: 10,
    };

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
        let error = range(5, 6).check_peer("a", range(3, 3)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "node a: expected cluster protocol version 5 to 6, found 3"
        );
    }
}
