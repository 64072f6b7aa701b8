//! What tells one file from another, apart from its name and its content.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use xxhash_rust::xxh3::xxh3_64;

/// Where a submitted file came from, as hashes. A member is 0 if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileTrace {
    /// The hash of its absolute path, or of its key in a bucket.
    pub path: u64,
    /// The hash of its inode and creation time, which a rename keeps. File systems reuse an inode at once, so that alone
    /// proves nothing. A file with several links has none, because its earlier name may still exist.
    pub birth: u64,
}

impl FileTrace {
    /// The trace of a local file; None if that is a pipe or cannot be examined.
    #[must_use]
    pub fn of_file(path: &Path) -> Option<Self> {
        let metadata = std::fs::metadata(path).ok().filter(Metadata::is_file)?;
        let created = metadata.created().or_else(|_| metadata.modified()).ok();
        let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let birth = created
            .filter(|_| metadata.nlink() == 1)
            .map(|time| format!("{} {}", metadata.ino(), time.as_nanos()));
        let absolute = std::path::absolute(path).ok()?;
        Some(Self {
            path: xxh3_64(absolute.as_os_str().as_encoded_bytes()),
            birth: birth.map_or(0, |text| xxh3_64(text.as_bytes())),
        })
    }

    /// The trace of an object.
    #[must_use]
    pub fn of_key(key: &str) -> Self {
        Self {
            path: xxh3_64(key.as_bytes()),
            birth: 0,
        }
    }

    /// The reverse of [`fmt::Display`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (path, birth) = text.split_once('-')?;
        Some(Self {
            path: u64::from_str_radix(path, 16).ok()?,
            birth: u64::from_str_radix(birth, 16).ok()?,
        })
    }
}

impl fmt::Display for FileTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.path, self.birth)
    }
}

/// Whether the name of a directory is a number, as in `2026/03/01`, or contains a year and a month, as in
/// `run-2026-03-01`, `load_20260301` and `01.03.2026`. The random name of a temporary directory does neither.
#[must_use]
pub fn is_dated(directory: &str) -> bool {
    let is_year =
        |text: &str| text.len() == 4 && (text.starts_with("19") || text.starts_with("20"));
    let is_month = |text: &str| text.len() <= 2 && matches!(text.parse::<u8>(), Ok(1..=12));
    let is_short = |text: &str| (1..=2).contains(&text.len());
    let numbers = Vec::from_iter(directory.split(|c: char| !c.is_ascii_digit()));
    let is_compact = |text: &&str| text.len() >= 6 && is_year(&text[..4]) && is_month(&text[4..6]);
    let is_pair = |pair: &[&str]| {
        (is_year(pair[0]) && is_month(pair[1])) || (is_short(pair[0]) && is_year(pair[1]))
    };

    let is_number = |c: char| c.is_ascii_digit() || "-_.:".contains(c);
    (directory.starts_with(|c: char| c.is_ascii_digit()) && directory.chars().all(is_number))
        || numbers.iter().any(is_compact)
        || numbers.windows(2).any(is_pair)
}

/// The `column=value` and dated directories of a path above a file's name, outermost first.
#[must_use]
pub fn directories_above<'a>(name: &str, path: &'a Path) -> Vec<&'a str> {
    let parts = path.iter().rev().filter(|_| path.ends_with(name));
    let above = parts
        .skip(name.split('/').count())
        .take_while(|part| *part != "..")
        .filter_map(|part| part.to_str());
    let mut directories = Vec::from_iter(above.filter(|part| part.contains('=') || is_dated(part)));
    directories.reverse();
    directories
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_and_dates_are_dated_directories() {
        for name in [
            "2026",
            "03",
            "2026-03-01",
            "run-2026-03",
            "load_20260301T10",
            "01.03.2026",
            "d1-3-2026",
        ] {
            assert!(is_dated(name), "{name}");
        }
        for name in [
            "landing",
            "tmp8cm0ux85",
            "pytest-12",
            "v2",
            "test_2026",
            ".",
            "-",
        ] {
            assert!(!is_dated(name), "{name}");
        }
    }

    #[test]
    fn the_directories_above_a_name_are_those_that_tell_files_apart() {
        let path = Path::new("/data/2026/in/region=eu/x/a.csv");
        assert_eq!(directories_above("x/a.csv", path), ["2026", "region=eu"]);
        assert!(directories_above("b.csv", path).is_empty());
    }

    #[test]
    fn a_trace_survives_its_text() {
        let trace = FileTrace {
            path: 7,
            birth: u64::MAX,
        };
        assert_eq!(FileTrace::parse(&trace.to_string()), Some(trace));
    }
}
