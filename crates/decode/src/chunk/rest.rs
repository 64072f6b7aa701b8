//! The records that a text file has gained since it was applied. They keep their numbers and lines.

use std::io::Read;

use tidegate_change::Result;

use super::{Chunk, Chunks, Content};
use crate::input::{Input, unreadable};
use crate::syntax::csv::CsvRecords;

impl Input {
    /// The first bytes of the uncompressed content.
    ///
    /// # Errors
    /// A failure to read.
    pub fn start(self, bytes: u64) -> Result<Self> {
        let content = self.decompressed().map_err(unreadable)?;
        Ok(Self::Read(Box::new(content.take(bytes))))
    }
}

impl Chunks {
    /// The same chunks without the records of `applied`, which is the [start](Input::start) of the same file.
    ///
    /// # Errors
    /// Those of reading that start.
    pub fn after(mut self, mut applied: Self) -> Result<Self> {
        let last = applied
            .by_ref()
            .try_fold(None, |_, chunk| chunk.map(Some))?;
        self.first_row = last
            .and_then(|chunk| chunk.open_record())
            .unwrap_or(applied.row);
        Ok(self)
    }

    /// The next chunk that has records from `first_row` on, without its earlier ones.
    pub(super) fn cut_rest(&mut self) -> Result<Option<Chunk>> {
        while let Some(mut chunk) = self.cut()? {
            let skipped = self.first_row.saturating_sub(chunk.first_row);
            if skipped == 0 {
                return Ok(Some(chunk));
            }
            if self.row > self.first_row {
                chunk.skip(skipped, self.cutter.counts_blank_lines());
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}

impl super::Cutter {
    /// Whether a blank line is a record, as Debezium's tombstones are.
    fn counts_blank_lines(&self) -> bool {
        matches!(self, Self::Lines { envelope, .. } if *envelope == crate::plan::Envelope::Debezium)
    }
}

impl Chunk {
    /// The number of a CSV record with a quote that is still open at the end. It was invalid, and may be complete now.
    fn open_record(&self) -> Option<u64> {
        let Content::Csv { header, bytes } = &self.content else {
            return None;
        };
        let ended = [bytes, &b"\n"[..]].concat();
        let extent = CsvRecords::extent(&ended, header.dialect, false);
        (extent.bytes < bytes.len()).then_some(self.first_row + extent.records)
    }

    /// Removes the first records. Only text grows at its end, so other content stays whole.
    fn skip(&mut self, records: u64, counts_blank_lines: bool) {
        let lines = match &mut self.content {
            Content::Csv { header, bytes } => {
                let extent = CsvRecords::extent_of(bytes, header.dialect, true, records);
                *bytes = bytes.slice(extent.bytes..);
                extent.lines
            }
            Content::Lines(bytes) | Content::Records(bytes) => {
                let mut skipped = (0, 0, 0);
                for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                    let (length, lines, found) = skipped;
                    if found == records {
                        break;
                    }
                    let is_record = counts_blank_lines || !line.trim_ascii().is_empty();
                    skipped = (length + line.len(), lines + 1, found + u64::from(is_record));
                }
                let (length, lines, _) = skipped;
                *bytes = bytes.slice(length..);
                lines
            }
            Content::Parquet { .. } | Content::Arrow(_) => return,
        };

        self.first_row += records;
        match &mut self.line_offsets {
            Some(offsets) => *offsets = offsets.iter().copied().skip(lines as usize).collect(),
            None => self.first_line += lines,
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::TableSpec;
    use tidegate_change::spec::ResolvedSpec;

    use super::*;
    use crate::{DecodePlan, open};

    /// The number and line of each record of `added`.
    fn rest(name: &str, applied: &str, added: &str) -> Vec<(u64, Option<u64>)> {
        let spec =
            "name: t\nmode: append\nschema: [{name: a, type: string}, {name: b, type: string}]";
        let resolved = ResolvedSpec::declared(TableSpec::from_yaml(spec).unwrap());
        let plan = DecodePlan::new(&resolved).unwrap();
        let input = || Input::Bytes(format!("{applied}{added}").into());
        let open = |input| open(&plan, None, name, input, None).unwrap();
        let start = open(input().start(applied.len() as u64).unwrap());

        let mut places = Vec::new();
        for chunk in open(input()).after(start).unwrap() {
            for batch in plan.decode(&chunk.unwrap()).unwrap().batches {
                let found = (0..batch.len()).map(|event| batch.origin.place(event));
                places.extend(found.map(|place| (place.row, place.line)));
            }
        }
        places
    }

    #[test]
    fn the_rest_of_a_file_keeps_its_numbers_and_lines() {
        let csv = "a,b\n1,\"two\nlines\"\n\n2,x\n";
        assert_eq!(rest("f.csv", csv, "3,y\n"), [(2, Some(6))]);
        assert_eq!(rest("f.csv", "a,b\n", "3,y\n"), [(0, Some(2))]);
        assert_eq!(rest("f.csv", csv, "\n"), []);
        assert_eq!(
            rest("f.csv", "a,b\n1,x\n2,\"cut\nin\n", "two\"\n"),
            [(1, Some(3))]
        );
        let record = "{\"a\": \"1\"}";
        assert_eq!(
            rest("f.json", &format!("{record}\n\n"), record),
            [(1, Some(3))]
        );
        assert_eq!(rest("f.json", record, record), [(1, Some(1))]);
    }
}
