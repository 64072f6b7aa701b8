//! Reads and saves the progress of a mirror.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{Checkpoint, Level, MirrorName, Refreshed};
use tidegate_change::Result;
use tidegate_stream::checkpoint::parts;

use super::MirrorSession;
use crate::progress::HasDatabase;

impl MirrorSession {
    /// The mirrors of some tables.
    fn mirrors_of(&self, tables: impl IntoIterator<Item = String>) -> BTreeSet<String> {
        let (postgres, mysql) = (
            &self.checkpoint.database().postgres,
            &self.checkpoint.database().mysql,
        );
        let names = |table: String| [postgres.mirror_names(&table), mysql.mirror_names(&table)];
        tables.into_iter().flat_map(names).flatten().collect()
    }
}

impl Checkpoint for MirrorSession {
    fn refresh(&mut self) -> BoxFuture<'_, Result<Refreshed>> {
        Box::pin(async move {
            let rewound = self.session.refresh().await?;
            let changed = std::mem::take(&mut self.checked);
            self.replay_parked().await?;
            Ok(Refreshed {
                rewound: self.mirrors_of(rewound),
                changed: self.mirrors_of(changed),
            })
        })
    }

    fn note_level(&mut self, level: Level) -> bool {
        let mysql = &self.checkpoint.database().mysql;
        let position = level.position.map(|at| {
            let text = if mysql.is_unused() {
                at.to_string()
            } else {
                mysql.log.bookmark(at).text()
            };
            (at.0, text)
        });
        self.session.note_point(position, level.obstacles)
    }

    /// A table that exists has been admitted before.
    fn check_room(&self, table: &str, bytes: usize) -> Result<()> {
        match self.stored(table) {
            Some(_) => Ok(()),
            None => parts::check_room(&self.host.sink.local_state(), None, bytes),
        }
    }

    fn save(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.session.save())
    }

    fn position(&self, mirror: &str, name: &str) -> Option<i64> {
        self.session.position(
            MirrorName::parse(mirror).table,
            &self.position_name(mirror, name),
        )
    }

    fn next_version(&self, name: &str) -> i64 {
        self.stored(MirrorName::parse(name).table)
            .map_or(0, |state| state.next_version().0.cast_signed())
    }
}
