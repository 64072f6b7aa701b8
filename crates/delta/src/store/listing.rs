//! Listings of local directories, with memory for one page of objects.
//!
//! Each page is sorted, so a listing of one page is in name order. A longer one has no order, as `ObjectStore` allows.

use std::fs;
use std::io;
use std::path::PathBuf;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ListResult, ObjectMeta, Result};

use super::local::{e_tag, failed, is_temporary, modified};

/// Objects of a page.
const PAGE_OBJECTS: usize = 16_384;

/// A directory, and the prefix of its objects' locations: empty, or ending in a slash.
type Directory = (PathBuf, String);

/// A listing in progress.
#[derive(Debug)]
pub(super) struct Walk {
    current: Option<(Directory, fs::ReadDir)>,
    waiting: Vec<Directory>,
    /// Only later locations are listed.
    offset: String,
}

impl Walk {
    pub(super) fn new(directory: PathBuf, location: &str) -> Self {
        let prefix = match location.is_empty() {
            true => String::new(),
            false => format!("{location}/"),
        };
        Self {
            current: None,
            waiting: vec![(directory, prefix)],
            offset: String::new(),
        }
    }

    pub(super) fn after(mut self, offset: &Path) -> Self {
        offset.as_ref().clone_into(&mut self.offset);
        self
    }

    /// All objects below the directory.
    pub(super) fn into_stream(self) -> BoxStream<'static, Result<ObjectMeta>> {
        let pages = stream::try_unfold(self, |mut walk| async move {
            let page = walk.page()?;
            if page.len() == PAGE_OBJECTS {
                tokio::task::yield_now().await;
            }
            let next = (!page.is_empty()).then(|| (stream::iter(page).map(Ok), walk));
            Ok::<_, object_store::Error>(next)
        });
        pages.try_flatten().boxed()
    }

    /// The objects and directories directly in the directory.
    pub(super) fn into_children(mut self) -> Result<ListResult> {
        let mut objects = Vec::new();
        self.open_next()?;
        self.read_into(&mut objects, usize::MAX)?;
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        let directories = self.waiting.into_iter();
        let mut common_prefixes: Vec<_> = directories
            .filter_map(|(_, prefix)| Path::parse(prefix).ok())
            .collect();
        common_prefixes.sort();
        Ok(ListResult {
            common_prefixes,
            objects,
            extensions: Default::default(),
        })
    }

    fn page(&mut self) -> Result<Vec<ObjectMeta>> {
        let mut page = Vec::new();
        while page.len() < PAGE_OBJECTS && (self.current.is_some() || !self.waiting.is_empty()) {
            if self.current.is_none() {
                self.open_next()?;
            }
            self.read_into(&mut page, PAGE_OBJECTS)?;
        }
        page.sort_by(|a, b| a.location.cmp(&b.location));
        Ok(page)
    }

    fn open_next(&mut self) -> Result<()> {
        let Some(directory) = self.waiting.pop() else {
            return Ok(());
        };
        match fs::read_dir(&directory.0) {
            Ok(entries) => self.current = Some((directory, entries)),
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) => {}
            Err(e) => return Err(failed(&directory.0, e)),
        }
        Ok(())
    }

    /// Reads the open directory until it ends or `objects` is full.
    fn read_into(&mut self, objects: &mut Vec<ObjectMeta>, limit: usize) -> Result<()> {
        while let Some(((directory, prefix), entries)) = &mut self.current
            && objects.len() < limit
        {
            let Some(entry) = entries.next() else {
                self.current = None;
                break;
            };
            let entry = entry.map_err(|e| failed(directory, e))?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let location = [prefix.as_str(), &name].concat();
            if entry
                .file_type()
                .map_err(|e| failed(&entry.path(), e))?
                .is_dir()
            {
                self.waiting.push((entry.path(), location + "/"));
            } else if location > self.offset && !is_temporary(&name) {
                objects.extend(object(&entry.path(), location)?);
            }
        }
        Ok(())
    }
}

/// None if the file has been deleted, or its name is no location.
fn object(path: &std::path::Path, location: String) -> Result<Option<ObjectMeta>> {
    let metadata = match fs::metadata(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|e| failed(path, e))?,
    };
    Ok(Path::parse(location).ok().map(|location| ObjectMeta {
        location,
        last_modified: modified(&metadata),
        size: metadata.len(),
        e_tag: Some(e_tag(&metadata)),
        version: None,
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test]
    async fn a_listing_of_several_pages_has_each_object_once() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("d")).unwrap();
        let names = (0..PAGE_OBJECTS + 10)
            .map(|n| format!("d/{n}"))
            .chain(["a".into(), "e".into()]);
        let mut names: BTreeSet<String> = names.collect();
        for name in &names {
            fs::File::create(directory.path().join(name)).unwrap();
        }
        let walk = Walk::new(directory.path().into(), "").after(&Path::from("a"));
        let listed = walk
            .into_stream()
            .map_ok(|object| object.location.to_string());
        let mut listed: Vec<_> = listed.try_collect().await.unwrap();
        listed.sort();
        names.remove("a");
        assert_eq!(listed, Vec::from_iter(names));
    }
}
