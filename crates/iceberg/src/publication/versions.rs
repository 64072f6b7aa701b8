//! How a table moves between Iceberg's format versions. Pure.
//!
//! An upgrade continues the table: its first snapshot assigns row ids and replaces the position deletes. Iceberg has no
//! downgrade, so a table that goes back starts a new history.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::SPEC_DOMAIN;

use crate::format::metadata::Format;

/// One snapshot is expected to assign fewer than two to the power of this many row ids.
const ROW_ID_BITS: u32 = 34;

pub(super) fn format_of(snapshot: &TableSnapshot) -> Result<Format> {
    let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
    Ok(match resolved.is_some_and(|own| own.spec.is_iceberg_v3()) {
        true => Format::V3,
        false => Format::V2,
    })
}

/// The first row id of a history without an earlier metadata file, which may have been lost.
///
/// Ids must not be assigned twice. Each snapshot advances both the Delta version and the number of the metadata file, so
/// the ids of a lost history are below this one. A new table starts at 0.
pub(super) fn first_row_id(version: TableVersion, metadata_number: u64) -> u64 {
    let steps = version.0 + metadata_number.saturating_sub(1);
    steps.min(u64::MAX >> (ROW_ID_BITS + 2)) << ROW_ID_BITS
}

/// The warning for a change of the spec that goes back from v3 to v2.
#[must_use]
pub fn downgrade_warning(before: &TableSpec, after: &TableSpec) -> Option<Warning> {
    (before.is_iceberg_v3() && after.iceberg && !after.is_iceberg_v3()).then(replaced)
}

pub(super) fn replaced() -> Warning {
    Warning::new(
        WarningCode::IcebergReplaced,
        "Iceberg cannot go back from version 3 to 2, so its readers get a new table without the earlier snapshots; \
         restart their streams, and recreate the tables that other engines have linked to it",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuilt_history_starts_above_the_lost_ids_and_within_a_long() {
        assert_eq!(first_row_id(TableVersion(0), 1), 0);
        let lost = first_row_id(TableVersion(7), 3) + 10_000_000_000;
        assert!(first_row_id(TableVersion(8), 3) > lost);
        assert!(first_row_id(TableVersion(1 << 40), 1) < 1 << 62);
    }
}
