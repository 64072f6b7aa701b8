//! Warnings for commits that lock out some readers.

use tidegate_change::{Warning, WarningCode, Warnings};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::Action;

/// Reader features that a batch can enable, with their effect.
const FEATURES: [(&str, &str); 3] = [
    (
        "typeWidening",
        "delta-rs and Polars cannot read the table now, and if the column gained fractions, DuckDB can lose rows until \
         compaction has rewritten the files; to avoid this, declare the wider type when creating a table",
    ),
    ("columnMapping", "Polars cannot read the table now"),
    (
        "timestampNtz",
        "current Spark, delta-rs, DuckDB and Polars support it, but older readers may not",
    ),
];

/// Warns of the reader features that the actions enable on a table that may already have readers.
pub(crate) fn report_reader_features(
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
                    WarningCode::ReaderFeature,
                    format!("this batch enabled the Delta reader feature {name}: {effect}"),
                ));
            }
        }
    }
}
