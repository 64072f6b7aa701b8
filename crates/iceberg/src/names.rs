//! Paths below a table's root.
//!
//! Metadata files are numbered without gaps. Every other file carries the number of the metadata file that first
//! references it, so vacuum can tell orphans from the files of a running publication without a clock.

use tidegate_change::Digest;
use tidegate_delta::SidePath;

/// Directory of the metadata files, where readers look for them.
pub(crate) const METADATA_DIRECTORY: &str = "metadata";
/// The number of a recent metadata file.
pub(crate) const HINT: &str = "metadata/version-hint.text";
/// Directory of all other files. Spark's `VACUUM` skips it.
pub(crate) const FILES_DIRECTORY: &str = SidePath::Iceberg.name();
/// The directories that publication writes to.
pub const DIRECTORIES: [&str; 2] = [METADATA_DIRECTORY, FILES_DIRECTORY];
/// What each kind of catalog was last told. Unity Catalog's entry outlives the Iceberg files.
pub(crate) const GLUE: &str = "_tidegate/iceberg/glue.json";
pub(crate) const ICEBERG_REST: &str = "_tidegate/iceberg/rest.json";
pub(crate) const UNITY: &str = SidePath::Unity.name();
/// The directories of the lake that may have copies of the metadata files.
pub(crate) const ENTRY_DIRECTORIES: &str = SidePath::IcebergLocations.name();
/// Why a publication last failed.
pub(crate) const FAILURE: &str = "_tidegate/iceberg/failure.json";

pub(crate) fn metadata(number: u64) -> String {
    format!("{METADATA_DIRECTORY}/v{number}.metadata.json")
}

/// The number in the path or URL of a metadata file.
pub(crate) fn metadata_number(path: &str) -> Option<u64> {
    let name = file_name(path).strip_prefix('v')?;
    name.strip_suffix(".metadata.json")?.parse().ok()
}

/// Whether a path below a table's root is one that publication writes outside `_tidegate`.
#[must_use]
pub fn is_metadata_file(path: &str) -> bool {
    path == HINT || metadata_number(path).is_some_and(|number| metadata(number) == path)
}

/// How the names of a table's copied metadata files end. It identifies the table by its URL, in any directory.
pub(crate) fn copy_suffix(table_url: &str) -> String {
    let digest = Digest::of(table_url.as_bytes()).to_string();
    // Some engines expect the form of a UUID.
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digest[group]);
    format!("-{}.metadata.json", groups.join("-"))
}

/// The path of a copied metadata file below an entry's location.
pub(crate) fn copy(number: u64, table_url: &str) -> String {
    format!("{METADATA_DIRECTORY}/{number:05}{}", copy_suffix(table_url))
}

/// The number in the path or URL of such a copy, if it is of this table.
pub(crate) fn copy_number(path: &str, table_url: &str) -> Option<u64> {
    file_name(path)
        .strip_suffix(&copy_suffix(table_url))?
        .parse()
        .ok()
}

/// A file of the snapshot with this number and id.
pub(crate) fn file(number: u64, snapshot_id: i64, name: &str) -> String {
    format!("{FILES_DIRECTORY}/{number}-{snapshot_id:016x}-{name}")
}

/// The number in the path or URL of such a file.
pub(crate) fn file_number(path: &str) -> Option<u64> {
    file_name(path).split_once('-')?.0.parse().ok()
}

/// The path below the root of such a file, also if its URL has an earlier location of the table.
pub(crate) fn file_of_url(url: &str) -> String {
    format!("{FILES_DIRECTORY}/{}", file_name(url))
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
