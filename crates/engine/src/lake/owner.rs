//! Tells a lake from a copy of it, which must leave the original's replication slots, Kafka groups and catalogs alone.
//!
//! The lake records its place when it first uses one of those. A copy has the same record at another place.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{ClusterId, State};

use super::{Lake, Place};

/// No pipeline's name starts with a dot, and a copy of the lake's visible directories includes the file.
const OWNER_FILE: &str = "tidegate-pipelines/.owner.json";

/// What a user has decided about a lake at a new place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerChoice {
    /// It replaces the original.
    TakeOver,
    /// It is a copy, and the original continues.
    AsCopy,
}

impl OwnerChoice {
    /// The choice that the options of `recover` make.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if both are set.
    pub fn from_flags(take_over: bool, as_copy: bool) -> Result<Option<Self>> {
        match (take_over, as_copy) {
            (true, true) => Err(Error::new(
                Code::InvalidArgument,
                "expected only one of take_over and as_copy",
            )),
            (true, false) => Ok(Some(Self::TakeOver)),
            (false, as_copy) => Ok(as_copy.then_some(Self::AsCopy)),
        }
    }
}

/// Whose lake this is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LakeOwner {
    /// This deployment's. `copy` identifies a lake that was declared a copy.
    Own { copy: Option<u64> },
    /// It comes from this URL, and nobody has made an [`OwnerChoice`].
    Foreign(String),
}

impl LakeOwner {
    /// Returns the id of the copy, if this lake is one.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` for a foreign lake.
    pub fn require_own(self) -> Result<Option<u64>> {
        match self {
            Self::Own { copy } => Ok(copy),
            Self::Foreign(url) => {
                let message = format!(
                    "this lake was copied or moved from {url}, so it leaves that one's replication slots, Kafka groups and catalogs alone"
                );
                Err(Error::new(Code::SourceNotReady, message).with_hint(
                    "if it is a copy, run `tidegate recover --as-copy`; if it replaces the original, run `tidegate recover --take-over`",
                ))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwnerRecord {
    url: String,
    deployment: Option<ClusterId>,
    /// The inode and the creation time of a local lake's directory. A rename keeps them, and a copy has others.
    directory: Option<(u64, Option<SystemTime>)>,
    copy: Option<u64>,
    /// The URL from which it was last taken over.
    former_url: Option<String>,
}

impl OwnerRecord {
    /// Whether a lake at the place `current` is the one that made this record.
    fn continues_as(&self, current: &Self, is_at_earlier_place: impl FnOnce() -> bool) -> bool {
        match (self.directory, current.directory) {
            (Some(earlier), Some(now)) if earlier == now => true,
            // The same deployment has restored its lake from a backup, or has moved it to another disk.
            (Some(_), Some(_)) => {
                self.deployment == current.deployment
                    && (self.url == current.url || !is_at_earlier_place())
            }
            _ => self.url == current.url,
        }
    }
}

/// The record of a lake's owner, as one deployment sees it.
#[derive(Clone, Copy, Debug)]
pub struct OwnerFile<'a> {
    lake: &'a Lake,
    deployment: Option<ClusterId>,
}

impl<'a> OwnerFile<'a> {
    #[must_use]
    pub fn new(lake: &'a Lake, state: &State) -> Self {
        Self {
            lake,
            deployment: state.cluster,
        }
    }

    /// Finds the owner without writing anything.
    ///
    /// # Errors
    /// A storage error.
    pub async fn read(self) -> Result<LakeOwner> {
        let stored = self.stored().await?;
        Ok(owner_of(stored.as_ref(), &self.current(stored.as_ref())))
    }

    /// Finds the owner, and records the lake's place unless it is foreign.
    ///
    /// # Errors
    /// A storage error.
    pub async fn claim(self) -> Result<LakeOwner> {
        let stored = self.stored().await?;
        if let (None, Place::Local { root, .. }) = (&stored, &self.lake.place) {
            std::fs::create_dir_all(root).map_err(|e| Error::io(root.display(), e))?;
        }
        let current = self.current(stored.as_ref());
        let owner = owner_of(stored.as_ref(), &current);
        if matches!(owner, LakeOwner::Own { .. }) && stored.as_ref() != Some(&current) {
            self.write(&current).await?;
        }
        Ok(owner)
    }

    /// Records a choice, and returns the URL from which the lake was taken over. `unique` identifies a new copy.
    pub(crate) async fn choose(self, choice: OwnerChoice, unique: u64) -> Result<Option<String>> {
        let stored = self.stored().await?;
        let mut current = self.current(stored.as_ref());
        let is_foreign = matches!(owner_of(stored.as_ref(), &current), LakeOwner::Foreign(_));
        match choice {
            // A repeated command keeps the slots that the copy has created meanwhile.
            OwnerChoice::AsCopy if is_foreign || current.copy.is_none() => {
                (current.copy, current.former_url) = (Some(unique), None);
            }
            OwnerChoice::TakeOver if is_foreign => {
                current.former_url = stored.map(|stored| stored.url);
            }
            OwnerChoice::AsCopy | OwnerChoice::TakeOver => {}
        }
        self.write(&current).await?;
        Ok(current.former_url.filter(|former| *former != current.url))
    }

    async fn stored(self) -> Result<Option<OwnerRecord>> {
        let bytes = self.lake.top().read_if_there(OWNER_FILE).await?;
        let parsed = bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose();
        parsed.map_err(|error| {
            Error::corrupt(format!("invalid file {}", self.lake.shown(OWNER_FILE)))
                .with_hint(
                    "delete it; if this lake is a copy, then run `tidegate recover --as-copy`",
                )
                .with_source(error)
        })
    }

    /// The record of the lake at its place, with the choices of the stored one.
    fn current(self, stored: Option<&OwnerRecord>) -> OwnerRecord {
        let directory = match &self.lake.place {
            Place::Local { root, .. } => root
                .metadata()
                .ok()
                .map(|own| (own.ino(), own.created().ok())),
            Place::Remote { .. } => None,
        };
        OwnerRecord {
            url: self.lake.url("").trim_end_matches('/').to_owned(),
            deployment: self.deployment,
            directory,
            copy: stored.and_then(|stored| stored.copy),
            former_url: stored.and_then(|stored| stored.former_url.clone()),
        }
    }

    async fn write(self, record: &OwnerRecord) -> Result<()> {
        let bytes = serde_json::to_vec(record)
            .map_err(|e| Error::internal("failed to encode the lake's owner").with_source(e))?;
        self.lake.top().write(OWNER_FILE, bytes).await
    }
}

fn owner_of(stored: Option<&OwnerRecord>, current: &OwnerRecord) -> LakeOwner {
    // A place that cannot be read may still hold the original.
    let is_at = |url: &str| {
        url.strip_prefix("file://").is_some_and(|root| {
            Path::new(root)
                .join(OWNER_FILE)
                .try_exists()
                .unwrap_or(true)
        })
    };
    match stored {
        Some(stored) if !stored.continues_as(current, || is_at(&stored.url)) => {
            LakeOwner::Foreign(stored.url.clone())
        }
        _ => LakeOwner::Own { copy: current.copy },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(url: &str, deployment: u64, inode: Option<u64>) -> OwnerRecord {
        OwnerRecord {
            url: url.to_owned(),
            deployment: Some(ClusterId(deployment)),
            directory: inode.map(|inode| (inode, None)),
            copy: None,
            former_url: None,
        }
    }

    #[test]
    fn a_local_lake_stays_itself_through_moves_and_restores() {
        let original = record("file:///lake", 1, Some(7));
        let continues = |url, deployment, inode, is_still_there| {
            original.continues_as(&record(url, deployment, Some(inode)), || is_still_there)
        };
        assert!(
            continues("file:///lake", 2, 7, true),
            "the metadata was lost"
        );
        assert!(continues("file:///new", 1, 7, false), "renamed");
        assert!(continues("file:///lake", 1, 8, true), "restored");
        assert!(
            continues("file:///new", 1, 8, false),
            "moved to another disk"
        );
        assert!(
            !continues("file:///new", 1, 8, true),
            "copied with its metadata"
        );
        assert!(
            !continues("file:///lake", 2, 8, true),
            "copied to another machine"
        );
    }

    #[test]
    fn a_lake_in_an_object_store_is_known_by_its_url() {
        let original = record("s3://production", 1, None);
        assert!(original.continues_as(&record("s3://production", 2, None), || true));
        assert!(!original.continues_as(&record("s3://staging", 1, None), || false));
    }
}
