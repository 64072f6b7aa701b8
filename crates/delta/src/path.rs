//! File paths in the log: hive-style partition directories, and the URL encoding of `add.path`.
//!
//! Both escape with `%`: the directory name on storage holds hive escapes, and the log encodes that
//! name once more (Delta protocol: "Add File and Remove File").

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tidegate_change::{Error, Result};

/// Directory of the NULL partition.
pub const NULL_PARTITION: &str = "__HIVE_DEFAULT_PARTITION__";

/// Characters that hive escapes in partition directories, control characters apart.
const HIVE_ESCAPED: &str = "\"#%'*/:=?\\\u{7f}{[]^";

/// The bytes that the log escapes in a path.
const LOG_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'=');

/// The directory of partition values: `a=1/b=x%3Ay/`, empty without partition columns.
#[must_use]
pub fn partition_directory<'a>(
    values: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> String {
    directory_of(values, '=', hive_escape)
}

/// As [`partition_directory`], with `_` for every character that a URL would escape: Iceberg readers disagree on how to
/// decode paths. The name is `column-value`, because Polars would take that inexact value from `column=value`.
pub(crate) fn plain_partition_directory<'a>(
    values: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> String {
    let plain = |c: char| match c.is_ascii_alphanumeric() || ".-".contains(c) {
        true => c,
        false => '_',
    };
    directory_of(values, '-', |text, out| out.extend(text.chars().map(plain)))
}

fn directory_of<'a>(
    values: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    separator: char,
    escape: impl Fn(&str, &mut String),
) -> String {
    let mut directory = String::new();
    for (column, value) in values {
        escape(column, &mut directory);
        directory.push(separator);
        match value {
            None | Some("") => directory.push_str(NULL_PARTITION),
            Some(value) => escape(value, &mut directory),
        }
        directory.push('/');
    }
    directory
}

fn hive_escape(text: &str, out: &mut String) {
    for c in text.chars() {
        if c.is_ascii_control() || HIVE_ESCAPED.contains(c) {
            let _ = write!(out, "%{:02X}", u32::from(c));
        } else {
            out.push(c);
        }
    }
}

/// A relative storage path as the log writes it.
#[must_use]
pub fn encode(relative: &str) -> String {
    utf8_percent_encode(relative, LOG_ESCAPED).to_string()
}

/// The storage path that a path of the log names; the inverse of [`encode`].
///
/// # Errors
/// `CORRUPT` for broken escapes, and for absolute paths, which Tidegate's tables never hold.
pub fn decode(encoded: &str) -> Result<String> {
    let damaged = || {
        Error::corrupt(format!(
            "path {encoded}: expected a URL-encoded relative path"
        ))
    };
    // The library would keep a broken escape as it is.
    let has_whole_escapes = encoded.split('%').skip(1).all(|rest| {
        matches!(rest.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit())
    });
    if !has_whole_escapes || encoded.starts_with('/') || encoded.contains("://") {
        return Err(damaged());
    }

    let decoded = percent_decode_str(encoded).decode_utf8();
    decoded.map(String::from).map_err(|_| damaged())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_escaped_for_hive_and_then_for_the_log() {
        let directory = partition_directory([("c d", Some("a:b/c%é")), ("n", None)]);
        assert_eq!(directory, "c d=a%3Ab%2Fc%25é/n=__HIVE_DEFAULT_PARTITION__/");
        let encoded = encode(&directory);
        assert_eq!(
            encoded,
            "c%20d=a%253Ab%252Fc%2525%C3%A9/n=__HIVE_DEFAULT_PARTITION__/"
        );
        assert_eq!(decode(&encoded).unwrap(), directory);
    }

    #[test]
    fn plain_directories_need_no_encoding() {
        let directory = plain_partition_directory([("c d", Some("a:b/c%é-1.5")), ("n", None)]);
        assert_eq!(directory, "c_d-a_b_c__-1.5/n-__HIVE_DEFAULT_PARTITION__/");
        assert_eq!(encode(&directory), directory);
    }

    #[test]
    fn broken_and_absolute_paths_are_damage() {
        for path in [
            "a%",
            "a%2",
            "a%zz",
            "a%%41",
            "%ff",
            "/etc/passwd",
            "s3://bucket/x",
        ] {
            assert!(decode(path).is_err(), "{path}");
        }
    }
}
