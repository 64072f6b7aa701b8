//! How a table moves between Iceberg's format versions. Pure.
//!
//! An upgrade continues the table: its first snapshot assigns row ids and replaces the position deletes. Iceberg has no
//! downgrade, so a table that goes back starts a new history.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::SPEC_DOMAIN;

use crate::format::metadata::Format;

/// Far more rows than a table can publish in a millisecond. The ids still fit a `long` for 139 years.
const ROW_IDS_PER_MS: u64 = 1 << 20;

pub(super) fn format_of(snapshot: &TableSnapshot) -> Result<Format> {
    let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
    Ok(match resolved.is_some_and(|own| own.spec.is_iceberg_v3()) {
        true => Format::V3,
        false => Format::V2,
    })
}

/// The first row id of a history without an earlier metadata file, which may have been lost.
///
/// Ids must not be assigned twice, and only the clock survives every loss. They follow the table's age faster than
/// snapshots can use them, so the ids of a lost history are below this one. A table's first version starts at 0.
pub(super) fn first_row_id(version: TableVersion, age_ms: i64) -> u64 {
    match version {
        TableVersion(0) => 0,
        _ => age_ms.clamp(0, 1 << 42).cast_unsigned() * ROW_IDS_PER_MS,
    }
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
        assert_eq!(first_row_id(TableVersion(0), 500), 0);
        let lost = first_row_id(TableVersion(7), 5_000) + 10_000_000_000;
        assert!(first_row_id(TableVersion(7), 65_000) > lost);
        assert!(first_row_id(TableVersion(7), i64::MAX) <= 1 << 62);
    }
}
