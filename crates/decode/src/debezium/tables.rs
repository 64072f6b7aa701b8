//! Selects the events of a chunk by their table.

use std::collections::{BTreeSet, HashMap};

use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;

use super::source_block::{SourceBlock, text};
use crate::Findings;
use crate::cdc::ChangeFormat;
use crate::scan::Scanner;

/// Whether a source table's events are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Taken,
    Skipped,
    /// Skipped, because the source has another table with exactly the wanted name.
    OtherCase,
}

impl Selection {
    pub(crate) fn is_taken(self) -> bool {
        self == Self::Taken
    }
}

/// The tables of a chunk.
#[derive(Debug)]
pub(crate) struct Tables<'p> {
    format: &'p ChangeFormat,
    known: HashMap<String, Selection>,
    last: (String, Selection),
    scratch: String,
    /// The tables that were taken. Without a filter, there must be only one.
    taken: BTreeSet<String>,
    has_exact_name: bool,
}

impl<'p> Tables<'p> {
    pub(crate) fn new(format: &'p ChangeFormat) -> Self {
        Self {
            format,
            known: HashMap::new(),
            last: (String::new(), Selection::Taken),
            scratch: String::new(),
            taken: BTreeSet::new(),
            has_exact_name: false,
        }
    }

    /// An event that names no table is taken.
    pub(crate) fn select(&mut self, source: &SourceBlock<'_>) -> Selection {
        let parts =
            [source.db, source.schema, source.table].map(|part| part.map_or("", |raw| raw.0));
        let mut last = Scanner::new(&self.last.0);
        if !parts
            .iter()
            .all(|part| last.skip_text(part) && last.skip_text("\n"))
        {
            self.scratch.clear();
            self.scratch
                .extend(parts.iter().flat_map(|part| [part, "\n"]));
            self.last.1 = match self.known.get(&self.scratch) {
                Some(known) => *known,
                None => {
                    let selection = self.decide(source);
                    self.known.insert(self.scratch.clone(), selection);
                    selection
                }
            };
            std::mem::swap(&mut self.scratch, &mut self.last.0);
        }
        self.last.1
    }

    fn decide(&mut self, source: &SourceBlock<'_>) -> Selection {
        let parts = [source.db, source.schema, source.table].map(text);
        let [db, schema, Some(table)] = parts
            .each_ref()
            .map(|part| part.as_deref().filter(|part| !part.is_empty()))
        else {
            return Selection::Taken;
        };
        match &self.format.filter {
            Some(filter) if filter.is_exactly(db, schema, table) => self.has_exact_name = true,
            Some(filter) if !filter.matches(db, schema, table) => return Selection::Skipped,
            Some(filter)
                if filter.single().is_some()
                    && self.format.rules.exact_table == self.format.source.table =>
            {
                return Selection::OtherCase;
            }
            _ => {}
        }
        let name: Vec<&str> = db.into_iter().chain(schema).chain([table]).collect();
        self.taken.insert(name.join("."));
        Selection::Taken
    }

    pub(crate) fn finish(self, findings: &mut Findings) -> Result<()> {
        if self.format.filter.is_none() {
            findings.tables.clone_from(&self.taken);
        }
        // The directories of DMS's files may be named after anything, such as a partition.
        if self.format.source.format != SourceFormat::Dms {
            findings.shape.tables = self.taken;
        }
        findings.order.has_exact_table = self.has_exact_name;
        findings.check_tables()
    }
}
