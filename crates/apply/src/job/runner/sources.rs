//! Tasks that read sources. A worker gets only the byte ranges that its task needs, as a sparse copy of the file.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use blake3::hazmat::HasherExt;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::spec::TableMode;
use tidegate_change::{Error, Result};
use tidegate_decode::{
    FileFormat, FileOutline, HEAD_BYTES, TextRange, count_text, footer_of, outline,
};

use super::loading::Loading;
use super::{Held, Runner};
use crate::events::held::{HeldEvents, HeldOutline};
use crate::job::pool::Called;
use crate::job::task::{
    Access, Fetched, HashTask, Order, Outcome, ReadTask, Segment, SplitTask, TaskSource,
};
use crate::read::{NumberedSource, Round, chunks};
use crate::resources::spill::{SpillDirectory, SpillFile};
use crate::resources::stage::{RowKind, Stage};
use crate::resources::threads::died;
use crate::table::context::JobTable;
use crate::work::{PhaseMeans, SourceFile, SourceInput};

/// Bytes of an object in one request.
const REQUEST_BYTES: usize = 8 << 20;
/// Bytes of a file that are read at a time.
const READ_BYTES: usize = 512 << 10;
/// Concurrent requests for one source, and concurrent sources of a task.
const AT_ONCE: usize = 4;

/// The start of a large source, which every part of it needs: its number and its bytes.
pub(super) type Head = (u32, Arc<Vec<Bytes>>);

/// A source that is ready to be decoded.
struct Staged {
    source: TaskSource,
    file: SourceFile,
    copy: Option<SpillFile>,
}

impl Staged {
    fn numbered(&self) -> NumberedSource<'_> {
        NumberedSource {
            number: self.source.number,
            source: &self.file,
            part: self.source.part.as_ref(),
        }
    }
}

/// A range of a source that this node has, in pieces.
pub(super) fn bytes_of(
    source: &SourceFile,
    range: Range<u64>,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let pieces = move |size: usize| {
        let end = range.end;
        stream::iter(
            range
                .step_by(size)
                .map(move |start| start..end.min(start + size as u64)),
        )
    };
    let name = source.name.clone();
    Ok(match &source.input {
        SourceInput::Object(object) => {
            let object = Arc::clone(object);
            pieces(REQUEST_BYTES)
                .map(move |piece| object.read(piece))
                .buffered(AT_ONCE)
                .boxed()
        }
        SourceInput::Rows(_) => return Err(no_source()),
        SourceInput::Bytes(bytes) => {
            let bytes = bytes.clone();
            let slice = move |piece: Range<u64>| match piece.end <= bytes.len() as u64 {
                true => Ok(bytes.slice(piece.start as usize..piece.end as usize)),
                false => Err(Error::io(&name, std::io::ErrorKind::UnexpectedEof.into())),
            };
            pieces(READ_BYTES).map(slice).boxed()
        }
        SourceInput::Path(path) | SourceInput::Shared(path) => {
            let (file, source) = (
                File::open(path).map_err(|e| Error::io(&name, e))?,
                source.clone(),
            );
            let read = move |piece: Range<u64>| {
                let mut bytes = vec![0; (piece.end - piece.start) as usize];
                let read = file.read_exact_at(&mut bytes, piece.start);
                source.require_unchanged()?;
                read.map(|()| bytes.into()).map_err(|e| Error::io(&name, e))
            };
            pieces(READ_BYTES).map(read).boxed()
        }
    })
}

impl Runner {
    pub(super) async fn hash(&self, task: &HashTask) -> Called<Outcome> {
        let mut hasher = blake3::Hasher::new_derive_key(&task.context);
        hasher.set_input_offset(task.offset);
        for segment in &task.segments {
            match segment {
                Segment::Literal(bytes) => drop(hasher.update(bytes)),
                Segment::Source(at, range) => {
                    let source = task.sources.get(*at).ok_or_else(no_source)?;
                    let mut pieces = self.download(source, range.clone()).await?;
                    while let Some(piece) = pieces.try_next().await? {
                        hasher.update(&piece);
                        // Reading a local file never waits, and new submissions share these threads.
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
        Ok(Outcome::Hash(
            hasher.finalize_non_root().into_iter().collect(),
        ))
    }

    pub(super) async fn outline(
        &self,
        task: &SplitTask<u64>,
        directory: &Arc<SpillDirectory>,
    ) -> Called<Outcome> {
        let source = &task.source;
        if source.format == Some(FileFormat::Arrow) && matches!(source.access, Access::Object(_)) {
            let outline = self.open(source)?.and_then(|file| match file.input {
                SourceInput::Object(object) => Some(object.layout()?.outline(task.asked)),
                _ => None,
            });
            return Ok(Outcome::Outline(outline.unwrap_or(FileOutline::Whole)));
        }
        let tail = source.bytes.saturating_sub(8)..source.bytes;
        let ranges = [0..HEAD_BYTES.min(source.bytes), tail.clone()];
        let staged = self.stage(source, Some(&ranges), directory).await?;
        if let Some(copy) = &staged.copy {
            let tail: Vec<Bytes> = self.download(source, tail).await?.try_collect().await?;
            if let Some(footer) = footer_of(&tail.concat(), source.bytes) {
                self.copy_range(source, footer, copy).await?;
            }
        }
        let own = staged.numbered();
        own.source.require_unchanged()?;
        let file = chunks::named_input(&own)?;
        let found = chunks::decode_plan(&task.spec, &[own], directory)
            .and_then(|plan| outline(&plan, &file, task.asked));
        Ok(Outcome::Outline(found.unwrap_or_else(|error| {
            // Reading the whole file reports the error, with its hints.
            tracing::debug!(source = source.name, %error, "failed to split a source");
            FileOutline::Whole
        })))
    }

    pub(super) async fn count(
        &self,
        task: &SplitTask<TextRange>,
        directory: &Arc<SpillDirectory>,
    ) -> Called<Outcome> {
        let ranges = [0..HEAD_BYTES.min(task.source.bytes), task.asked.needed()];
        let staged = self.stage(&task.source, Some(&ranges), directory).await?;
        let own = staged.numbered();
        own.source.require_unchanged()?;
        let plan = chunks::decode_plan(&task.spec, &[own], directory)?;
        Ok(Outcome::Count(count_text(
            &plan,
            &chunks::named_input(&own)?,
            &task.asked,
        )?))
    }

    pub(super) async fn read(
        self: &Arc<Self>,
        (order, task): (&Order, &ReadTask),
        means: &PhaseMeans,
        directory: &Arc<SpillDirectory>,
        rows: &mut Stage,
    ) -> Called<Outcome> {
        self.begin_round(task.spec.round);
        let stage = |source| self.stage_records(source, directory);
        let staging: Vec<_> = task.sources.iter().map(stage).collect();
        let staged: Vec<Staged> = stream::iter(staging)
            .buffered(AT_ONCE)
            .try_collect()
            .await?;
        let (runner, task, means) = (Arc::clone(self), task.clone(), means.clone());
        let (attempt, number) = (order.attempt, order.number);
        let decode = move || {
            let sources: Vec<_> = staged.iter().map(Staged::numbered).collect();
            let part = Round::new(
                attempt,
                &task.spec,
                &sources,
                &means,
                task.partitioning.as_deref(),
            )?
            .finish()?;
            let (mut outline, mut reserved) = (HeldOutline::default(), None);
            let held = match (&task.partitioning, part.backlog) {
                (None, backlog) => Held::Backlog(backlog.map(Box::new), None),
                (Some(_), None) => Held::Events(None),
                (Some(partitioning), Some(backlog)) => {
                    let budget = runner.host()?.held_budget();
                    let is_snapshot = task.spec.resolved.spec.mode == TableMode::Snapshot;
                    let events = HeldEvents::new(backlog, is_snapshot, |bytes| {
                        reserved = budget.reserve(bytes);
                        reserved.is_some()
                    })?;
                    outline = events.outline(partitioning.ranges)?;
                    Held::Events(Some(Arc::new(events)))
                }
            };
            runner.state().held.insert(number, (held, reserved));
            Ok::<_, Error>((Outcome::Read(part.summaries, outline), part.rejects))
        };
        // A worker's runtime must stay free to serve fetches.
        let (outcome, rejects) = match self.host {
            Some(_) => tokio::task::spawn_blocking(decode).await.map_err(died)??,
            None => decode()?,
        };
        rows.put(RowKind::Rejects, rejects);
        Ok(outcome)
    }

    /// Reads all sources on the coordinator, and may begin their merge.
    pub(super) async fn read_and_load(
        &self,
        (order, task): (&Order, &ReadTask),
        table: &JobTable,
        means: &PhaseMeans,
        rows: &mut Stage,
    ) -> Result<Outcome> {
        self.begin_round(task.spec.round);
        let mut sources = Vec::with_capacity(self.sources.len());
        for (number, source) in (0..).zip(&self.sources) {
            sources.push(NumberedSource {
                number,
                source,
                part: None,
            });
        }
        let loading = Loading {
            order,
            spec: &task.spec,
            sources: &sources,
            table,
            means,
        };
        let (part, merger) = Box::pin(loading.read()).await?;
        let held = Held::Backlog(part.backlog.map(Box::new), merger);
        self.state().held.insert(order.number, (held, None));
        rows.put(RowKind::Rejects, part.rejects);
        Ok(Outcome::Read(part.summaries, HeldOutline::default()))
    }

    /// Drops the events of earlier rounds. Merges stay: a worker may first see the last round when it repeats a lost read.
    fn begin_round(&self, round: u32) {
        let mut state = self.state();
        if round > state.round {
            state.round = round;
            state
                .held
                .retain(|_, (held, _)| matches!(held, Held::Merge(_)));
        }
    }

    /// A source as this node can open it; None if only the coordinator can.
    fn open(&self, source: &TaskSource) -> Result<Option<SourceFile>> {
        let Some(host) = &self.host else {
            return self
                .sources
                .get(source.number as usize)
                .cloned()
                .ok_or_else(no_source)
                .map(Some);
        };
        let (input, stamp) = match &source.access {
            Access::Served(_) => return Ok(None),
            Access::Object(version) => (SourceInput::Object(host.object(version.clone())?), None),
            Access::Shared(stamp) => {
                let path = source.path.as_deref().ok_or_else(no_source)?;
                (SourceInput::Shared(host.shared_file(path)?), *stamp)
            }
        };
        Ok(Some(SourceFile {
            name: source.name.clone(),
            input,
            format: source.format,
            stamp,
            origin: source.path.clone(),
            written_ms: None,
            trace: None,
            admission: source.admission,
        }))
    }

    async fn stage_records(
        &self,
        source: &TaskSource,
        directory: &Arc<SpillDirectory>,
    ) -> Called<Staged> {
        let part = source.part.as_ref();
        let ranges =
            part.map(|part| [&part.shared[..], std::slice::from_ref(&part.bytes)].concat());
        self.stage(source, ranges.as_deref(), directory).await
    }

    /// Makes some ranges of a source readable, or all of it.
    async fn stage(
        &self,
        source: &TaskSource,
        ranges: Option<&[Range<u64>]>,
        directory: &Arc<SpillDirectory>,
    ) -> Called<Staged> {
        let is_readable =
            |file: &SourceFile| ranges.is_none() || !matches!(file.input, SourceInput::Object(_));
        let (input, copy) = match self.open(source)?.filter(is_readable) {
            Some(file) => {
                let (source, copy) = (source.clone(), None);
                return Ok(Staged { source, file, copy });
            }
            None => {
                let (copy, whole) = (directory.file()?, 0..source.bytes);
                copy.set_len(source.bytes)?;
                for range in ranges.unwrap_or_else(|| std::slice::from_ref(&whole)) {
                    match ranges.is_some() && *range == (0..HEAD_BYTES) {
                        true => self.copy_head(source, &copy).await?,
                        false => self.copy_range(source, range.clone(), &copy).await?,
                    }
                }
                (SourceInput::Path(copy.path().to_owned()), Some(copy))
            }
        };
        let file = SourceFile {
            name: source.name.clone(),
            input,
            format: source.format,
            stamp: None,
            // A copy has no partition directories of its own.
            origin: Some(source.path.clone().unwrap_or_default()),
            written_ms: None,
            trace: None,
            admission: source.admission,
        };
        Ok(Staged {
            source: source.clone(),
            file,
            copy,
        })
    }

    async fn copy_range(
        &self,
        source: &TaskSource,
        range: Range<u64>,
        copy: &SpillFile,
    ) -> Called<()> {
        let (mut at, mut pieces) = (range.start, self.download(source, range.clone()).await?);
        while let Some(piece) = pieces.try_next().await? {
            copy.write_at(at, &piece)?;
            at += piece.len() as u64;
        }
        match at == range.end {
            true => Ok(()),
            false => Err(Error::internal(format!(
                "source {}: a download is incomplete",
                source.name
            ))
            .into()),
        }
    }

    /// Copies the head of a source, which is kept for the next part.
    async fn copy_head(&self, source: &TaskSource, copy: &SpillFile) -> Called<()> {
        let known = self
            .state()
            .head
            .clone()
            .filter(|(number, _)| *number == source.number);
        let pieces = match known {
            Some((_, pieces)) => pieces,
            None => Arc::new(
                self.download(source, 0..HEAD_BYTES)
                    .await?
                    .try_collect()
                    .await?,
            ),
        };
        self.state().head = Some((source.number, Arc::clone(&pieces)));
        let write =
            |at: u64, piece: &Bytes| copy.write_at(at, piece).map(|()| at + piece.len() as u64);
        pieces.iter().try_fold(0, write)?;
        Ok(())
    }

    async fn download(
        &self,
        source: &TaskSource,
        range: Range<u64>,
    ) -> Called<BoxStream<'static, Called<Bytes>>> {
        if let Some(file) = self.open(source)? {
            return Ok(bytes_of(&file, range)?.err_into().boxed());
        }
        let Access::Served(Some(coordinator)) = &source.access else {
            return Err(no_source().into());
        };
        let rows = self
            .host()?
            .fetch(coordinator, Fetched::Source(source.number, range))
            .await?;
        let piece = |rows: RecordBatch| {
            let values = rows
                .columns()
                .first()
                .and_then(|column| column.as_binary_opt::<i32>());
            let values = values
                .filter(|_| rows.num_rows() == 1)
                .ok_or_else(no_source)?;
            let bytes = values
                .values()
                .slice_with_length(values.value_offsets()[0] as usize, values.value(0).len());
            Ok(Bytes::from_owner(ArrowBytes(bytes)))
        };
        Ok(rows.map(move |rows| piece(rows?)).boxed())
    }
}

/// Lends an Arrow buffer to [`Bytes`].
struct ArrowBytes(arrow::buffer::Buffer);

impl AsRef<[u8]> for ArrowBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

fn no_source() -> Error {
    Error::internal("a task names a source that is not available")
}
