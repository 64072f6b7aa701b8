//! Inspects local source files without applying them.

use std::fs::File;

use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_decode::{Findings, Input};
use tidegate_server::{LocalFile, LocalInput, SourceArgument, local_files};

/// Most files that are sampled.
const FILES_MAX: usize = 16;

/// An evenly spaced selection of the files that the arguments name, including the first and the last.
pub(crate) fn files(sources: &[String]) -> Result<Vec<LocalFile>> {
    let sources: Vec<_> = sources
        .iter()
        .map(|text| SourceArgument::parse(text))
        .collect();
    let mut files = local_files(&sources)?;
    let last = files.pop();
    let step = files.len() / FILES_MAX + 1;
    Ok(files.into_iter().step_by(step).chain(last).collect())
}

pub(crate) fn open(file: &LocalFile) -> Result<Input> {
    let LocalInput::File(path) = &file.input else {
        let message = format!(
            "{}: expected a file, found a stream, which can be read only once",
            file.name
        );
        return Err(Error::new(Code::InvalidArgument, message).with_hint("save it to a file first"));
    };
    File::open(path)
        .map(Input::File)
        .map_err(|e| Error::io(path.display(), e))
}

/// The fields at the start of the files that `spec` does not declare.
pub(crate) fn findings(spec: &TableSpec, files: &[LocalFile]) -> Result<Findings> {
    let mut all = Findings::default();
    for file in files {
        all.merge(tidegate_decode::sample(
            spec,
            &file.name,
            open(file)?,
            &std::env::temp_dir(),
        )?)?;
    }
    Ok(all)
}

/// A spec that declares nothing, and keeps every row.
pub(crate) fn blank_spec() -> Result<TableSpec> {
    TableSpec::from_yaml("{name: input, mode: append, maintenance: manual}")
}
