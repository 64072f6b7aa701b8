//! Applies quarantined events again, under the table's current spec.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::future::BoxFuture;
use tidegate_apply::{FileAdmission, SourceFile, SourceInput};
use tidegate_change::source::InputOrder;
use tidegate_change::{BatchResult, Error, Result};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::OffsetRange;
use tidegate_decode::FileFormat;
use tidegate_query::{rejects_at, replayable};
use tidegate_rpc::batch::version_message;

use crate::embedded::TableEngine;
use crate::embedded::apply::{ApplyOptions, Submission};
use crate::input::source::SourceSet;
use crate::spool::SpoolDirectory;

impl TableEngine {
    /// Applies the table's quarantined events as one batch, and removes them from quarantine in the same
    /// commit. Returns `None` if there is nothing to replay.
    ///
    /// # Errors
    /// As [`Self::apply`]. A failed replay leaves the events in quarantine.
    pub fn replay_rejects<'a>(
        &'a self,
        table: &'a str,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Option<BatchResult>>> {
        Box::pin(async move {
            let reader = self.current_reader().await?;
            let snapshot = reader.snapshot(table, None).await?;
            let mut rejects = rejects_at(&reader.log(table)?, &snapshot)?;
            let mut sources = Rebuilt {
                directory: self.sources.open()?,
                files: Vec::new(),
                output: None,
                last: (0, String::new()),
                tag: Feature::RERUNS
                    .is_in(self.member().protocol())
                    .then_some(snapshot.version.0),
            };
            while let Some(batch) = rejects.next_batch().await? {
                sources.extend(&replayable::select(&batch, true)?)?;
            }
            sources.close().map_err(failed)?;
            if sources.files.is_empty() {
                return Ok(None);
            }

            let options = ApplyOptions {
                batch_id: Some(format!("rejects-replay-{}", snapshot.version)),
                dry_run,
                input_order: InputOrder::Overtaken,
                ..ApplyOptions::default()
            };
            let sources = SourceSet::spooled(sources.files, sources.directory);
            let mut submission =
                Submission::of_files(table, sources, options, &*self.options.workers).await?;
            let range = OffsetRange {
                from: Some(replayable::next_version(&snapshot)),
                to: version_message(snapshot.version.next()),
            };
            submission
                .offsets
                .insert(replayable::OFFSET.to_owned(), range);
            let mut result = self.run(&self.identify(submission).await?).await?;
            // The padding of `Rebuilt`.
            result.other.remove("null");
            Ok(Some(result))
        })
    }
}

/// Source files rebuilt from rejects. Each event keeps its file name and record number, because these can be
/// part of its sequence or identity; `null` records fill the gaps.
struct Rebuilt {
    directory: SpoolDirectory,
    files: Vec<SourceFile>,
    output: Option<BufWriter<File>>,
    /// The number and text of the last record written.
    last: (i64, String),
    /// Keeps the records of an append table apart from those of other files with their names.
    tag: Option<u64>,
}

impl Rebuilt {
    fn extend(&mut self, rejects: &RecordBatch) -> Result<()> {
        let (files, events) = (
            replayable::text(rejects, "source_file")?,
            replayable::text(rejects, "event")?,
        );
        let rows = rejects
            .column_by_name("source_row")
            .and_then(|rows| rows.as_primitive_opt::<Int64Type>());
        let rows = rows.ok_or_else(|| Error::internal("rejects lack the column source_row"))?;
        for (at, row) in rows.values().iter().enumerate() {
            self.push(files.value(at), *row, events.value(at))
                .map_err(failed)?;
        }
        Ok(())
    }

    fn push(&mut self, name: &str, row: i64, event: &str) -> io::Result<()> {
        let is_same_file = self.files.last().is_some_and(|file| file.name == name);
        // One record can hold several rejected events, such as both halves of a key change.
        if is_same_file && row == self.last.0 && event == self.last.1 {
            return Ok(());
        }
        if !is_same_file || row <= self.last.0 {
            self.close()?;
        }
        let output = match &mut self.output {
            Some(output) => output,
            closed => {
                let path = self.directory.path().join(self.files.len().to_string());
                let mut output = BufWriter::new(File::create(&path)?);
                // A byte order mark overrides `source.encoding`.
                output.write_all("\u{feff}".as_bytes())?;
                self.files.push(SourceFile {
                    name: name.to_owned(),
                    input: SourceInput::Path(path),
                    format: Some(FileFormat::JsonLines),
                    stamp: None,
                    origin: None,
                    written_ms: None,
                    trace: None,
                    admission: FileAdmission {
                        tag: self.tag,
                        ..FileAdmission::default()
                    },
                });
                closed.insert(output)
            }
        };
        for _ in self.last.0 + 1..row {
            output.write_all(b"null\n")?;
        }
        self.last = (row, event.to_owned());
        writeln!(output, "{}", event.replace(['\r', '\n'], " "))
    }

    fn close(&mut self) -> io::Result<()> {
        self.last.0 = 0;
        self.output
            .take()
            .map_or(Ok(()), |mut output| output.flush())
    }
}

fn failed(error: io::Error) -> Error {
    Error::io("the temporary files of the replay", error)
}
