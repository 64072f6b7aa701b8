//! Writes a commented spec for what was detected in a file.

use serde_json::Value;
use tidegate_change::quoting::printable;
use tidegate_change::spec::ColumnSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::Detection;

use super::Arguments;
use crate::render::yaml;

const OPTIONS: &str = "\
# Common options:
# stored_as_scd_type: 2    # keep the history of each key
# on_invalid: quarantine   # set invalid events aside instead of failing the batch
# change_data_feed: true   # write a change feed that other engines can read
";

/// The inputs of a generated spec.
pub(super) struct Draft<'a> {
    pub(super) arguments: &'a Arguments,
    pub(super) detection: Detection,
    /// The key that the source declares.
    pub(super) keys: Vec<String>,
    pub(super) columns: Vec<ColumnSpec>,
    /// Comments on the `source` section.
    pub(super) source_comments: Vec<String>,
}

impl Draft<'_> {
    pub(super) fn write(&self, default_name: &str) -> Result<String> {
        let Self {
            arguments,
            detection,
            ..
        } = self;
        self.require_options()?;
        let comments = self.source_comments.iter();
        let comments = String::from_iter(comments.map(|line| format!("# {}\n", printable(line))));
        let name = arguments
            .name
            .clone()
            .unwrap_or_else(|| default_name.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
        let mut sections = vec![
            format!(
                "# Review this spec, then run `tidegate table create -f SPEC`.\nname: {}\nmode: {}\ndialect: spark",
                scalar(&name),
                arguments.mode
            ),
            format!(
                "# Detected from the file.\n{comments}source:\n  {}",
                yaml::to_string(&detection.source)?
                    .trim_end()
                    .replace('\n', "\n  ")
            ),
        ];
        if arguments.mode != "append" {
            let keys = self.list("--keys", &arguments.keys, &self.keys)?;
            sections.push(format!("# The columns that identify a row.\nkeys: {keys}"));
        }
        let is_cdc = arguments.mode == "cdc";
        let is_flat = !detection.source.format.has_envelope();
        if !arguments.sequence_by.is_empty()
            || (is_cdc && (is_flat || !detection.sequence_by.is_empty()))
        {
            let sequence = self.list(
                "--sequence-by",
                &arguments.sequence_by,
                &detection.sequence_by,
            )?;
            // A list of one column would make the sequence a struct.
            let sequence = if sequence.contains(',') {
                &sequence
            } else {
                sequence.trim_matches(['[', ']'])
            };
            sections.push(format!("# Orders the changes of a key, whatever order they arrive in.\nsequence_by: {sequence}"));
        }
        if is_cdc && is_flat {
            sections.push(match self.columns.iter().find_map(delete_condition) {
                Some(condition) => format!("# Suggested by the column's name: check that it marks deletes.\napply_as_deletes: {}", scalar(&condition)),
                None => "# Every event is an upsert. To apply deletes, add a condition:\n# apply_as_deletes: \"op = 'D'\"".to_owned(),
            });
        }
        sections.extend([self.schema(), OPTIONS.to_owned()]);
        Ok(sections.join("\n\n"))
    }

    /// Asks for all options that neither the command line nor the file gives.
    fn require_options(&self) -> Result<()> {
        let Self {
            arguments,
            detection,
            ..
        } = self;
        let mode = &arguments.mode;
        let lacks_keys = mode != "append" && arguments.keys.is_empty() && self.keys.is_empty();
        let lacks_sequence = mode == "cdc"
            && !detection.source.format.has_envelope()
            && arguments.sequence_by.is_empty()
            && detection.sequence_by.is_empty();
        let (flags, verb, pronoun) = match (lacks_keys, lacks_sequence) {
            (false, false) => return Ok(()),
            (true, false) => ("--keys", "is", "it"),
            (false, true) => ("--sequence-by", "is", "it"),
            (true, true) => ("--keys and --sequence-by", "are", "them"),
        };
        let message = format!(
            "{flags} {verb} required in mode {mode}, because the file does not specify {pronoun}"
        );
        let mut hint = self.columns_hint(flags);
        if lacks_sequence {
            hint.push_str("; --mode snapshot needs no sequence, and --mode append no key either");
        }
        Err(Error::new(Code::InvalidArgument, message).with_hint(hint))
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    fn columns_hint(&self, flags: &str) -> String {
        let names = Vec::from_iter(self.names()).join(", ");
        format!("pass {flags} with some of these columns: {names}")
    }

    fn schema(&self) -> String {
        let metadata = &self.detection.source.metadata_columns;
        let declared = self
            .columns
            .iter()
            .filter(|column| !metadata.values().any(|name| *name == column.name));
        let lines: Vec<String> = declared
            .map(|column| {
                format!(
                    "  - {{name: {}, type: {}}}",
                    scalar(&column.name),
                    scalar(&column.type_name)
                )
            })
            .collect();
        format!(
            "# Inferred from a sample. Other columns are added when they first have a value.\nschema:\n{}",
            lines.join("\n")
        )
    }

    /// The columns of a flag, or else the detected ones, spelled as in the file.
    fn list(&self, flag: &str, given: &[String], detected: &[String]) -> Result<String> {
        let unknown = |name: &str| {
            Error::new(
                Code::InvalidArgument,
                format!("{flag}: the file has no column {name}"),
            )
            .with_hint(self.columns_hint(flag))
            .suggesting(name, self.names())
        };
        let names = if given.is_empty() { detected } else { given };
        let names = names.iter().map(|name| {
            match self
                .names()
                .find(|known| known.eq_ignore_ascii_case(name.trim()))
            {
                Some(known) => Ok(scalar(known)),
                None if tidegate_change::spec::PSEUDO_COLUMNS.contains(&name.as_str()) => {
                    Ok(scalar(name))
                }
                None => Err(unknown(name)),
            }
        });
        Ok(format!(
            "[{}]",
            names.collect::<Result<Vec<_>>>()?.join(", ")
        ))
    }
}

/// The delete condition for a column with a conventional name.
fn delete_condition(column: &ColumnSpec) -> Option<String> {
    let name = &column.name;
    match (
        name.to_lowercase().trim_start_matches('_'),
        column.type_name.as_str(),
    ) {
        ("op" | "operation" | "cdc_op" | "cdc_operation" | "change_type", "string") => {
            Some(format!("upper({name}) IN ('D', 'DELETE')"))
        }
        ("fivetran_deleted", _) => Some(format!("CAST({name} AS BOOLEAN)")),
        ("ab_cdc_deleted_at", _) => Some(format!("{name} IS NOT NULL")),
        _ => None,
    }
}

/// A YAML string, quoted unless it is a plain word.
fn scalar(text: &str) -> String {
    let is_word = text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_keyword = ["null", "true", "false", "y", "n", "yes", "no", "on", "off"]
        .contains(&text.to_lowercase().as_str());
    if is_word && !is_keyword {
        text.to_owned()
    } else {
        Value::from(text).to_string()
    }
}
