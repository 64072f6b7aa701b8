//! The order in which pending files are applied, which breaks ties (R-T7).
//!
//! A backlog should give the rows that a running pipeline would have given, so files follow their modification times. The
//! times within a bulk copy are arbitrary, though. Files that arrive without a pause therefore form one *burst*, in which
//! the names decide.
//!
//! For example, `b.csv` at 10:00:00, `part-10.csv` at 10:04:00 and `part-9.csv` at 10:04:01 are applied as `b.csv`,
//! `part-9.csv`, `part-10.csv`.

use std::collections::HashMap;

use tidegate_change::spec::SourceFormat;
use tidegate_decode::routing::names_its_table;
use tidegate_decode::{is_load_file, numbers_by_value};

use crate::FileReader;

/// A longer time between two files of a table ends a burst.
const PAUSE_MS: i64 = 30_000;

impl FileReader<'_> {
    /// Sorts the pending files, which are in the order of their sources and names.
    pub(crate) fn order_pending(&mut self, paths: &[String]) {
        let format = self.session.spec.format;
        if format == SourceFormat::Dms {
            self.pending
                .sort_by_key(|own| !is_load_file(&own.file.name));
        }
        // The tools that write a log name its files in order, and a user who lists sources has chosen one.
        if format == SourceFormat::Dms || names_its_table(format) || paths.len() > 1 {
            return;
        }
        let mut files = std::mem::take(&mut self.pending);
        files.sort_by_key(|own| own.file.modified_ms);
        let mut latest = HashMap::new();
        let mut keyed = Vec::new();
        for pending in files {
            let (file, tables) = (&pending.file, self.session.route(&pending.file.directory()));
            let (burst, last_ms) = latest.entry(tables).or_insert((0_u64, file.modified_ms));
            *burst += u64::from(file.modified_ms.saturating_sub(*last_ms) > PAUSE_MS);
            *last_ms = file.modified_ms;
            keyed.push(((*burst, numbers_by_value(&file.name)), pending));
        }
        keyed.sort_by(|(a, own), (b, other)| (a, &own.file.name).cmp(&(b, &other.file.name)));
        self.pending = keyed.into_iter().map(|(_, pending)| pending).collect();
    }
}
