//! The options of `read_files` and `cloud_files`. Pure.

use std::sync::Arc;

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::variant::has_variant;
use tidegate_change::{Result, types};

use crate::error::{invalid, unsupported};
use crate::names::RESCUED_DATA;
use crate::settings::FileRules;
use crate::sources::FEED_COLUMNS;
use crate::syntax::types::parse_schema;
use crate::syntax::{METADATA, MODIFICATION_TIME, described_columns};

/// Names a column for malformed records, which well-formed files have only if their schema declares it.
const CORRUPT_RECORD: &str = "columnnameofcorruptrecord";

const FEED_PREFIX: &str = "_exported";

/// Options for how Databricks finds files, sizes batches and keeps state. They do not change the rows.
const WITHOUT_EFFECT: [&str; 19] = [
    "backfillinterval",
    "checkpointlocation",
    "compression",
    "fetchparallelism",
    "ignoremissingfiles",
    "maxbytespertrigger",
    "maxcharspercolumn",
    "maxcolumns",
    "maxfilespertrigger",
    "mergeschema",
    "multiline",
    "queueurl",
    "region",
    "schemalocation",
    "useincrementallisting",
    "usemanagedfileevents",
    "usenotifications",
    "usestrictglobber",
    "validateoptions",
];

/// Spark's name for a first column that has none.
pub(super) const UNNAMED_COLUMN: &str = "_c0";

/// Options with the value that describes what always happens.
const ALWAYS: [(&str, &str); 9] = [
    ("ignorecorruptfiles", "false"),
    ("ignoreleadingwhitespace", "false"),
    ("ignoretrailingwhitespace", "false"),
    ("includeexistingfiles", "true"),
    ("linesep", "\n"),
    ("quote", "\""),
    ("readercasesensitive", "false"),
    ("recursivefilelookup", "true"),
    ("timezone", "utc"),
];

/// What happens to a record that does not fit the columns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Mode {
    #[default]
    Fail,
    /// A value of another type is NULL.
    Permissive,
    Drop,
}

/// What happens to a column that appears after the first run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum NewColumns {
    #[default]
    Add,
    Ignore,
    Fail,
}

/// How files are read. A flow stores this with its query.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FileOptions {
    /// The file, directory or prefix.
    pub(crate) path: String,
    /// A pattern for the files below `path`.
    pub(crate) include: Option<String>,
    /// Further patterns, which the files of `include` must match too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) also_include: Vec<String>,
    pub(crate) format: Option<String>,
    /// Whether each line is a row with one string.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_lines: bool,
    /// Names and types of the known columns.
    pub(crate) columns: Vec<(String, String)>,
    /// Whether other columns are ignored instead of inferred.
    pub(crate) is_fixed: bool,
    /// Whether the only column is the whole record, as a variant.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_single_variant: bool,
    /// Fields of a table spec's `source`.
    pub(super) source: Map<String, Value>,
    pub(super) mode: Mode,
    pub(super) new_columns: NewColumns,
    /// The name of the column for values that fit no other.
    pub(super) rescued: Option<String>,
    /// Whether the columns of JSON and CSV are strings, unless they are declared.
    pub(super) infers_strings: bool,
    pub(super) infers_json_timestamps: bool,
    pub(super) date_format: Option<String>,
    pub(super) timestamp_format: Option<String>,
    /// Whether CSV values lose their leading and their trailing spaces.
    pub(super) trims: [bool; 2],
    pub(super) has_metadata: bool,
    pub(super) needs_modification_time: bool,
    #[serde(skip_serializing_if = "FileRules::is_default")]
    pub(crate) rules: FileRules,
    /// It belongs to the pipeline of a stream, and not to its query.
    #[serde(skip)]
    pub(crate) allows_overwrites: Option<bool>,
    /// The columns whose types the statement declares. Only the table of a flow needs to know them.
    #[serde(skip)]
    pub(crate) hinted: Vec<String>,
    /// Whether the script computes hashes. It only decides about a warning.
    #[serde(skip)]
    pub(crate) is_hashed: bool,
}

impl FileOptions {
    /// `rescues` says whether the script names `_rescued_data`.
    pub(crate) fn of(
        path: &str,
        arguments: &[(String, String)],
        rescues: bool,
        rules: FileRules,
    ) -> Result<Self> {
        let mut options = Self {
            rescued: rescues.then(|| RESCUED_DATA.to_owned()),
            mode: if rules == FileRules::Spark {
                Mode::Permissive
            } else {
                Mode::Fail
            },
            rules,
            ..Self::default()
        };
        (options.path, options.include) = split_pattern(path);
        for (name, value) in arguments {
            if !options.set(&option_key(name), value)? {
                return Err(unsupported(&format!("read_files option {name} => {value}"))
                    .with_hint("remove it, or do its work in the query"));
            }
        }
        let is_declared = |name: &str| {
            options
                .columns
                .iter()
                .any(|own| own.0.eq_ignore_ascii_case(name))
        };
        if arguments
            .iter()
            .any(|(name, value)| option_key(name) == CORRUPT_RECORD && is_declared(value))
        {
            return Err(
                unsupported("a schema with the column of columnNameOfCorruptRecord")
                    .with_hint("use rescuedDataColumn, or mode => 'DROPMALFORMED'"),
            );
        }
        if options.is_single_variant && options.columns.len() > 1 {
            return Err(invalid(
                "singleVariantColumn cannot be combined with a schema",
            ));
        }
        if options.is_lines {
            options.start_with_line()?;
        }
        let rescued = options.rescued.clone();
        options
            .columns
            .retain(|own| Some(&own.0) != rescued.as_ref());
        Ok(options)
    }

    /// The first column of text files holds the line. It is `value`, unless a schema names it.
    fn start_with_line(&mut self) -> Result<()> {
        if !self.is_fixed {
            self.columns.retain(|(name, _)| name != "value");
            self.columns
                .insert(0, ("value".to_owned(), "string".to_owned()));
        }
        match self.columns.first() {
            Some((_, type_name)) if type_name == "string" => Ok(()),
            _ => Err(invalid(
                "the first column of text files is a STRING, and any others are partition columns",
            )),
        }
    }

    /// Whether the path has brackets, which may be a pattern or part of a name.
    pub(crate) fn has_brackets(&self) -> bool {
        self.path.contains('[')
    }

    /// Reads the brackets in the path as a pattern.
    pub(crate) fn with_bracket_pattern(mut self) -> Self {
        let (base, pattern) =
            split_at_wildcard(&self.path, self.path.find('[').unwrap_or_default());
        self.path = base;
        self.also_include
            .extend(std::mem::replace(&mut self.include, pattern));
        self
    }

    /// By Spark's rules, a stream that infers its columns rescues the later values that do not fit them.
    pub(crate) fn for_stream(mut self) -> Self {
        if self.rules == FileRules::Spark
            && !self.is_fixed
            && self.new_columns != NewColumns::Ignore
        {
            self.rescued.get_or_insert_with(|| RESCUED_DATA.to_owned());
        }
        self
    }

    /// The arguments of `cloud_files` as those of `read_files`, whose defaults differ.
    pub(crate) fn auto_loader(arguments: Vec<(String, String)>) -> Vec<(String, String)> {
        let mut defaults = vec![("inferColumnTypes".to_owned(), "false".to_owned())];
        let has = |name| arguments.iter().any(|own| option_key(&own.0) == name);
        let is_csv = arguments
            .iter()
            .any(|own| own.1.eq_ignore_ascii_case("csv"));
        if is_csv && has("schema") && !has("header") {
            defaults.push(("header".to_owned(), "false".to_owned()));
        }
        [defaults, arguments].concat()
    }

    /// Returns false for an option or a value that is not supported.
    fn set(&mut self, key: &str, value: &str) -> Result<bool> {
        let mut source = |field: &str, value| drop(self.source.insert(field.to_owned(), value));
        match (key, value.to_ascii_lowercase().as_str()) {
            ("format", "json") => self.format = Some("jsonl".to_owned()),
            ("format", format @ ("jsonl" | "ndjson" | "csv" | "parquet" | "avro")) => {
                self.format = Some(format.to_owned());
            }
            ("format", "text") => self.is_lines = true,
            ("format", "xml" | "orc" | "binaryfile") => {
                return Err(unsupported(&format!("the format {value}")).with_hint(
                    "convert the files to JSON or Parquet first, for example with Spark or pandas",
                ));
            }
            ("schema" | "schemahints", _) => {
                self.declare(key, value)?;
                self.is_fixed |= key == "schema";
            }
            ("singlevariantcolumn", _) => {
                self.put((value.to_owned(), "variant".to_owned()));
                (self.is_fixed, self.is_single_variant) = (true, true);
            }
            ("header", "false") => source("header", json!(false)),
            ("header", "true") => drop(self.source.remove("header")),
            ("sep" | "delimiter", _) => source("delimiter", json!(value)),
            ("encoding" | "charset", _) => source("encoding", json!(value)),
            ("nullvalue", _) => source("null_value", json!(value)),
            ("textexport", export @ ("postgres" | "mysql" | "mysql_quoted" | "none"))
                if self.rules != FileRules::Spark =>
            {
                source("text_export", json!(export));
            }
            ("escape", "\"" | "\\") => source("escape", json!(value)),
            ("skiprows", _) if let Ok(rows) = value.parse::<u64>() => {
                source("skip_rows", json!(rows));
            }
            ("infercolumntypes", word @ ("true" | "false")) => {
                self.infers_strings = word == "false";
            }
            ("inferschema", "false") | ("primitivesasstring", "true") => self.infers_strings = true,
            ("allowoverwrites", word @ ("true" | "false")) => {
                self.allows_overwrites = Some(word == "true");
            }
            ("infertimestamp", word) => self.infers_json_timestamps = word == "true",
            ("dateformat", _) => self.date_format = Some(value.to_owned()),
            ("timestampformat", _) => self.timestamp_format = Some(value.to_owned()),
            ("ignoreleadingwhitespace", "true") => self.trims[0] = true,
            ("ignoretrailingwhitespace", "true") => self.trims[1] = true,
            ("mode", "failfast") => self.mode = Mode::Fail,
            ("mode", "permissive") => self.mode = Mode::Permissive,
            ("mode", "dropmalformed") => self.mode = Mode::Drop,
            ("rescueddatacolumn", _) => self.rescued = Some(value.to_owned()),
            ("schemaevolutionmode", "addnewcolumns") => self.new_columns = NewColumns::Add,
            ("schemaevolutionmode", "failonnewcolumns") => self.new_columns = NewColumns::Fail,
            ("schemaevolutionmode", "none") => self.new_columns = NewColumns::Ignore,
            ("schemaevolutionmode", "rescue") => {
                self.new_columns = NewColumns::Ignore;
                self.rescued.get_or_insert_with(|| RESCUED_DATA.to_owned());
            }
            ("pathglobfilter" | "filenamepattern", _) if self.include.is_none() => {
                self.include = Some(format!("**/{value}"));
            }
            ("pathglobfilter" | "filenamepattern", _) => {
                self.also_include.push(format!("**/{value}"));
            }
            (METADATA, field) => {
                (self.has_metadata, self.needs_modification_time) =
                    (true, field == MODIFICATION_TIME);
            }
            ("inferschema", "true") | (CORRUPT_RECORD, _) => {}
            option => return Ok(WITHOUT_EFFECT.contains(&key) || ALWAYS.contains(&option)),
        }
        Ok(true)
    }

    fn declare(&mut self, option: &str, text: &str) -> Result<()> {
        // Earlier Spark versions read `"""id INT"""` as three adjacent strings, without the inner quotes.
        let unquoted = text.strip_prefix('"').and_then(|own| own.strip_suffix('"'));
        let text = unquoted.unwrap_or(text);
        let fields = match parse_schema(text) {
            Ok(DataType::Struct(fields)) => fields,
            Ok(_) => {
                return Err(invalid(format!(
                    "{option}: expected columns, such as 'id INT, name STRING'"
                )));
            }
            Err(error) => described_columns(text).ok_or(error)?,
        };
        for field in &fields {
            if has_variant(field.data_type())
                && types::sql_type_name(field.data_type())?.contains("struct<")
            {
                return Err(unsupported(&format!("a VARIANT in a struct in {option}"))
                    .with_hint("declare the whole column as VARIANT"));
            }
            self.hinted.push(field.name().clone());
            self.put((
                field.name().clone(),
                types::sql_type_name(field.data_type())?,
            ));
        }
        Ok(())
    }

    pub(super) fn put(&mut self, column: (String, String)) {
        let mut known = self.columns.iter_mut();
        match known.find(|known| known.0.eq_ignore_ascii_case(&column.0)) {
            Some(known) => *known = column,
            None => self.columns.push(column),
        }
    }

    /// The columns of a `schema` that a CSV header must not name differently. There are none if the script has chosen
    /// its rules, or rescues the values of undeclared columns.
    pub(super) fn checked_names(&self) -> Arc<[String]> {
        let is_checked = self.is_fixed
            && !self.is_single_variant
            && self.rules == FileRules::Warn
            && self.rescued.is_none();
        let columns = self.columns.iter().filter(|_| is_checked);
        columns.map(|(name, _)| name.clone()).collect()
    }

    /// Whether a table's own decoding reads the files in the same way.
    pub(crate) fn are_defaults(&self) -> bool {
        let changes_values = self.infers_strings
            || self.is_lines
            || self.rules == FileRules::Spark
            || self.columns.iter().any(|own| is_variant(&own.1))
            || self.trims != [false; 2]
            || self.date_format.is_some()
            || self.timestamp_format.is_some();
        let has_feed = self.columns.iter().any(|own| decoded_name(&own.0) != own.0);
        let adds_columns =
            self.rescued.is_some() || self.has_metadata || has_feed || self.names_first_column();
        !(self.is_fixed || changes_values || adds_columns)
            && self.include.is_none()
            && self.source.is_empty()
            && (self.mode, self.new_columns) == Default::default()
    }

    /// Whether a header's first column is read although it has no name.
    pub(super) fn names_first_column(&self) -> bool {
        !self.source.contains_key("header")
            && self.columns.iter().any(|own| own.0 == UNNAMED_COLUMN)
    }

    /// Adds the columns that an earlier run inferred; the types that the statement declares win.
    pub(crate) fn recall(&mut self, stored: &str) -> Result<()> {
        let known = serde_json::from_str(stored).map_err(|e| {
            invalid("invalid source columns in the table's properties").with_source(e)
        })?;
        for declared in std::mem::replace(&mut self.columns, known) {
            self.put(declared);
        }
        Ok(())
    }

    /// The path with its pattern, which identifies the source of a flow.
    pub(crate) fn origin(&self) -> String {
        let patterns = self.include.iter().chain(&self.also_include);
        patterns.fold(self.path.clone(), |path, pattern| {
            format!("{}/{pattern}", path.trim_end_matches('/'))
        })
    }

    /// The spec that decodes the files or, without `is_original`, their records as JSON.
    pub(super) fn spec(&self, is_original: bool) -> Result<ResolvedSpec> {
        let column = |(name, kind): &(String, String)| {
            let format = match kind.as_str() {
                "date" => self.date_format.as_ref(),
                "timestamp" | "timestamp_ntz" => self.timestamp_format.as_ref(),
                _ => None,
            };
            // Variants are read from the record, and any JSON value fits a string.
            let kind = if is_variant(kind) { "string" } else { kind };
            // With a default, the records need no field of this name.
            let default = self.is_single_variant.then_some("");
            json!({"name": decoded_name(name), "type": kind, "format": format, "default": default})
        };
        let mut source = json!(is_original.then_some(&self.source));
        for name in FEED_COLUMNS {
            source["columns"][name] = decoded_name(name).into();
        }
        if self.names_first_column() {
            source["columns"][""] = UNNAMED_COLUMN.into();
        }
        let spec = json!({
            "name": "read_files",
            "mode": "append",
            "schema": self.columns.iter().map(column).collect::<Vec<_>>(),
            "source": source,
            "on_unrepresentable": "fail",
        });
        let spec = serde_json::from_value(spec)
            .map_err(|e| invalid("invalid read_files options").with_source(e))?;
        Ok(ResolvedSpec::declared(spec))
    }
}

/// Whether the type of this name has variants.
pub(super) fn is_variant(type_name: &str) -> bool {
    types::parse_sql_type(type_name).is_ok_and(|own| has_variant(&own))
}

/// The decoder rejects the names of a change feed's columns, which files that were exported from a feed have.
pub(super) fn decoded_name(name: &str) -> String {
    match FEED_COLUMNS.contains(&name) {
        true => format!("{FEED_PREFIX}{name}"),
        false => name.to_owned(),
    }
}

/// The inverse of [`decoded_name`].
pub(super) fn original_name(name: &str) -> &str {
    let original = name.strip_prefix(FEED_PREFIX);
    original
        .filter(|own| FEED_COLUMNS.contains(own))
        .unwrap_or(name)
}

fn option_key(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    name.strip_prefix("cloudfiles.").unwrap_or(&name).to_owned()
}

/// The directory above the first wildcard, and the pattern below it. A directory is read whole, so a final `*` adds
/// nothing.
fn split_pattern(path: &str) -> (String, Option<String>) {
    let Some(wildcard) = path.find(['*', '?', '{']) else {
        return (path.to_owned(), None);
    };
    split_at_wildcard(path, path[..wildcard].find('[').unwrap_or(wildcard))
}

fn split_at_wildcard(path: &str, wildcard: usize) -> (String, Option<String>) {
    let (base, pattern) = match path[..wildcard].rfind('/') {
        Some(slash) => (&path[..slash.max(1)], &path[slash + 1..]),
        None => (".", path),
    };
    let pattern = Some(pattern.trim_end_matches('/')).filter(|own| !["*", "**"].contains(own));
    (base.to_owned(), pattern.map(str::to_owned))
}
