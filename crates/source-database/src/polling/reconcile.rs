//! Compares a polled table with all rows of its source, and turns the differences into events.

use std::sync::Arc;

use tidegate_capture::Staged;
use tidegate_change::{Code, Error, Result};
use tidegate_query::compare::Comparison;
use tidegate_stream::spec::is_plain;

use super::reads::{Outcome, Read};
use crate::progress::polled::Watermark;
use crate::rows::{Corrector, Stored};

impl Read {
    pub(super) async fn compare(&self) -> Result<Outcome> {
        let (files, watermark) = self.export().await?;
        let corrector = self.corrector().await?;
        let (files, comparison) = corrector.run(files).await?;
        check_deletes(corrector.spec().max_delete_fraction, &comparison)?;
        Ok(Outcome {
            files,
            watermark,
            rows: comparison.equal + comparison.different + comparison.missing,
            ..Outcome::default()
        })
    }

    pub(super) async fn replace(&self) -> Result<Outcome> {
        let (files, watermark) = self.export().await?;
        let batches = files.iter().flat_map(Staged::batches);
        let counts = batches.map(|rows| Ok(rows?.num_rows() as u64));
        let rows = counts.sum::<Result<_>>()?;
        Ok(Outcome {
            files: self.with_deletes(files, rows).await?,
            rows,
            watermark,
            replaces: true,
            ..Outcome::default()
        })
    }

    async fn corrector(&self) -> Result<Corrector> {
        let stored = Stored::open(&self.host, &self.table).await?;
        Ok(Corrector::new(
            &self.host,
            stored,
            self.source.layout(),
            self.plan(),
        ))
    }

    /// Enforces `max_delete_fraction` on a replacement. A table with history keeps its rows, so it needs the deletes.
    async fn with_deletes(&self, files: Vec<Staged>, rows: u64) -> Result<Vec<Staged>> {
        let corrector = self.corrector().await?;
        // The table takes a changed setting only with its replacement.
        let limit = self
            .source
            .target
            .spec(None, &self.source.layout().keys())?
            .max_delete_fraction;
        let limit = limit.or_else(|| corrector.spec().max_delete_fraction);
        let keeps_rows = !is_plain(corrector.spec());
        if limit.is_none() && !keeps_rows {
            return Ok(files);
        }
        let files = Arc::new(files);
        let (deletes, comparison) = corrector.run_on_keys(Arc::clone(&files), rows).await?;
        check_deletes(limit, &comparison)?;
        let files = Arc::into_inner(files);
        let mut files = files.ok_or_else(|| Error::internal("an export is still being read"))?;
        files.extend(deletes.filter(|_| keeps_rows));
        Ok(files)
    }

    /// All rows of the source, and the watermark that precedes them if this is the first read.
    async fn export(&self) -> Result<(Vec<Staged>, Option<Watermark>)> {
        let (mut reader, permit) = self.pool.take().await?;
        let watermark = self.first_watermark(&mut reader).await?;
        let scan = reader.scan(&self.source.relation, self.plan()).await?;
        let (reader, files) = scan.export().await?;
        self.pool.give_back(reader);
        drop(permit);
        Ok((self.transformed(files, false).await?, watermark))
    }
}

fn check_deletes(limit: Option<f64>, comparison: &Comparison) -> Result<()> {
    let (deletes, rows) = (
        comparison.extra,
        comparison.extra + comparison.equal + comparison.different,
    );
    match limit {
        Some(limit) if deletes as f64 > limit * rows as f64 => {
            let message = format!(
                "the source lacks {deletes} of its {rows} rows, and max_delete_fraction is {limit}"
            );
            Err(Error::new(Code::TooManyDeletes, message)
                .with_hint("check the source, or raise max_delete_fraction in the pipeline file"))
        }
        _ => Ok(()),
    }
}
