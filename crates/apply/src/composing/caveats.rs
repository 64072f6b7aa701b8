//! Side effects of schema evolution and value conversion that only show once the batch is merged.

use tidegate_change::{Code, Counters, Error, Result, Warning, Warnings};
use tidegate_decode::SEQUENCE_TRUNCATED;
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{Action, DomainMetadata};

use crate::read::settle::Settled;

/// Reader features that a batch can enable, with their effect.
const FEATURES: [(&str, &str); 3] = [
    (
        "typeWidening",
        "delta-rs and Polars cannot read the table now; to avoid this, declare the wider type when creating a table",
    ),
    ("columnMapping", "Polars cannot read the table now"),
    (
        "timestampNtz",
        "current Spark, delta-rs, DuckDB and Polars support it, but older readers may not",
    ),
];

/// Warns of the reader features that the actions enable on a table that may already have readers.
pub(super) fn report_reader_features(
    before: &TableSnapshot,
    actions: &[Action],
    warnings: &mut Warnings,
) {
    let has = |features: &Option<Vec<String>>, name: &str| {
        features.iter().flatten().any(|feature| feature == name)
    };
    for action in actions {
        let Action::Protocol(protocol) = action else {
            continue;
        };
        for (name, effect) in FEATURES {
            let is_harmless = name == "timestampNtz" && before.files.is_empty();
            if has(&protocol.reader_features, name)
                && !has(&before.protocol.reader_features, name)
                && !is_harmless
            {
                warnings.push(Warning::new(
                    "READER_FEATURE",
                    format!("this batch enabled the Delta reader feature {name}: {effect}"),
                ));
            }
        }
    }
}

/// Present once a table has stored a sequence without its digits beyond microseconds.
const TRUNCATED: &str = "tidegate.truncated";

/// Fails a batch with ties if the table's sequence was ever truncated, since the dropped digits may have ordered
/// those events. Returns the action that records the first truncation.
pub(super) fn check_truncated_sequence(
    before: &TableSnapshot,
    settled: &Settled,
    counters: &Counters,
    tie: Option<&str>,
) -> Result<Option<Action>> {
    let (spec, warnings) = (
        &settled.resolved.spec,
        settled.counts.warnings.clone().into_vec(),
    );
    let was_truncated = before.domains.contains_key(TRUNCATED);
    let is_truncated = was_truncated
        || warnings
            .iter()
            .any(|warning| warning.code == SEQUENCE_TRUNCATED);
    let Some(column) = spec
        .sequence_by
        .as_ref()
        .and_then(|by| by.names().last())
        .filter(|_| is_truncated)
    else {
        return Ok(None);
    };
    if counters.ties == 0 {
        return Ok((!was_truncated)
            .then(|| Action::Domain(DomainMetadata::set(TRUNCATED, "{}".to_owned()))));
    }
    let position = tie
        .map(|position| format!("{position}, "))
        .unwrap_or_default();
    let message = format!(
        "table {}: {position}sequence column {column}: two events of one key fall in the same microsecond, so truncation could reorder them",
        spec.name
    );
    Err(Error::new(Code::InvalidValue, message)
        .with_hint("remove the older event, or use a table that declares the column as string, which keeps all digits"))
}
