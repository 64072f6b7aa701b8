//! Format versions of peers and stored data. An unknown version is rejected, never guessed at.

use serde::Deserialize;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;

/// Version of the messages between nodes and of the state machine. Nodes cooperate only if theirs are equal.
/// Nodes that send no version have version 1.
pub const PROTOCOL: u32 = 4;
/// The latest table format that this build writes to. Tables without [`TABLE_DOMAIN`] have format 1.
const TABLE: u32 = 1;
/// The domain in which a table declares a later format.
const TABLE_DOMAIN: &str = "tidegate.format";

#[derive(Default, Deserialize)]
struct TableFormat {
    version: u32,
}

/// Rejects a node with another protocol version.
///
/// # Errors
/// `INVALID_ARGUMENT`, which nodes of every version treat as permanent.
pub fn check_peer(peer: impl std::fmt::Display, protocol: u32) -> Result<()> {
    if protocol == PROTOCOL {
        return Ok(());
    }
    let message = format!(
        "node {peer}: expected cluster protocol version {PROTOCOL}, found {}",
        protocol.max(1)
    );
    Err(Error::new(Code::InvalidArgument, message)
        .with_hint("run the same Tidegate release on all nodes"))
}

/// Rejects stored data whose format is later than `supported`.
pub(crate) fn check_stored(what: impl std::fmt::Display, found: u32, supported: u32) -> Result<()> {
    if found <= supported {
        return Ok(());
    }
    let message = format!("{what}: expected format version {supported} or earlier, found {found}");
    Err(Error::new(Code::Unsupported, message)
        .with_hint("a newer Tidegate release wrote this data; upgrade to that release"))
}

/// Rejects writing to a table of a later format.
pub(crate) fn check_table(name: &str, snapshot: &TableSnapshot) -> Result<()> {
    let format: TableFormat = snapshot.domain(TABLE_DOMAIN)?;
    check_stored(format_args!("table {name}"), format.version, TABLE)
}
