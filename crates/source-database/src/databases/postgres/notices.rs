//! Notices about what a PostgreSQL mirror leaves out or treats differently.

use std::collections::BTreeSet;

use tidegate_capture::Problem;
use tidegate_postgres::{Table, table_problems};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;
use tidegate_stream::source::Omission;
use tidegate_stream::spec::StreamSpec;
use tidegate_stream::spec::match_line;

use crate::progress::HasDatabase;

/// Names that a notice lists.
const LISTED_MAX: usize = 5;

/// The first few names of a list.
fn some_of(names: &[String]) -> String {
    let more = names.len().checked_sub(LISTED_MAX).filter(|more| *more > 0);
    let more = more.map(|more| format!("and {more} more"));
    Vec::from_iter(names.iter().take(LISTED_MAX).cloned().chain(more)).join(", ")
}

/// Why a mirror leaves out a table that an entry matches.
pub(super) fn omission(table: &Table, spec: &StreamSpec) -> Omission {
    let source = table.shape.source();
    let (reason, remedy) = if table.is_of_extension && !spec.names_table(&source) {
        (
            "it belongs to an extension".to_owned(),
            format!("add an entry with `{}`", match_line(&source)),
        )
    } else if let Some(name) = table.unlogged_relation() {
        (
            format!("{name} is unlogged"),
            format!("run as an administrator: ALTER TABLE {name} SET LOGGED;"),
        )
    } else if table.is_logged()
        && let Err(error) = Problem::check(&table_problems(table))
    {
        (
            error.to_string(),
            error.hint().unwrap_or_default().to_owned(),
        )
    } else {
        (
            "it has a foreign partition".to_owned(),
            "set `poll` in an entry for it".to_owned(),
        )
    };
    Omission { reason, remedy }
}

/// Says what a user may not expect, once for each state of affairs.
pub(super) fn give_notices(session: &mut Session, tables: &[Table], all_names: &BTreeSet<String>) {
    let schema = |name: &String| name.split('.').next().unwrap_or_default().to_owned();
    let selected: BTreeSet<String> = session
        .checkpoint
        .tables
        .values()
        .flat_map(|table| &table.sources)
        .map(schema)
        .chain(tables.iter().map(|table| schema(&table.shape.source())))
        .collect();
    let left_out: BTreeSet<String> = all_names
        .iter()
        .filter(|name| session.spec.matching_targets(name).is_empty())
        .map(schema)
        .filter(|name| !selected.contains(name))
        .collect();
    let left_out = (!left_out.is_empty()).then(|| {
        let names = some_of(&Vec::from_iter(left_out));
        format!("these schemas are not mirrored: {names}; to add one, select it as in --tables 'public.*,SCHEMA.*'")
    });
    let script: Vec<String> = tables
        .iter()
        .filter_map(|table| {
            table
                .identity_statement()
                .or_else(|| table.partition_identity_statements())
        })
        .collect();
    let identities = (!script.is_empty()).then(|| {
        format!(
            "the log lacks updates and deletes of {} tables, so they are compared with the database instead, which \
             reads them whole; to stream them, run as their owner:\n{}",
            script.len(),
            script.join("\n")
        )
    });
    for (topic, text) in [("schemas", left_out), ("identities", identities)] {
        let Some(text) = text else { continue };
        let hash = match topic {
            // An application may create such tables all the time, so the script returns only when their number doubles.
            "identities" => script.len().max(1).ilog2().into(),
            _ => xxhash_rust::xxh3::xxh3_64(text.as_bytes()),
        };
        if session
            .checkpoint
            .database_mut()
            .postgres
            .log
            .notices
            .insert(topic.to_owned(), hash)
            != Some(hash)
        {
            session.notify(Event::Notice(&text));
        }
    }
}
