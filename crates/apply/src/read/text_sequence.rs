//! Warns when inference makes a sequence column a string, which orders `"10"` before `"9"` and ignores time zones.

use arrow::datatypes::DataType;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{TableSpec, Warning, WarningCode};

const MESSAGE: &str = "the sequence was inferred as a string and compares as text, so numbers of different lengths and \
    times in different zones or formats are misordered; create the table again with a timestamp or number \
    type for this column, or acknowledge this warning if its text is in order";

/// A warning for each sequence column that is a string without being declared as one.
pub(super) fn warnings(resolved: &ResolvedSpec) -> impl Iterator<Item = Warning> {
    let spec = &resolved.spec;
    let is_declared = move |name: &str| {
        spec.schema.iter().flatten().any(|own| own.name == name)
            && !spec
                .properties
                .contains_key(&TableSpec::inferred_property(name))
    };
    let is_string = |name: &str| {
        let mut columns = resolved.columns.iter().map(|own| &own.column);
        columns.any(|own| own.name == name && matches!(own.data_type(), Ok(DataType::Utf8)))
    };
    let names = spec.sequence_by.iter().flat_map(|by| by.names());
    names
        .filter(move |name| is_string(name) && !is_declared(name))
        .map(|name| Warning::new(WarningCode::TextSequence, MESSAGE).in_column(name))
}
