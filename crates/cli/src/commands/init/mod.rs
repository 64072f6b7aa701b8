//! `tidegate init`

mod draft;

use std::io::Write;

use clap::Args;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_decode::{Detection, detect_input, evolve};
use tidegate_server::LocalFile;

use crate::context::Context;
use crate::sampling;
use draft::Draft;

/// Arguments of `init`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Local files or directories with sample events.
    #[arg(required = true, value_name = "FILE")]
    sources: Vec<String>,
    /// Table name. Defaults to the name of the source table or the file.
    #[arg(long, value_name = "T")]
    name: Option<String>,
    /// Key columns. Required unless the source declares them.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    keys: Vec<String>,
    /// Columns that order the changes of a key. Required unless the source has log positions.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    sequence_by: Vec<String>,
    /// The source table to read, if the file has several.
    #[arg(long, value_name = "SCHEMA.TABLE")]
    table: Option<String>,
    /// Table mode. Only `cdc` needs a sequence, and `append` needs no key.
    #[arg(long, default_value = "cdc", value_parser = ["cdc", "snapshot", "insert_only", "append"])]
    mode: String,
}

pub(crate) fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let files = sampling::files(&arguments.sources)?;
    let mut detection = detect(&files)?;
    let table = select_table(arguments, &mut detection)?;
    let mut spec = sampling::blank_spec()?;
    spec.source = detection.source.clone();
    let blank = ResolvedSpec::declared(spec);
    let findings = sampling::sample(&blank, &files)?.findings;
    let Some(mut resolved) = evolve(&blank, &findings, true)?.filter(|own| !own.columns.is_empty())
    else {
        return Err(
            Error::new(Code::InvalidArgument, "found no row to infer columns from")
                .with_hint("use a file with at least one insert or update, and check --table"),
        );
    };
    // As text, timestamps with different offsets would be ordered incorrectly.
    if !detection.source.format.has_envelope() {
        let types = sampling::sample(&resolved, &files)?.text_types;
        for own in &mut resolved.columns {
            if let Some(found) = types.get(&own.column.name) {
                (*found).clone_into(&mut own.column.type_name);
            }
        }
    }
    let stem = arguments.sources.first().and_then(|path| {
        std::path::Path::new(path)
            .file_name()?
            .to_str()?
            .split('.')
            .next()
    });
    let name = table
        .as_deref()
        .and_then(|table| table.rsplit('.').next())
        .or(stem)
        .unwrap_or("events");
    let draft = Draft {
        arguments,
        keys: detection
            .keys
            .remove(table.as_deref().unwrap_or_default())
            .unwrap_or_default(),
        detection,
        columns: resolved.columns.into_iter().map(|own| own.column).collect(),
    };
    let text = draft.write(name)?;
    TableSpec::from_yaml(&text)?;
    let mut output = context.output();
    output
        .write_all(text.as_bytes())
        .and_then(|()| output.flush())
        .map_err(|e| Error::io("output", e))
}

/// A full load looks like plain rows, so any file with an envelope decides the format.
fn detect(files: &[LocalFile]) -> Result<Detection> {
    let mut plain = None;
    for file in files {
        let found = detect_input(
            &file.name,
            sampling::open(file)?,
            Some(&std::env::temp_dir()),
        )?;
        if found.source.format.has_envelope() {
            return Ok(found);
        }
        plain.get_or_insert(found);
    }
    plain.ok_or_else(|| Error::new(Code::InvalidArgument, "no file to read"))
}

/// Restricts the source to one table: the one that `--table` or `--name` specifies, or the only one.
fn select_table(arguments: &Arguments, detection: &mut Detection) -> Result<Option<String>> {
    let tables = &detection.tables;
    let named = |name: &String| {
        let suffix = format!(".{name}").to_lowercase();
        let mut found = tables
            .iter()
            .filter(|table| format!(".{table}").to_lowercase().ends_with(&suffix));
        found.next().filter(|_| found.next().is_none())
    };
    let table = match &arguments.table {
        Some(table) => Some(named(table).unwrap_or(table)),
        None if tables.len() <= 1 => tables.first(),
        None => Some(arguments.name.as_ref().and_then(named).ok_or_else(|| {
            let message = format!(
                "the file has events of several tables: {}",
                tables.join(", ")
            );
            Error::new(Code::InvalidArgument, message).with_hint("choose one with --table")
        })?),
    };
    detection.source.table = table.cloned().map(tidegate_change::spec::OneOrMany::One);
    Ok(table.cloned())
}
