//! Keeps the Iceberg table equal to a recent Delta version.
//!
//! `latest` finds the last publication, and `state` is the record of its files. `plan` compares that with a Delta
//! version and decides what to merge, and `stages` keeps compactions apart.
//! `deletes` (v2) or `vectors` (v3), and `manifests` write the new files through a `draft`, and `publish` commits them by
//! creating the next metadata file. `versions` decides how a table changes its format version. `expiry` serves vacuum,
//! and `status` reports the lag.

mod deletes;
mod draft;
pub(crate) mod expiry;
pub(crate) mod latest;
mod manifests;
mod plan;
pub(crate) mod publish;
mod stages;
mod state;
pub(crate) mod status;
mod vectors;
pub(crate) mod versions;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_change::{Code, Error, Kind, Result};
use tidegate_delta::TableRoot;

/// How often the next metadata file may go to another writer before that is reported.
const TRIES_MAX: usize = 5;

async fn retry_conflicts<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    for _ in 1..TRIES_MAX {
        match attempt().await {
            Err(error) if error.kind() == Kind::Conflict => {}
            result => return result,
        }
    }
    attempt().await
}

/// A JSON file; None if it is missing or corrupt, since publication can rebuild each of them.
pub(crate) async fn read_json<T: DeserializeOwned>(
    root: &TableRoot,
    path: &str,
) -> Result<Option<T>> {
    let Some(bytes) = root.read_if_there(path).await? else {
        return Ok(None);
    };
    let parsed = serde_json::from_slice(&bytes);
    let parsed =
        parsed.inspect_err(|error| tracing::warn!(path, %error, "ignoring a corrupt Iceberg file"));
    Ok(parsed.ok())
}

pub(crate) async fn write_json(root: &TableRoot, path: &str, value: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(value)
        .map_err(|e| Error::internal(format!("failed to encode {path}")).with_source(e))?;
    root.write(path, bytes).await
}

/// Whether an error says that a file is missing or corrupt, so that a retry cannot help.
fn is_lost(error: &Error) -> bool {
    matches!(error.code(), Code::NotFound | Code::Corrupt)
}
