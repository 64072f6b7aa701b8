//! The sources of a batch: which files they are, and what tells their content.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tidegate_apply::job::{self, Activity, HashInput};
use tidegate_apply::work::{FileAdmission, FileStamp, SourceFile, SourceInput};
use tidegate_change::file_trace::FileTrace;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::{JobKind, JobSize, Workers, with_pool};
use tidegate_decode::{FileFormat, is_data_file, is_unfinished};
use tokio::sync::oneshot;

use crate::completeness::{FileSelection, is_evidence};
use crate::input::glob;
use crate::spool::upload::Upload;
use crate::spool::{Spool, SpoolDirectory};
use crate::stores::{self, Address, RemoteStores};

/// Name that standard input has in errors and in `_source_file`.
const STDIN_NAME: &str = "-";
/// Bytes read at a time.
const READ_BYTES: usize = 1 << 20;
/// Begins every input digest, so that a change of what is hashed changes all of them.
const DIGEST_CONTEXT: &str = "tidegate input digest 1";

/// A source as the user names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceArgument {
    /// A file, a directory, or a pattern.
    Path(String),
    /// Standard input.
    Stdin,
}

impl SourceArgument {
    /// The source that a word of the command line names.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        if text == STDIN_NAME {
            Self::Stdin
        } else {
            Self::Path(text.to_owned())
        }
    }
}

/// A file that a source names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalFile {
    /// Name that errors, rejects and `_source_file` show.
    pub name: String,
    /// Where its bytes come from.
    pub input: LocalInput,
}

/// Where the bytes of a local source come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalInput {
    /// A regular file, which can be read as often as it is wanted.
    File(PathBuf),
    /// What gives its bytes once, such as a pipe.
    Once(LocalStream),
}

/// Bytes that can be read once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalStream {
    /// A pipe, or whatever else at a path is no regular file.
    Pipe(PathBuf),
    /// Standard input.
    Stdin,
}

impl LocalStream {
    /// Opens it for its one reader.
    ///
    /// # Errors
    /// What the system says.
    pub fn open(&self) -> Result<Box<dyn Read + Send>> {
        match self {
            Self::Stdin => Ok(Box::new(io::stdin())),
            Self::Pipe(path) => match File::open(path) {
                Ok(file) => Ok(Box::new(file)),
                Err(e) => Err(Error::io(path.display(), e)),
            },
        }
    }
}

impl LocalInput {
    fn of(path: PathBuf) -> Self {
        // What cannot be looked at is told when it is opened.
        match fs::metadata(&path) {
            Ok(metadata) if !metadata.is_file() => Self::Once(LocalStream::Pipe(path)),
            _ => Self::File(path),
        }
    }
}

/// The files that the arguments name, in their order; directories in name order.
///
/// # Errors
/// `NOT_FOUND` for a source that names no file, `UNSUPPORTED` for an address, or what the disk says.
pub fn local_files(
    arguments: &[SourceArgument],
    selection: FileSelection,
) -> Result<Vec<LocalFile>> {
    let mut files = Vec::new();
    for argument in arguments {
        match argument {
            SourceArgument::Stdin => files.push(LocalFile {
                name: STDIN_NAME.to_owned(),
                input: LocalInput::Once(LocalStream::Stdin),
            }),
            SourceArgument::Path(text) => {
                files.extend(
                    expand(text, selection)?
                        .into_iter()
                        .map(|(name, path)| LocalFile {
                            name,
                            input: LocalInput::of(path),
                        }),
                );
            }
        }
    }
    if files.is_empty() {
        return Err(no_file());
    }
    Ok(files)
}

fn no_file() -> Error {
    Error::new(Code::InvalidArgument, "the sources contain no files")
}

/// The files of a batch; what was spooled of them goes with this value.
#[derive(Debug, Default)]
pub struct SourceSet {
    pub files: Vec<SourceFile>,
    spooled: Vec<PathBuf>,
    spool: Option<SpoolDirectory>,
    upload: Option<Upload>,
}

impl Drop for SourceSet {
    fn drop(&mut self) {
        for path in &self.spooled {
            let _ = fs::remove_file(path);
        }
    }
}

impl SourceSet {
    /// Files that came by stream, with the directory that holds them.
    pub(crate) fn spooled(files: Vec<SourceFile>, directory: SpoolDirectory) -> Self {
        Self {
            files,
            spooled: Vec::new(),
            spool: Some(directory),
            upload: None,
        }
    }

    /// The files of an upload.
    pub fn uploaded(files: Vec<SourceFile>, upload: Upload) -> Self {
        Self {
            files,
            spooled: Vec::new(),
            spool: None,
            upload: Some(upload),
        }
    }

    /// The same files, which last only as long as this set.
    pub(crate) fn shared(&self) -> Self {
        Self {
            files: self.files.clone(),
            spooled: Vec::new(),
            spool: None,
            upload: self.upload.clone(),
        }
    }

    /// The files that the arguments name, in their order; directories and prefixes in name order.
    pub(crate) async fn collect(
        arguments: &[SourceArgument],
        selection: FileSelection,
        format: Option<FileFormat>,
        spool: &Spool,
        stores: &RemoteStores,
    ) -> Result<Self> {
        let mut set = Self::default();
        for argument in arguments {
            match argument {
                SourceArgument::Path(text) if Address::is_one(text) => {
                    let address = Address::parse(text)?;
                    let directory = set.download_directory(spool)?;
                    let files =
                        object_files(&address, selection, format, stores, &directory).await?;
                    set.files.extend(files);
                }
                local => set.collect_local(local, selection, format, spool)?,
            }
        }
        if set.files.is_empty() {
            return Err(no_file());
        }
        Ok(set)
    }

    fn collect_local(
        &mut self,
        argument: &SourceArgument,
        selection: FileSelection,
        format: Option<FileFormat>,
        spool: &Spool,
    ) -> Result<()> {
        for LocalFile { name, input } in local_files(std::slice::from_ref(argument), selection)? {
            let (trace, path) = match input {
                LocalInput::File(path) => (FileTrace::of_file(&path), path),
                // It is read twice: for the digest, then for its events.
                LocalInput::Once(stream) => {
                    (None, self.spool_stream(&name, &stream, spool.directory())?)
                }
            };
            self.push(name, path, format).trace = trace;
        }
        Ok(())
    }

    /// The directory for this batch's downloads.
    pub(super) fn download_directory(&mut self, spool: &Spool) -> Result<PathBuf> {
        let directory = match self.spool.take() {
            Some(directory) => directory,
            None => spool.open()?,
        };
        Ok(self.spool.insert(directory).path().to_owned())
    }

    pub(crate) fn push(
        &mut self,
        name: String,
        path: PathBuf,
        format: Option<FileFormat>,
    ) -> &mut SourceFile {
        self.files.push_mut(SourceFile {
            name,
            // What cannot be looked at now cannot be opened later.
            stamp: FileStamp::of(&path).ok().flatten(),
            input: SourceInput::Path(path),
            format,
            origin: None,
            written_ms: None,
            trace: None,
            admission: FileAdmission::default(),
        })
    }

    /// The digest of names and bytes of all files: what the submitter sent, and nothing of the table. Workers compute
    /// it if the files are large and they reach them all.
    ///
    /// # Errors
    /// A failure to read a file, or `UNAVAILABLE` in a job that reaches no worker.
    pub fn digest_with<'a>(
        &'a mut self,
        workers: &'a dyn Workers,
        table: &'a str,
    ) -> BoxFuture<'a, Result<Digest>> {
        Box::pin(async move {
            let is_shared = |file: &SourceFile| {
                matches!(file.input, SourceInput::Shared(_) | SourceInput::Object(_))
            };
            let size = |file: &SourceFile| file.input.bytes().filter(|_| is_shared(file));
            if let Some(sizes) = self.files.iter().map(size).collect::<Option<Vec<u64>>>() {
                let job = JobSize {
                    table,
                    bytes: sizes.iter().sum(),
                    kind: JobKind::Foreground,
                };
                let files = &self.files;
                let hashed = with_pool(workers, job, async |pool| match pool {
                    Some(pool) => {
                        job::hash(DIGEST_CONTEXT, &hash_input(files, &sizes), files, pool).await
                    }
                    None => Ok(None),
                });
                // A job waits for workers or moves to another node. Any other caller may need no worker after this: it
                // may be about to record a job, or to repeat the result of a committed batch.
                let is_in_job = Activity::current().is_some_and(|activity| activity.is_of_job());
                match hashed.await {
                    Ok(Some(digest)) => return Ok(digest),
                    Ok(None) => {}
                    Err(error) if error.code() == Code::Unavailable && !is_in_job => {
                        tracing::debug!(table, %error, "hashing the sources without workers");
                    }
                    Err(error) => return Err(error),
                }
            }
            // Dropping the receiver stops the thread.
            let (sender, digest) = oneshot::channel();
            let files = self.prefetched()?;
            tokio::task::spawn_blocking(move || {
                let digest = digest_of(&files, &|| sender.is_closed());
                drop(sender.send(digest));
            });
            digest
                .await
                .map_err(|e| Error::internal("failed to hash the sources").with_source(e))?
        })
    }

    /// The files, whose objects are downloading in parallel.
    fn prefetched(&mut self) -> Result<Vec<SourceFile>> {
        let objects = self.files.iter().filter_map(|file| match &file.input {
            SourceInput::Object(object) => Some(object),
            _ => None,
        });
        if let Some(spool) = &mut self.spool {
            spool.reserve(objects.clone().map(|object| object.version().bytes).sum())?;
        }
        objects.for_each(|object| object.prefetch());
        Ok(self.files.clone())
    }

    pub(crate) fn is_upload(&self) -> bool {
        self.upload.is_some()
    }

    /// The digest that derives a batch id. Equal files in different partition directories are different batches.
    pub(crate) fn with_partitions(&self, digest: Digest) -> Digest {
        let partitions = self.files.iter().flat_map(SourceFile::partitions_above);
        partitions.fold(digest, |digest, partition| {
            Digest::of(format!("{digest}/{partition}").as_bytes())
        })
    }

    /// The same for dated directories.
    pub(crate) fn with_dates(&self, digest: Digest) -> Digest {
        let directories = self.files.iter().flat_map(SourceFile::directories_above);
        let dated = directories.filter(|name| !name.contains('=') && !is_on(Mutant::IgnoresDates));
        dated.fold(digest, |digest, name| {
            Digest::of(format!("{digest}/{name}").as_bytes())
        })
    }

    fn spool_stream(&mut self, name: &str, stream: &LocalStream, spool: &Path) -> Result<PathBuf> {
        fs::create_dir_all(spool).map_err(|e| Error::io(spool.display(), e))?;
        let path = spool.join(format!(
            "stream-{}-{}",
            std::process::id(),
            self.spooled.len()
        ));
        let mut file = File::create(&path).map_err(|e| Error::io(path.display(), e))?;
        self.spooled.push(path.clone());
        let what = match stream {
            LocalStream::Stdin => "standard input",
            LocalStream::Pipe(_) => name,
        };
        io::copy(&mut stream.open()?, &mut file).map_err(|e| Error::io(what, e))?;
        Ok(path)
    }
}

/// The objects of an address. One that this node reads is downloaded to `directory`.
pub(super) async fn object_files(
    address: &Address,
    selection: FileSelection,
    format: Option<FileFormat>,
    stores: &RemoteStores,
    directory: &Path,
) -> Result<Vec<SourceFile>> {
    let objects = stores::objects_at(stores, address, selection, directory).await?;
    let files = objects.into_iter().map(|(name, object)| SourceFile {
        name,
        trace: Some(FileTrace::of_key(&object.version().key)),
        admission: FileAdmission::default(),
        input: SourceInput::Object(object),
        format,
        stamp: None,
        origin: None,
        written_ms: None,
    });
    Ok(files.collect())
}

/// The digest of files, computed on this thread.
pub(crate) fn digest_of(files: &[SourceFile], is_stopped: &dyn Fn() -> bool) -> Result<Digest> {
    let mut digest = InputDigest::default();
    let mut buffer = vec![0; READ_BYTES];
    for file in files {
        digest.begin(&file.name);
        match &file.input {
            SourceInput::Rows(rows) => digest.update(&rows.to_stream()?),
            SourceInput::Bytes(bytes) => digest.update(bytes),
            SourceInput::Object(object) => digest
                .update_from(&object.fetch()?, &mut buffer, is_stopped)
                .map_err(|e| Error::io(&file.name, e))?,
            SourceInput::Path(path) | SourceInput::Shared(path) => {
                digest
                    .update_from(path, &mut buffer, is_stopped)
                    .map_err(|e| Error::io(path.display(), e))?;
            }
        }
        digest.end();
    }
    Ok(digest.finish())
}

/// What [`InputDigest`] hashes for files of these sizes.
fn hash_input(files: &[SourceFile], sizes: &[u64]) -> Vec<HashInput> {
    let input = |((number, file), bytes): ((u32, &SourceFile), &u64)| {
        let name = [
            &(file.name.len() as u64).to_le_bytes(),
            file.name.as_bytes(),
        ]
        .concat();
        [
            HashInput::Literal(name),
            HashInput::Source(number, *bytes),
            HashInput::Literal(bytes.to_le_bytes().into()),
        ]
    };
    (0..).zip(files).zip(sizes).flat_map(input).collect()
}

/// Digest of files, as their bytes come.
#[derive(Debug)]
pub struct InputDigest {
    hasher: blake3::Hasher,
    file_bytes: u64,
}

impl Default for InputDigest {
    fn default() -> Self {
        Self {
            hasher: blake3::Hasher::new_derive_key(DIGEST_CONTEXT),
            file_bytes: 0,
        }
    }
}

impl InputDigest {
    /// Begins a file.
    pub fn begin(&mut self, name: &str) {
        self.hasher.update(&(name.len() as u64).to_le_bytes());
        self.hasher.update(name.as_bytes());
        self.file_bytes = 0;
    }

    /// Adds the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.file_bytes += bytes.len() as u64;
    }

    /// Ends the file.
    pub fn end(&mut self) {
        self.hasher.update(&self.file_bytes.to_le_bytes());
    }

    /// The digest of all files.
    pub fn finish(&self) -> Digest {
        Digest(*self.hasher.finalize().as_bytes())
    }

    fn update_from(
        &mut self,
        path: &Path,
        buffer: &mut [u8],
        is_stopped: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        let mut file = File::open(path)?;
        loop {
            if is_stopped() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let count = file.read(buffer)?;
            if count == 0 {
                return Ok(());
            }
            self.update(buffer.get(..count).unwrap_or_default());
        }
    }
}

/// The files of one argument, with the names that errors and `_source_file` show.
pub(crate) fn expand(text: &str, selection: FileSelection) -> Result<Vec<(String, PathBuf)>> {
    if let Some((scheme, _)) = text.split_once("://") {
        let message = format!("source {text}: store {scheme} is not supported here");
        return Err(Error::new(Code::Unsupported, message));
    }
    let path = Path::new(text);
    let base = |path: &Path| {
        let name = path.file_name().unwrap_or(path.as_os_str());
        name.to_string_lossy().into_owned()
    };
    let bytes = |path: &PathBuf| Some(fs::metadata(path).ok()?.len());
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(_) if glob::is_pattern(text) => {
            let files = glob::expand(text)?.into_iter();
            let mut files = Vec::from_iter(files.map(|path| (base(&path), path)));
            // A pattern such as `*.tmp` or `_*` asks for the files that others skip.
            if !base(path).starts_with('_') && !is_unfinished(&base(path)) {
                files = selection.select(text, files, bytes)?;
            }
            if files.is_empty() {
                return Err(Error::new(
                    Code::NotFound,
                    format!("source {text}: no files match"),
                ));
            }
            return Ok(files);
        }
        Err(e) => return Err(Error::io(format!("source {text}"), e)),
    };
    if !metadata.is_dir() {
        return Ok(vec![(base(path), path.to_owned())]);
    }
    let mut files = Vec::new();
    files_below(path, "", &mut files)?;
    files.sort();
    let files = selection.select(text, files, bytes)?;
    if files.is_empty() {
        return Err(Error::new(
            Code::NotFound,
            format!("source {text}: the directory contains no data files"),
        ));
    }
    Ok(files)
}

fn files_below(directory: &Path, prefix: &str, files: &mut Vec<(String, PathBuf)>) -> Result<()> {
    for entry in fs::read_dir(directory).map_err(|e| Error::io(directory.display(), e))? {
        let entry = entry.map_err(|e| Error::io(directory.display(), e))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (name, path) = (format!("{prefix}{name}"), entry.path());
        let is_directory = path.is_dir();
        let probe = match is_directory {
            true => format!("{name}/file"),
            false => name.clone(),
        };
        if !is_data_file(&probe) && !is_evidence(&probe) {
            continue;
        }
        if is_directory {
            files_below(&path, &format!("{name}/"), files)?;
        } else {
            files.push((name, path));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use tidegate_apply::job::Pool;

    use super::*;

    #[derive(Debug)]
    struct UnreachableWorkers;

    #[async_trait]
    impl Workers for UnreachableWorkers {
        async fn pool(&self, _: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
            Err(Error::new(Code::Unavailable, "all workers are unreachable"))
        }
    }

    #[tokio::test]
    async fn only_a_job_needs_workers_to_hash_shared_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events.jsonl");
        fs::write(&path, "{}\n").unwrap();
        let mut set = SourceSet::default();
        set.push("events.jsonl".into(), path.clone(), None);
        set.files[0].input = SourceInput::Shared(path);

        let mut expected = InputDigest::default();
        expected.begin("events.jsonl");
        expected.update(b"{}\n");
        expected.end();
        let digest = set.digest_with(&UnreachableWorkers, "t").await;
        assert_eq!(digest.unwrap(), expected.finish());

        let job = Arc::new(Activity::of_job());
        let in_job = job.scope(set.digest_with(&UnreachableWorkers, "t")).await;
        assert_eq!(in_job.unwrap_err().code(), Code::Unavailable);
    }

    #[tokio::test]
    async fn a_directory_is_read_in_name_order_and_named_from_its_top() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("b")).unwrap();
        for name in ["z.jsonl", "b/x.jsonl", "a.jsonl", ".hidden"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        let argument = SourceArgument::parse(&dir.path().display().to_string());
        let (spool, stores) = (
            Spool::new(dir.path().join(".spool"), 1 << 20),
            RemoteStores::default(),
        );
        let set =
            SourceSet::collect(&[argument], FileSelection::Finished, None, &spool, &stores).await;
        let set = set.unwrap();
        let names: Vec<_> = set.files.iter().map(|file| file.name.as_str()).collect();
        assert_eq!(names, ["a.jsonl", "b/x.jsonl", "z.jsonl"]);
        let digest = || digest_of(&set.files, &|| false).unwrap();
        let before = digest();
        assert_eq!(before, digest());
        fs::write(dir.path().join("z.jsonl"), "other").unwrap();
        assert_ne!(before, digest());
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn what_a_pipe_gives_can_be_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("events");
        let made = std::process::Command::new("mkfifo").arg(&pipe).status();
        assert!(made.unwrap().success());
        let writer = std::thread::spawn({
            let pipe = pipe.clone();
            move || fs::write(pipe, "{\"id\":1}\n")
        });
        let argument = SourceArgument::parse(&pipe.display().to_string());
        let (spool, stores) = (
            Spool::new(dir.path().join(".spool"), 1 << 20),
            RemoteStores::default(),
        );
        let set =
            SourceSet::collect(&[argument], FileSelection::Finished, None, &spool, &stores).await;
        let set = set.unwrap();
        writer.join().unwrap().unwrap();
        let [file] = set.files.as_slice() else {
            panic!("one source, not {:?}", set.files)
        };
        assert_eq!(file.name, "events");
        let SourceInput::Path(path) = &file.input else {
            panic!("not on disk: {:?}", file.input)
        };
        for _ in 0..2 {
            assert_eq!(fs::read_to_string(path).unwrap(), "{\"id\":1}\n");
        }
    }
}
