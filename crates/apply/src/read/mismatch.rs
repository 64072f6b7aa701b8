//! Explains a file that failed because it is in another change format than its table's.

use std::fs::File;
use std::path::Path;

use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Kind, TableSpec};
use tidegate_decode::{Input, detect_input};

use super::NumberedSource;
use crate::work::{SourceFile, SourceInput};

/// A hint that names the format a source looks like. None if that is the table's own, or cannot be detected: the
/// original failure is reported either way.
pub(super) fn format_hint(
    spec: &TableSpec,
    source: &SourceFile,
    scratch: Option<&Path>,
) -> Option<String> {
    let input = match &source.input {
        SourceInput::Rows(_) => return None,
        SourceInput::Bytes(bytes) => Input::Bytes(bytes.clone()),
        SourceInput::Object(object) => Input::File(File::open(object.fetch().ok()?).ok()?),
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            Input::File(path.is_file().then(|| File::open(path))?.ok()?)
        }
    };
    let found = detect_input(&source.name, input, scratch).ok()?;
    let (own, other) = (spec.source.format, found.source.format);
    let reads = |name: &str| {
        spec.apply_as_deletes
            .as_ref()
            .is_some_and(|sql| sql.contains(name))
    };
    let is_plausible = match (own, other) {
        // A flat spec can interpret these rows itself.
        (SourceFormat::Flat, SourceFormat::Dms) => reads("Op"),
        (SourceFormat::Flat, SourceFormat::DebeziumFlat | SourceFormat::SqlServerCdc) => {
            reads("__")
        }
        (SourceFormat::Flat | SourceFormat::Dms | SourceFormat::Delta, SourceFormat::Flat) => true,
        (SourceFormat::Envelope, SourceFormat::Flat) if spec.source.after_field.is_some() => true,
        (_, SourceFormat::Flat) => !found.has_records,
        _ => false,
    };
    (own != other && !is_plausible).then(|| {
        format!("this file looks like format {other}, but the table's source.format is {own}; `tidegate init FILE` prints a spec for it")
    })
}

/// Replaces the hint of an error that the input caused.
pub(super) fn explained(error: Error, hint: impl FnOnce() -> Option<String>) -> Error {
    let is_unexplained =
        matches!(error.kind(), Kind::Invalid | Kind::Unsupported) && error.remedy().is_none();
    match is_unexplained.then(hint).flatten() {
        Some(hint) => error.with_hint(hint),
        None => error,
    }
}

/// Explains a column that events lack by the format of the source that the error names.
pub(super) fn explain_missing_column(
    error: Error,
    spec: &TableSpec,
    sources: &[NumberedSource<'_>],
    scratch: Option<&Path>,
) -> Error {
    if error.code() != Code::UnknownColumn {
        return error;
    }
    let message = error.to_string();
    let named = sources
        .iter()
        .find(|own| message.contains(&format!(" {} ", own.source.name)));
    explained(error, || format_hint(spec, named?.source, scratch))
}
