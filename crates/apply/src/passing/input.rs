//! The input that a batch keeps in its table, so that the jobs which it passed can replay it.
//!
//! Input may hold masked, excluded or erased values, so it is encrypted with a key that only the unfinished jobs have.
//! The file holds the sources, their list as JSON, that list's length, the authentication tag and the nonce.

use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidegate_change::{AttemptId, Digest, Error, Result};
use tidegate_decode::FileFormat;
use tidegate_delta::{TableRoot, names};

use super::sealing::{seal, unseal};
use crate::work::{FileAdmission, SourceFile, SourceInput};

#[derive(Debug, Serialize, Deserialize)]
struct ListedSource {
    name: String,
    format: Option<FileFormat>,
    bytes: usize,
    /// Set if the file's directories fill partition columns.
    path: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    written_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "FileAdmission::is_default")]
    admission: FileAdmission,
}

/// Stores the sources of an attempt.
///
/// # Errors
/// Failures of the disk or the store; `BATCH_CONTENT_MISMATCH` if a source has changed.
pub fn keep_input<'a>(
    root: &'a TableRoot,
    attempt: AttemptId,
    sources: &'a [SourceFile],
    key: Digest,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let mut content = Vec::new();
        let mut list = Vec::new();
        for source in sources {
            let bytes = read_whole(source).await?;
            content.extend_from_slice(&bytes);
            list.push(ListedSource {
                name: source.name.clone(),
                format: source.format,
                bytes: bytes.len(),
                path: partitioned_path(source),
                written_ms: source.written_ms,
                admission: source.admission,
            });
        }
        let list = serde_json::to_vec(&list)
            .map_err(|e| Error::internal("failed to list a batch's sources").with_source(e))?;
        content.extend_from_slice(&list);
        content.extend_from_slice(&(list.len() as u64).to_le_bytes());

        let path = names::kept_input(attempt);
        root.write(&path, seal(key, &path, content)?).await
    })
}

/// The sources of a committed batch.
#[derive(Debug)]
pub struct KeptInput {
    /// In the order of the batch.
    pub sources: Vec<SourceFile>,
}

impl KeptInput {
    /// Reads what [`keep_input`] has stored.
    ///
    /// # Errors
    /// `NOT_FOUND`; `CORRUPT` if the file is damaged or has another key; failures of the disk or the store.
    pub async fn load(root: &TableRoot, attempt: AttemptId, key: Digest) -> Result<Self> {
        let path = names::kept_input(attempt);
        let sealed = root.read(&path).await?;
        let (list, mut content) = unseal(key, &path, sealed.into())
            .and_then(split_list)
            .ok_or_else(|| Error::corrupt(format!("failed to decrypt {path}")))?;
        let sources = list.into_iter().map(|source| SourceFile {
            name: source.name,
            input: SourceInput::Bytes(content.split_to(source.bytes)),
            format: source.format,
            stamp: None,
            origin: source.path,
            trace: None,
            admission: source.admission,
            written_ms: source.written_ms,
        });
        Ok(Self {
            sources: sources.collect(),
        })
    }
}

fn split_list(plain: Vec<u8>) -> Option<(Vec<ListedSource>, Bytes)> {
    let (rest, list_bytes) = plain.split_last_chunk()?;
    let list_bytes = usize::try_from(u64::from_le_bytes(*list_bytes)).ok()?;
    let list_start = rest.len().checked_sub(list_bytes)?;
    let list: Vec<ListedSource> = serde_json::from_slice(&rest[list_start..]).ok()?;
    let source_bytes: usize = list.iter().map(|source| source.bytes).sum();
    (source_bytes == list_start).then(|| (list, plain.into()))
}

async fn read_whole(source: &SourceFile) -> Result<Bytes> {
    match &source.input {
        SourceInput::Rows(rows) => Ok(rows.to_stream()?.into()),
        SourceInput::Bytes(bytes) => Ok(bytes.clone()),
        SourceInput::Object(object) if object.version().bytes == 0 => Ok(Bytes::new()),
        SourceInput::Object(object) => object.read(0..object.version().bytes).await,
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            let bytes = std::fs::read(path).map_err(|e| Error::io(&source.name, e))?;
            source.require_unchanged()?;
            Ok(bytes.into())
        }
    }
}

fn partitioned_path(source: &SourceFile) -> Option<PathBuf> {
    let path = source.partition_path()?;
    (!source.partitions_above().is_empty()).then(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;
    use tidegate_change::Kind;

    use super::*;
    use crate::passing::new_key;

    #[tokio::test]
    async fn input_returns_with_its_partitions_and_only_with_its_key() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("day=7/a.csv");
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "secret").unwrap();
        let source = |name: &str, input| SourceFile {
            name: name.into(),
            input,
            format: None,
            stamp: None,
            origin: None,
            written_ms: None,
            trace: None,
            admission: FileAdmission::default(),
        };
        let sources = [
            source("a.csv", SourceInput::Path(path.clone())),
            source("b.csv", SourceInput::Bytes("more".into())),
        ];
        let root = TableRoot::new(Arc::new(InMemory::new()), "t".into());
        let attempt = names::parse_attempt("00000001-7").unwrap();
        let key = new_key().unwrap();
        keep_input(&root, attempt, &sources, key).await.unwrap();
        std::fs::remove_file(path).unwrap();

        let name = names::kept_input(attempt);
        assert_eq!(names::attempt_of(&name), Some(attempt));
        let stored = root.read(&name).await.unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("secret"));
        let kept = KeptInput::load(&root, attempt, key).await.unwrap();
        assert_eq!(read_whole(&kept.sources[0]).await.unwrap(), "secret");
        assert_eq!(read_whole(&kept.sources[1]).await.unwrap(), "more");
        assert_eq!(kept.sources[0].partitions_above(), ["day=7"]);
        let other = KeptInput::load(&root, attempt, new_key().unwrap()).await;
        assert_eq!(other.unwrap_err().kind(), Kind::Corrupt);
    }
}
