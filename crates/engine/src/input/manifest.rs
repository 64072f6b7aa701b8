//! Manifests: files that list the sources of a batch, so that its request and its job stay small.

use std::fs;

use futures::future::BoxFuture;
use serde::Deserialize;
use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::FileFormat;
use tidegate_rpc::v1;

use super::FileSelection;
use super::addresses::{Places, Source};
use super::source::SourceSet;

/// The format of a source that is a manifest.
const FORMAT: &str = "manifest";
const BYTES_MAX: u64 = 128 << 20;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    #[serde(default)]
    format: String,
    urls: Vec<String>,
}

impl SourceSet {
    /// The files of a request's sources, or of those that its manifest lists.
    ///
    /// # Errors
    /// As [`Self::of_addresses`].
    pub fn of_request<'a>(
        sources: &'a [v1::Source],
        selection: FileSelection,
        places: &'a Places<'a>,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let addresses = match sources {
                [source] if source.format == FORMAT => listed_in(&source.url, places).await?,
                _ => sources.iter().map(address_of).collect::<Result<_>>()?,
            };
            Self::of_addresses(&addresses, selection, places).await
        })
    }
}

fn address_of(source: &v1::Source) -> Result<Source> {
    Ok((source.url.clone(), format_of(&source.format)?))
}

fn format_of(word: &str) -> Result<Option<FileFormat>> {
    match word {
        "" => Ok(None),
        FORMAT => Err(invalid(
            "a manifest must be the only source of its batch, and cannot list manifests",
        )),
        _ => FileFormat::from_word(word).map(Some),
    }
}

async fn listed_in(url: &str, places: &Places<'_>) -> Result<Vec<Source>> {
    let set =
        SourceSet::of_addresses(&[(url.to_owned(), None)], FileSelection::Finished, places).await?;
    let listed = tokio::task::spawn_blocking(move || match set.files.as_slice() {
        [file] => read(file),
        files => Err(invalid(format!("expected one file, found {}", files.len()))),
    });
    listed
        .await
        .map_err(|e| Error::internal("failed to read a manifest").with_source(e))?
        .map_err(|e| e.context(format!("manifest {url}")))
}

fn read(file: &SourceFile) -> Result<Vec<Source>> {
    if file.input.bytes().is_none_or(|bytes| bytes > BYTES_MAX) {
        return Err(invalid(format!(
            "expected a file of at most {} MiB",
            BYTES_MAX >> 20
        )));
    }
    let bytes = match &file.input {
        SourceInput::Object(object) => fs::read(object.fetch()?),
        SourceInput::Path(path) | SourceInput::Shared(path) => fs::read(path),
        SourceInput::Rows(rows) => Ok(rows.to_stream()?),
        SourceInput::Bytes(bytes) => Ok(bytes.to_vec()),
    };
    let bytes = bytes.map_err(|e| Error::io(&file.name, e))?;
    // The parser's message would quote the file, which may hold rows.
    let manifest: Manifest = serde_json::from_slice(&bytes).map_err(|error| {
        invalid(format!(
            "line {}, column {}: expected a JSON object with the list `urls` and an optional `format`",
            error.line(),
            error.column()
        ))
    })?;
    let format = format_of(&manifest.format)?;
    Ok(manifest.urls.into_iter().map(|url| (url, format)).collect())
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidArgument, message.into())
}
