//! The progress of polled tables: as mirrors while a run lasts, and as each table's `poll` field in the checkpoint.

use tidegate_capture::mirror::{Checkpoint, Mirror, PollProgress};
use tidegate_capture::{Layout, Lsn};
use tidegate_stream::session::Session;

use crate::mirrors::MirrorSession;
use crate::progress::HasDatabaseTable;
use crate::progress::polled::{CopyProgress, Polled, Watermark};
use crate::progress::polled_mirror::{Capture, Tracked};

fn stored<'a>(session: &'a Session, table: &str) -> Option<&'a Polled> {
    session
        .checkpoint
        .tables
        .get(table)?
        .database()
        .poll
        .as_ref()
}

/// The mirrors that continue the checkpoint, at the database's time `now`.
pub(super) fn restore(session: &MirrorSession, now: Lsn) -> Capture {
    let mut capture = Capture::default();
    for table in session.polled_tables() {
        let Some(polled) = stored(session, &table) else {
            continue;
        };
        let progress = match (polled.copy.clone(), polled.position) {
            (
                Some(CopyProgress {
                    cursor,
                    rows,
                    began,
                }),
                _,
            ) => PollProgress::Copying {
                began,
                cursor,
                rows,
            },
            (None, Some(position)) => PollProgress::Following {
                position,
                compared: polled.compared,
            },
            (None, None) => {
                capture.add_uncopied(&table);
                continue;
            }
        };
        let layout = Layout::new("its source".to_owned(), Vec::new(), Vec::new());
        let tracked = Tracked::new(polled.fingerprint, layout, polled.has_replica_warning);
        tracked.next_poll().watermark = polled.watermark;
        // Versions never repeat, even after a restore, so this run outranks all earlier ones.
        let epoch = session.next_version(&table);
        let mirror =
            Mirror::from_poll_progress(tracked, progress, epoch, session.selection_of(&table), now);
        capture.tables.insert(table, mirror);
    }
    capture
}

/// Takes over the requests for a comparison. Returns the tables that were dropped or restored.
pub(super) fn load(session: &mut MirrorSession) -> Vec<String> {
    let mut lost = Vec::new();
    for (table, mirror) in &mut session.polled.tables {
        match stored(&session.session, table) {
            None => lost.push(table.clone()),
            Some(polled) if polled.compared.is_none() => mirror.request_reconciliation(),
            Some(_) => {}
        }
    }
    lost
}

pub(super) fn store(session: &mut MirrorSession) {
    for table in session.polled_tables() {
        let earlier = stored(session, &table);
        let progress = session.checkpoint.tables.get(&table);
        let settings = progress.and_then(|progress| progress.database().poll_settings);
        let is_masked = settings.is_some_and(|settings| settings.masks_column);
        let polled = match session.polled.get(&table) {
            Some(mirror) => Some(stored_form(mirror, is_masked)),
            None => (earlier.is_some() && session.polled.is_uncopied(&table)).then(Polled::default),
        };
        if polled.as_ref() != earlier {
            session.progress(&table).database_mut().poll = polled;
        }
    }
}

/// The watermark of a masked column is stored without its values, so the first poll of the next run reads all rows.
fn stored_form(mirror: &Mirror<Tracked>, is_masked: bool) -> Polled {
    let watermark = mirror.source.next_poll().watermark;
    let mut polled = Polled {
        fingerprint: mirror.source.fingerprint,
        watermark: watermark.map(|watermark| {
            if is_masked {
                Watermark::default()
            } else {
                watermark
            }
        }),
        has_replica_warning: mirror.source.has_replica_warning,
        ..Polled::default()
    };
    match mirror.poll_progress() {
        Some(PollProgress::Copying {
            began,
            cursor,
            rows,
        }) => {
            polled.copy = Some(CopyProgress {
                cursor,
                rows,
                began,
            });
        }
        Some(PollProgress::Following { position, compared }) => {
            polled.position = Some(position);
            polled.compared = compared;
        }
        None => {}
    }
    polled
}
