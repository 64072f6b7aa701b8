//! Traces the sources of erased tables again when a polled MySQL source may be another table than before.

use std::collections::BTreeSet;

use tidegate_change::{Code, Result};
use tidegate_engine::embedded::origin::SourceAnchor;

use crate::mirrors::MirrorSession;
use crate::polling::{Polling, Source, Table};
use crate::progress::polled::TracedSource;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::Reader;

async fn retrace(
    session: &mut MirrorSession,
    source: &Source,
    anchors: &[SourceAnchor],
) -> Result<()> {
    let table = &source.target.name;
    if session.has_missing_files(table) {
        return Ok(());
    }
    let description = source.relation.description();
    let name = &description.source;
    let identity = session.checkpoint.database().identities(true).get(name);
    let storage = identity.and_then(|identity| identity.revision.as_ref()?.storage);
    let facts = serde_json::json!([name, description.columns, description.created, storage]);
    let digest = xxhash_rust::xxh3::xxh3_64(facts.to_string().as_bytes()) as u32;
    // The catalog cannot distinguish tables that were created in the same second.
    let is_ambiguous = description.created.is_some()
        && anchors
            .iter()
            .any(|anchor| anchor.created == description.created && anchor.name != *name);
    let progress = session.progress(table).database();
    let is_due = match progress.traced {
        Some(traced) if traced.digest == digest && (traced.has_warning || !is_ambiguous) => {
            return Ok(());
        }
        Some(_) => true,
        // The first copy has its own check.
        None => progress.poll.is_some(),
    };
    let mut has_warning = false;
    if is_due && session.stored(table).is_some() {
        has_warning = Box::pin(session.check_renamed_erasures(table, name, true)).await?;
    }
    session.progress(table).database_mut().traced = Some(TracedSource {
        digest,
        has_warning,
    });
    Ok(())
}

impl Polling {
    /// Returns the tables that may be read. An error becomes the target's, and its check is repeated.
    pub(in crate::polling) async fn retrace_erasures(
        &mut self,
        session: &mut MirrorSession,
        tables: Vec<Table>,
        listed_names: BTreeSet<String>,
    ) -> Result<Vec<Table>> {
        if session.is_read_only || tables.is_empty() || !matches!(self.reader, Reader::Mysql(_)) {
            return Ok(tables);
        }
        let mut anchors = Vec::new();
        if self.traced_names != listed_names {
            let engine = self.host.sink.shared_tables();
            anchors = engine.anchors_on(&session.checkpoint.origin).await?;
            self.traced_names = listed_names;
        }
        let mut admitted = Vec::new();
        for table in tables {
            match retrace(session, &table.source, &anchors).await {
                Ok(()) => admitted.push(table),
                Err(error) if error.code() == Code::Cancelled => return Err(error),
                Err(error) => {
                    self.traced_names.clear();
                    self.rejected
                        .insert(table.source.target.name.clone(), error);
                }
            }
        }
        Ok(admitted)
    }
}
