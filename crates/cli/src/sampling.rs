//! Inspects local source files without applying them.

use std::fs::File;
use std::path::Path;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, TableSpec};
use tidegate_decode::{Input, Sampled};
use tidegate_server::{FileSelection, LocalFile, LocalInput, SourceArgument, local_files};

/// Most files that are sampled.
const FILES_MAX: usize = 16;

/// An evenly spaced selection of the files that the arguments name, including the first and the last.
pub(crate) fn files(sources: &[String]) -> Result<Vec<LocalFile>> {
    let sources: Vec<_> = sources
        .iter()
        .map(|text| SourceArgument::parse(text))
        .collect();
    let mut files = local_files(&sources, FileSelection::Finished)?;
    let last = files.pop();
    let step = files.len() / FILES_MAX + 1;
    Ok(files.into_iter().step_by(step).chain(last).collect())
}

fn path_of(file: &LocalFile) -> Result<&Path> {
    let LocalInput::File(path) = &file.input else {
        let message = format!(
            "{}: expected a file, found a stream, which can be read only once",
            file.name
        );
        return Err(Error::new(Code::InvalidArgument, message).with_hint("save it to a file first"));
    };
    Ok(path)
}

pub(crate) fn open(file: &LocalFile) -> Result<Input> {
    let path = path_of(file)?;
    File::open(path)
        .map(Input::File)
        .map_err(|e| Error::io(path.display(), e))
}

/// Decodes the start of the files.
pub(crate) fn sample(spec: &ResolvedSpec, files: &[LocalFile]) -> Result<Sampled> {
    let paths = files
        .iter()
        .map(|file| Ok((file.name.clone(), path_of(file)?.to_owned())));
    tidegate_decode::sample(
        spec,
        &paths.collect::<Result<Vec<_>>>()?,
        &std::env::temp_dir(),
    )
}

/// A spec that declares nothing, and keeps every row.
pub(crate) fn blank_spec() -> Result<TableSpec> {
    TableSpec::from_yaml("{name: input, mode: append, maintenance: manual}")
}
