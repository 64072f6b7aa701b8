//! The column `_metadata`, which describes the file of a row.

use std::path::Path;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field};
use arrow::temporal_conversions::timestamp_ms_to_datetime;
use serde_json::json;
use tidegate_apply::{FileStamp, SourceFile, SourceInput};
use tidegate_change::{Error, Result, json, types};

use super::FileOptions;
use crate::error::unsupported;
use crate::syntax::MODIFICATION_TIME;

pub(super) fn data_type() -> DataType {
    let fields = [
        ("file_path", DataType::Utf8),
        ("file_name", DataType::Utf8),
        ("file_size", DataType::Int64),
        ("file_block_start", DataType::Int64),
        ("file_block_length", DataType::Int64),
        (MODIFICATION_TIME, types::timestamp_utc()),
    ];
    let fields = fields
        .into_iter()
        .map(|(name, own)| Field::new(name, own, true));
    DataType::Struct(fields.collect())
}

/// Whether the files are copies of objects.
pub(super) fn is_remote(options: &FileOptions) -> bool {
    options.path.contains("://") && !options.path.starts_with("file://")
}

/// The URL of a file.
pub(super) fn url(file: &SourceFile, options: &FileOptions) -> String {
    let base = options.path.trim_end_matches('/');
    match &file.input {
        SourceInput::Path(path) | SourceInput::Shared(path) if !is_remote(options) => {
            let absolute = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            format!("file:{}", absolute.display())
        }
        _ if base
            .strip_suffix(&file.name)
            .is_some_and(|own| own.ends_with('/')) =>
        {
            base.to_owned()
        }
        _ => format!("{base}/{}", file.name),
    }
}

/// The value for one file.
pub(super) fn value(file: &SourceFile, options: &FileOptions) -> Result<ArrayRef> {
    let look = |path: &Path| FileStamp::of(path).map_err(|e| Error::io(&file.name, e));
    let (stamp, bytes) = match (&file.input, file.stamp) {
        (_, Some(stamp)) => (Some(stamp), None),
        (SourceInput::Path(path) | SourceInput::Shared(path), None) => (look(path)?, None),
        (SourceInput::Object(object), None) => (None, Some(object.version().bytes)),
        (SourceInput::Bytes(_) | SourceInput::Rows(_), None) => (None, file.input.bytes()),
    };
    let bytes = bytes.or_else(|| stamp.map(|stamp| stamp.bytes));
    let time =
        stamp.and_then(|own| timestamp_ms_to_datetime((own.modified_ns / 1_000_000).cast_signed()));
    if time.is_none() && options.needs_modification_time {
        return Err(
            unsupported(&format!("{MODIFICATION_TIME} of objects outside of a flow"))
                .with_hint("read them with STREAM read_files(...) in a streaming table"),
        );
    }
    let members = json!({
        "file_path": url(file, options),
        "file_name": file.name.rsplit('/').next(),
        "file_size": bytes,
        "file_block_start": 0,
        "file_block_length": bytes,
        MODIFICATION_TIME: time.map(|time| time.and_utc().to_rfc3339()),
    });
    json::scalar(&data_type(), &members)
}
