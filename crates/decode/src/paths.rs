//! What a file's path means: markers, unfinished files, numbered parts, and Hive partition directories such as `day=2026-05-01/`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use crate::FileFormat;

const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";
/// The file with which Spark and Hadoop end a directory.
pub const SUCCESS_MARKER: &str = "_SUCCESS";
/// The directory in which they write its files.
pub const STAGING_DIRECTORY: &str = "_temporary";
/// Suffixes that uploaders give to files in progress.
const TEMPORARY: [&str; 8] = [
    ".tmp",
    ".temp",
    ".part",
    ".partial",
    ".filepart",
    ".inprogress",
    ".crdownload",
    "._copying_",
];
const COMPRESSED: [&str; 4] = [".gz", ".gzip", ".zst", ".zstd"];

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

/// Whether a file below a source is still being written, by its own name or that of a directory.
///
/// Some writers hide a part until it is complete, as in `.a.csv.tmp`. Other hidden files, such as `.notes.tmp`, are no parts.
#[must_use]
pub fn is_unfinished(path: &str) -> bool {
    let (directories, name) = path.rsplit_once('/').unwrap_or(("", path));
    for directory in directories.split('/').filter(|part| !part.is_empty()) {
        // `tpch.part` is a table, and `host=a.tmp` is a partition.
        let is_name = directory.contains('=') || directory.ends_with(".part");
        if directory == STAGING_DIRECTORY || (!is_name && finished_name(directory) != directory) {
            return true;
        }
        if !is_data_file(directory) {
            return false;
        }
    }
    let finished = finished_name(name);
    finished != name
        && (is_data_file(finished)
            || has_data_extension(finished)
            || FileFormat::from_name(finished).is_some()
            || finished.trim_start_matches(['.', '_']).starts_with("part-"))
}

/// The name that a file will probably have once it is written.
#[must_use]
pub fn finished_name(name: &str) -> &str {
    without_suffix(name, &TEMPORARY)
}

/// A name without the suffix of its compression.
#[must_use]
pub fn uncompressed_name(name: &str) -> &str {
    without_suffix(name, &COMPRESSED)
}

/// A form of a name in which `part-9` sorts before `part-10`: each number is padded to one width.
#[must_use]
pub fn numbers_by_value(name: &str) -> Vec<u8> {
    const WIDTH: usize = 20;
    let mut key = Vec::new();
    for run in name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit())
    {
        if run.first().is_some_and(u8::is_ascii_digit) {
            key.extend(std::iter::repeat_n(b'0', WIDTH.saturating_sub(run.len())));
        }
        key.extend(run);
    }
    key
}

/// Whether a file's size shows that it is empty, or allows for that if it is compressed.
#[must_use]
pub fn looks_empty(name: &str, bytes: u64) -> bool {
    bytes == 0 || (bytes <= 64 && uncompressed_name(name) != name)
}

fn without_suffix<'a>(name: &'a str, suffixes: &[&str]) -> &'a str {
    let strip = |suffix: &&str| {
        let (start, end) = name.split_at_checked(name.len().checked_sub(suffix.len())?)?;
        end.eq_ignore_ascii_case(suffix).then_some(start)
    };
    suffixes.iter().find_map(strip).unwrap_or(name)
}

/// Describes the first series such as `orders-00001-of-00003.csv` that has fewer files than its names specify. A gap in
/// plain part numbers shows nothing, because Spark writes no file for an empty partition.
pub fn missing_parts<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let mut counts = BTreeMap::<_, usize>::new();
    for series in names.into_iter().filter_map(part_series) {
        *counts.entry(series).or_default() += 1;
    }
    let ((prefix, total), found) = counts
        .into_iter()
        .find(|((_, total), found)| found < total)?;
    Some(format!("only {found} of the {total} parts {prefix}*"))
}

/// For a file that is named `PREFIX1-of-3`, its path before the part number, and the number of parts.
#[must_use]
pub fn part_series(name: &str) -> Option<(&str, usize)> {
    let (before, after) = name
        .rsplit_once("-of-")
        .or_else(|| name.rsplit_once("_of_"))?;
    let prefix = before.trim_end_matches(|c: char| c.is_ascii_digit());
    let number = &before[prefix.len()..];
    let total = after.split(['.', '-', '_']).next()?;
    if after.contains('/') {
        return None;
    }
    // Neither holds for `week-07-of-2026`.
    let is_padded = number.len() == total.len() && total.starts_with('0');
    let is_part = is_padded || prefix.trim_end_matches(['-', '_']).ends_with("part");
    Some((prefix, total.parse().ok().filter(|_| is_part)?))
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
    let name = uncompressed_name(name);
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

/// The names and values of the partition directories in a file's name, outermost first.
pub fn partitions_below(name: &str) -> impl Iterator<Item = (String, Option<Arc<str>>)> {
    let directories = path_values(name, None).into_iter().rev();
    directories.map(|directory| (directory.name, directory.value))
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
        .take_while(|part| *part != "..")
        .filter_map(|part| parse(part.to_str()?, false));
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
