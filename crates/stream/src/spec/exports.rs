//! How the path of a full export gives its snapshot version and scope.

use arrow::datatypes::DataType;
use chrono::{Datelike, NaiveDate, NaiveTime, Timelike};
use globset::GlobMatcher;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::partitions_above;

use super::rules::Fields;
use super::{invalid, pattern};

/// The settings of a table entry.
#[derive(Clone, Debug, Default)]
pub struct ExportNames {
    /// `version_pattern`: what precedes and follows the version. Without it, the version is the path's first date.
    around: Option<(GlobMatcher, GlobMatcher)>,
    /// `scope_by`: partition directories whose values limit a snapshot.
    scope_by: Vec<String>,
}

/// One snapshot of a landing zone. They sort in the order in which they are applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Export {
    /// Orders versions of any type.
    pub rank: i64,
    pub version: String,
    pub scope: Option<String>,
}

impl ExportNames {
    /// Removes these settings from an entry's fields.
    pub(super) fn take(fields: &mut Fields) -> Result<Option<Self>> {
        let (text, columns) = (fields.remove("version_pattern"), fields.remove("scope_by"));
        if text.is_none() && columns.is_none() {
            return Ok(None);
        }
        let parse = |text: Value| -> Result<_> {
            let parts = text.as_str().and_then(|text| text.split_once("{version}"));
            let (before, after) = parts.ok_or_else(|| {
                invalid("tables: version_pattern: expected a string that contains {version}")
            })?;
            Ok((pattern(before)?, pattern(after)?))
        };
        let scope_by = columns.map(serde_json::from_value).transpose();
        let scope_by: Option<Vec<String>> =
            scope_by.map_err(|_| invalid("tables: scope_by: expected a list of columns"))?;
        Ok(Some(Self {
            around: text.map(parse).transpose()?,
            scope_by: scope_by.unwrap_or_default(),
        }))
    }

    /// The export that a file belongs to, for a table whose versions have this type.
    pub fn export(&self, path: &str, version_type: &DataType) -> Result<Export> {
        let (rank, version) = self.version(path, version_type).ok_or_else(|| {
            let expected = match self.around {
                Some(_) => "a path that matches version_pattern",
                None => "a date in the path as the snapshot version",
            };
            Error::new(
                Code::NullSnapshotVersion,
                format!("{path}: expected {expected}"),
            )
            .with_hint(
                "rename or remove the file, or set version_pattern, such as \"export-{version}.csv\"",
            )
        })?;
        let conditions = self.scope_by.iter().map(|column| condition(path, column));
        let conditions = conditions.collect::<Result<Vec<_>>>()?;
        Ok(Export {
            rank,
            version,
            scope: (!conditions.is_empty()).then(|| conditions.join(" AND ")),
        })
    }

    /// The `column=value` directories of a path that give its version, and no scope.
    pub fn version_columns(&self, path: &str, version_type: &DataType) -> Vec<String> {
        let version = self.version(path, version_type);
        let gives_version = |directory: &&str| {
            self.version(&path.replace(&format!("{directory}/"), ""), version_type) != version
                || Self::default().version(directory, version_type) == version
        };
        let directories = path.rsplit('/').skip(1).filter(gives_version);
        let columns =
            directories.filter_map(|directory| Some(directory.split_once('=')?.0.to_owned()));
        columns
            .filter(|column| !self.scope_by.contains(column))
            .collect()
    }

    fn version(&self, path: &str, version_type: &DataType) -> Option<(i64, String)> {
        let is_digit = |c: char| c.is_ascii_digit();
        let starts = path
            .match_indices(is_digit)
            .map(|(at, _)| path.split_at(at));
        let mut starts = starts.filter(|(before, _)| !before.ends_with(is_digit));
        starts.find_map(|(before, text)| {
            let Some((prefix, suffix)) = &self.around else {
                return Some(dated(text, version_type)?.0);
            };
            // The pattern may omit leading directories.
            let below = before.match_indices('/').map(|(at, _)| &before[at + 1..]);
            below.chain([before]).find(|end| prefix.is_match(end))?;
            let number = numbered(text).filter(|_| version_type.is_integer());
            let mut readings = dated(text, version_type).into_iter().chain(number);
            Some(readings.find(|(_, rest)| suffix.is_match(rest))?.0)
        })
    }
}

/// The SQL condition for a column's partition directory.
fn condition(path: &str, column: &str) -> Result<String> {
    let directories = path.rsplit('/').skip(1);
    let partitions = directories
        .flat_map(|directory| partitions_above("file", format!("{directory}/file").as_ref()));
    for partition in partitions {
        let name = column.replace('`', "``");
        match partition.split_once('=') {
            Some((own, "")) if own == column => return Ok(format!("`{name}` IS NULL")),
            Some((own, value)) if own == column => {
                return Ok(format!("`{name}` = '{}'", value.replace('\'', "''")));
            }
            _ => {}
        }
    }
    let message = format!("{path}: expected a directory {column}=VALUE for scope_by");
    Err(Error::new(Code::InvalidArgument, message).with_hint("move or remove the file"))
}

/// A rank with its version, and the text that follows.
type Reading<'a> = ((i64, String), &'a str);

fn numbered(text: &str) -> Option<Reading<'_>> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: i64 = text[..text.len() - rest.len()].parse().ok()?;
    Some(((number, number.to_string()), rest))
}

/// Reads a leading date. The time counts only for timestamp versions, because a part number can look like one.
fn dated<'a>(text: &'a str, version_type: &DataType) -> Option<Reading<'a>> {
    let (year, rest) = digits(text, 4, &[]).filter(|(year, _)| (1900..2200).contains(year))?;
    let (month, rest) = digits(rest, 2, &["/month=", "-", "_", ".", "/"])?;
    let (day, rest) = digits(rest, 2, &["/day=", "-", "_", ".", "/"])?;
    let date = NaiveDate::from_ymd_opt(year.cast_signed(), month, day)?;
    let (time, after_time) = time_of_day(rest).unwrap_or((NaiveTime::MIN, rest));
    if after_time.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let number = i64::from(date.year()) * 10_000 + i64::from(month * 100 + day);
    Some(match version_type {
        DataType::Timestamp(..) => {
            let rank = number * 100_000 + i64::from(time.num_seconds_from_midnight());
            ((rank, format!("{date}T{time}")), after_time)
        }
        _ if version_type.is_integer() => ((number, number.to_string()), rest),
        _ => ((number, date.to_string()), rest),
    })
}

/// Reads a time that follows a date. Minutes and seconds are optional only where it cannot be a part number.
fn time_of_day(text: &str) -> Option<(NaiveTime, &str)> {
    let is_marked = text.starts_with('T') || text.starts_with("/hour=");
    let (hour, mut rest) = digits(text, 2, &["/hour=", "T", " ", "-", "_", "/"])?;
    let mut parts = [0; 2];
    for part in &mut parts {
        match digits(rest, 2, &["/minute=", ":", "%3A", "-", "_", "."]) {
            Some(next) => (*part, rest) = next,
            None if is_marked => break,
            None => return None,
        }
    }
    let time = NaiveTime::from_hms_opt(hour, parts[0], parts[1])?;
    (!rest.starts_with(|c: char| c.is_ascii_digit())).then_some((time, rest))
}

/// A number of so many digits, after at most one of the separators.
fn digits<'a>(text: &'a str, count: usize, separators: &[&str]) -> Option<(u32, &'a str)> {
    let mut stripped = separators.iter().filter_map(|own| text.strip_prefix(own));
    let (number, rest) = stripped.next().unwrap_or(text).split_at_checked(count)?;
    let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
    Some((number.parse().ok().filter(|_| is_number)?, rest))
}
