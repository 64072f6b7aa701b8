//! What a file's path means: marker files, and Hive partition directories such as `day=2026-05-01/`.

use std::path::Path;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

/// Whether a file below a source directory or prefix holds data; `path` is relative to that source.
///
/// As in Spark, names that start with `.` or `_` are skipped, except for partition directories and
/// names such as `_airbyte_raw_users.csv`.
#[must_use]
pub fn is_data_file(path: &str) -> bool {
    !path.split('/').any(|part| {
        part.is_empty()
            || part.starts_with('.')
            || (part.starts_with('_') && !part.contains('=') && !has_data_extension(part))
            || part.ends_with("_$folder$")
            || part.ends_with("._COPYING_")
            || is_sink_sidecar(part)
    })
}

/// Whether a file holds the keys or headers that Kafka's S3 sink stores beside a file of values, such as
/// `orders+0+0000000042.keys.json`.
pub(crate) fn is_sink_sidecar(name: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let name = name.rsplit('/').next().unwrap_or(name);
    [".keys.", ".headers."].iter().any(|kind| {
        let Some((stem, _)) = name.rsplit_once(kind) else {
            return false;
        };
        // The delimiter is configurable, and the offset is padded to ten digits.
        let rest = stem.trim_end_matches(is_digit);
        let is_offset =
            stem.len() - rest.len() >= 10 || (rest.len() < stem.len() && rest.ends_with('+'));
        is_offset
            && rest
                .trim_end_matches(|c: char| c.is_ascii_punctuation())
                .ends_with(is_digit)
    })
}

/// Markers have no extension, or `.json`.
fn has_data_extension(name: &str) -> bool {
    let name = name.trim_end_matches(".gz").trim_end_matches(".zst");
    [".csv", ".tsv", ".jsonl", ".ndjson", ".parquet", ".avro"]
        .iter()
        .any(|extension| name.ends_with(extension))
}

/// The partition directories of a local file that are above its name in the batch, as `name=value`.
#[must_use]
pub fn partitions_above(name: &str, path: &Path) -> Vec<String> {
    let above = path_values(name, Some(path))
        .into_iter()
        .filter(|directory| !directory.is_in_name);
    above
        .map(|directory| {
            format!(
                "{}={}",
                directory.name,
                directory.value.as_deref().unwrap_or_default()
            )
        })
        .collect()
}

/// A column value given by a directory name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PathValue {
    pub(crate) name: String,
    pub(crate) value: Option<Arc<str>>,
    /// Whether the directory is below the named source. Directories above it only fill existing columns.
    pub(crate) is_in_name: bool,
}

/// The partition values of a file, innermost first. `path` is its full local path, if it has one.
pub(crate) fn path_values(name: &str, path: Option<&Path>) -> Vec<PathValue> {
    let below = name
        .rsplit('/')
        .skip(1)
        .filter_map(|part| parse(part, true));
    let parts = path
        .filter(|path| path.ends_with(name))
        .into_iter()
        .flat_map(|path| path.iter().rev());
    let above = parts
        .skip(name.split('/').count())
        .map_while(|part| parse(part.to_str()?, false));
    below.chain(above).collect()
}

fn parse(directory: &str, is_in_name: bool) -> Option<PathValue> {
    let (name, value) = directory
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())?;
    Some(PathValue {
        name: unescape(name),
        value: (!value.is_empty() && value != NULL_PARTITION).then(|| unescape(value).into()),
        is_in_name,
    })
}

fn unescape(text: &str) -> String {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map_or_else(|_| text.to_owned(), String::from)
}
