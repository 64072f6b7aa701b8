//! Lists a landing zone, and opens its files.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use object_store::path::Path as StorePath;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use tidegate_apply::{FileStamp, ObjectVersion, SourceFile, SourceInput};
use tidegate_change::file_trace::FileTrace;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::{FileFormat, Input, SUCCESS_MARKER, is_data_file, is_unfinished};
use tidegate_delta::error::storage;
use tidegate_engine::stores::{Address, ListedObject, intended_name, path_of_key};
use tidegate_stream::host::{Host, blocking};
use tidegate_stream::spec::{StreamSpec, local_path};
use tidegate_stream::staging::source_file;

pub(crate) const DEPTH_MAX: usize = 32;

/// One version of a file.
#[derive(Clone, Debug)]
pub(crate) struct Landed {
    /// The path below the source.
    pub(crate) name: String,
    /// Changes whenever the content may have changed.
    pub(crate) stamp: String,
    pub(crate) bytes: u64,
    pub(crate) modified_ms: i64,
    location: Location,
}

#[derive(Clone, Debug)]
enum Location {
    Local(PathBuf, FileStamp),
    Object(ObjectVersion),
}

/// What the sources hold, each source in name order.
pub(crate) struct Listing {
    pub(crate) files: Vec<Landed>,
    /// The `_SUCCESS` files with which Spark and Hadoop end a directory.
    pub(crate) markers: Vec<Landed>,
    /// The files that are still being written, by their names.
    pub(crate) unfinished: Vec<Landed>,
}

pub(crate) async fn list(host: &Host, spec: &StreamSpec, sources: &[String]) -> Result<Listing> {
    let (mut files, mut named) = (Vec::new(), Vec::new());
    for source in sources {
        if Address::is_one(source) {
            let objects = host
                .sink
                .options()
                .stores
                .list_with(&host.sink.source_address(source)?, is_evidence)
                .await?;
            files.extend(objects.into_iter().map(Landed::object));
        } else {
            let root = host.sink.source_path(local_path(source))?;
            named.push(root.clone());
            files.extend(blocking(move || list_local(&root)).await?);
        }
    }
    // A file that is named directly is read whatever its suffix.
    let is_named = |file: &Landed| named.iter().any(|root| root == file.path());
    let mut unfinished =
        Vec::from_iter(files.extract_if(.., |file| is_unfinished(&file.name) && !is_named(file)));
    // A file below the pipeline's own path has one name, however the command line refers to it.
    if let Some(base) = spec
        .reading
        .base
        .as_deref()
        .filter(|base| sources.iter().any(|source| source != base))
    {
        let (address, directory) = (
            Address::parse(base).ok(),
            local_path(base).canonicalize().ok(),
        );
        for file in files.iter_mut().chain(&mut unfinished) {
            if let Some(name) = file.name_below(address.as_ref(), directory.as_deref()) {
                file.name = name;
            }
        }
    }
    let markers = files.extract_if(.., |file| is_marker(&file.name)).collect();
    super::dms_layout::flatten_partitions(spec, &mut files);
    Ok(Listing {
        files,
        markers,
        unfinished,
    })
}

fn is_marker(name: &str) -> bool {
    name.rsplit_once('/').is_some_and(|(directory, name)| {
        name == SUCCESS_MARKER && is_data_file(&format!("{directory}/file"))
    })
}

/// Whether a file shows how complete the others are.
fn is_evidence(name: &str) -> bool {
    is_marker(name) || is_unfinished(name)
}

fn list_local(root: &Path) -> Result<Vec<Landed>> {
    let mut files = Vec::new();
    let name = root
        .file_name()
        .filter(|_| !root.is_dir())
        .unwrap_or_default();
    let mut open = vec![(root.to_owned(), name.to_string_lossy().into_owned())];
    while let Some((path, name)) = open.pop() {
        if name.matches('/').count() > DEPTH_MAX {
            let message = format!(
                "source {}: directories are nested more than 32 deep",
                root.display()
            );
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("check for a symbolic link loop"));
        }
        match visit(&path, name, &mut open, is_evidence) {
            Ok(file) => files.extend(file),
            // Renamed or archived since its directory was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io(path.display(), error)),
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Returns a file, or adds a directory's entries to `open`: those that may hold data, and those that `is_wanted` accepts.
pub(crate) fn visit(
    path: &Path,
    name: String,
    open: &mut Vec<(PathBuf, String)>,
    is_wanted: fn(&str) -> bool,
) -> io::Result<Option<Landed>> {
    if let Some(stamp) = FileStamp::of(path)? {
        return Ok(Some(Landed::local(path, name, stamp)));
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let child = Path::new(&name)
            .join(entry.file_name())
            .to_string_lossy()
            .into_owned();
        let probe = if entry.file_type()?.is_dir() {
            format!("{child}/file")
        } else {
            child.clone()
        };
        if (is_data_file(&probe) && !is_unfinished(&probe)) || is_wanted(&probe) {
            open.push((entry.path(), child));
        }
    }
    Ok(None)
}

fn locate(host: &Host, version: &ObjectVersion) -> Result<(Arc<dyn ObjectStore>, StorePath)> {
    let store = host
        .sink
        .options()
        .stores
        .open(&Address::parse(&version.source)?)?;
    Ok((store, path_of_key(&version.key)?))
}

fn content_digest(content: impl io::Read) -> io::Result<String> {
    let hash = blake3::Hasher::new().update_reader(content)?.finalize();
    Ok(hash.to_hex()[..32].to_owned())
}

fn entity_tag(content: impl io::Read) -> io::Result<String> {
    let (mut content, mut sum) = (BufReader::new(content), Md5::new());
    while let count @ 1.. = content.fill_buf()?.len() {
        sum.update(content.buffer());
        content.consume(count);
    }
    let sum = u128::from_be_bytes(sum.finalize().into());
    Ok(format!("\"{sum:032x}\""))
}

/// The directories of a file's path, without date and Hive partitions.
pub(crate) fn table_directories(file: &Path) -> Vec<String> {
    let is_partition = |part: &str| {
        part.contains('=')
            || part
                .chars()
                .all(|c| c.is_ascii_digit() || "-_/".contains(c))
    };
    let parts = file.parent().into_iter().flat_map(Path::iter);
    parts
        .map(|part| part.to_string_lossy().into_owned())
        .filter(|part| !is_partition(part))
        .collect()
}

impl Landed {
    fn local(path: &Path, name: String, stamp: FileStamp) -> Self {
        // Files of different sources may agree in name, size and time.
        let place = xxhash_rust::xxh3::xxh3_64(path.as_os_str().as_encoded_bytes());
        Self {
            name,
            stamp: format!("{}-{}-{place:x}", stamp.bytes, stamp.modified_ns),
            bytes: stamp.bytes,
            modified_ms: (stamp.modified_ns / 1_000_000).cast_signed(),
            location: Location::Local(path.to_owned(), stamp),
        }
    }

    pub(crate) fn object(object: ListedObject) -> Self {
        let etag = object.version.etag.clone();
        Self {
            name: object.name,
            stamp: etag.unwrap_or_else(|| object.modified_ms.to_string()),
            bytes: object.version.bytes,
            modified_ms: object.modified_ms,
            location: Location::Object(object.version),
        }
    }

    /// An object below a source.
    pub(crate) fn of_meta(source: String, name: String, meta: ObjectMeta) -> Self {
        Self::object(ListedObject {
            name,
            modified_ms: meta.last_modified.timestamp_millis(),
            version: ObjectVersion {
                source,
                key: meta.location.into(),
                bytes: meta.size,
                etag: meta.e_tag,
            },
        })
    }

    /// The file as it is now, unless it is gone.
    pub(crate) async fn current(self, host: &Host) -> Result<Option<Self>> {
        match self.location {
            Location::Local(path, _) => match FileStamp::of(&path) {
                Ok(stamp) => Ok(stamp.map(|stamp| Self::local(&path, self.name, stamp))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(Error::io(&self.name, error)),
            },
            // Only the next full listing shows whether such an object is gone.
            Location::Object(ref version) if path_of_key(&version.key).is_err() => Ok(Some(self)),
            Location::Object(version) => {
                let (store, key) = locate(host, &version)?;
                match store.head(&key).await {
                    Ok(meta) => Ok(Some(Self::of_meta(version.source, self.name, meta))),
                    Err(object_store::Error::NotFound { .. }) => Ok(None),
                    Err(error) => Err(storage(&self.name, error)),
                }
            }
        }
    }

    /// The file of the same source that has another name, if there is one.
    pub(crate) async fn neighbor(&self, host: &Host, name: &str) -> Result<Option<Self>> {
        let path = self.path().to_string_lossy();
        let path = format!("{}{name}", path.strip_suffix(&self.name).unwrap_or(&path));
        let mut other = Self {
            name: name.to_owned(),
            ..self.clone()
        };
        match &mut other.location {
            Location::Local(own, _) => *own = path.into(),
            Location::Object(version) => version.key = path,
        }
        other.current(host).await
    }

    /// Identifies this version of the file.
    pub(crate) fn id(&self) -> String {
        format!("{}\t{}", self.name, self.stamp)
    }

    /// Its path, or its key in the bucket.
    pub(crate) fn path(&self) -> &Path {
        match &self.location {
            Location::Local(path, _) => path.as_path(),
            Location::Object(version) => Path::new(&version.key),
        }
    }

    /// Its path, or what its key was meant to be.
    fn intended_path(&self) -> PathBuf {
        match &self.location {
            Location::Local(path, _) => path.clone(),
            Location::Object(version) => intended_name(&version.key).into_owned().into(),
        }
    }

    fn name_below(&self, address: Option<&Address>, directory: Option<&Path>) -> Option<String> {
        let base = match &self.location {
            Location::Local(..) => directory?.to_path_buf(),
            Location::Object(version) => {
                let source = Address::parse(&version.source).ok()?;
                PathBuf::from(
                    address
                        .filter(|base| base.holds(&source))?
                        .path()
                        .to_string(),
                )
            }
        };
        let name = self
            .intended_path()
            .strip_prefix(base)
            .ok()?
            .to_string_lossy()
            .into_owned();
        (!name.is_empty()).then_some(name)
    }

    /// The source table: the directories below the source or, if there are none, the one that holds the file.
    pub(crate) fn directory(&self) -> String {
        let below = table_directories(Path::new(&self.name));
        if below.is_empty() {
            return table_directories(&self.intended_path())
                .pop()
                .unwrap_or_else(|| "files".to_owned());
        }
        below.join(".")
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.location, Location::Local(..))
    }

    /// Some bytes of the file as it is now.
    pub(crate) async fn read_range(&self, host: &Host, range: Range<u64>) -> Result<Bytes> {
        match &self.location {
            Location::Local(path, _) => {
                let path = host.sink.source_path(path)?;
                let mut bytes = vec![0; usize::try_from(range.end - range.start).unwrap_or(0)];
                File::open(path)
                    .and_then(|file| file.read_exact_at(&mut bytes, range.start))
                    .map_err(|e| Error::io(&self.name, e))?;
                Ok(bytes.into())
            }
            Location::Object(version) => {
                let (store, key) = locate(host, version)?;
                let read = store.get_range(&key, range).await;
                read.map_err(|e| storage(&self.name, e))
            }
        }
    }

    /// Whether its stamp is an entity tag, which can be a digest of the content.
    pub(crate) fn is_object(&self) -> bool {
        matches!(self.location, Location::Object(_))
    }

    /// Identifies the content, so that a file that was only touched or copied again is not applied twice.
    pub(crate) fn digest(&self) -> Result<String> {
        self.start_digest(u64::MAX)
    }

    /// The digest that a local file had when it was so long, if it has only grown since.
    pub(crate) fn start_digest(&self, bytes: u64) -> Result<String> {
        let Location::Local(path, _) = &self.location else {
            return Ok(self.stamp.clone());
        };
        File::open(path)
            .and_then(|file| content_digest(io::Read::take(file, bytes)))
            .map_err(|e| Error::io(&self.name, e))
    }

    /// Where it is, and which file it is there.
    pub(crate) fn trace(&self) -> Option<FileTrace> {
        match &self.location {
            Location::Local(path, _) => FileTrace::of_file(path),
            Location::Object(version) => Some(FileTrace::of_key(&version.key)),
        }
    }

    /// The modification time of a local file, if it is so precise that it identifies the file.
    pub(crate) fn precise_time_ns(&self) -> Option<u64> {
        match &self.location {
            Location::Local(_, stamp) => {
                Some(stamp.modified_ns).filter(|time| !time.is_multiple_of(1_000_000))
            }
            Location::Object(_) => None,
        }
    }

    /// The digest that the file had before it was compressed. That of an object is its entity tag, which is the MD5 sum
    /// of most objects in S3 and Cloud Storage.
    pub(crate) async fn uncompressed_digest(&self, host: &Host) -> Result<String> {
        let (name, input) = (self.name.clone(), self.open(host, None)?.input);
        blocking(move || {
            let failed = |e| Error::io(&name, e);
            let open = |path: &Path| Input::File(File::open(path)?).decompressed();
            match &input {
                SourceInput::Shared(path) => open(path).and_then(content_digest),
                SourceInput::Object(object) => open(&object.fetch()?).and_then(entity_tag),
                _ => return Err(Error::internal("a listed file has no location")),
            }
            .map_err(failed)
        })
        .await
    }

    /// The file as input to a batch. Reading fails if it has changed since it was listed.
    pub(crate) fn open(&self, host: &Host, format: Option<FileFormat>) -> Result<SourceFile> {
        let (input, stamp) = match &self.location {
            // A symbolic link may lead out of the allowed directories.
            Location::Local(path, stamp) => (
                SourceInput::Shared(host.sink.source_path(path)?),
                Some(*stamp),
            ),
            Location::Object(version) => {
                let object = host
                    .sink
                    .options()
                    .stores
                    .object(version.clone(), &host.sink.scratch())?;
                let stamp = FileStamp {
                    bytes: self.bytes,
                    modified_ns: self
                        .modified_ms
                        .max(0)
                        .cast_unsigned()
                        .saturating_mul(1_000_000),
                };
                (SourceInput::Object(object), Some(stamp))
            }
        };
        Ok(SourceFile {
            stamp,
            ..source_file(&self.name, input, format)
        })
    }
}
