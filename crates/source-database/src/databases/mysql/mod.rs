//! MySQL for the driver: bookmarks in the binlog, and DDL that is logged in order with the rows.

mod catalog;
mod checks;
mod copy;
mod log;
mod names;
mod revoked;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{self, Connector, News};
use tidegate_capture::{Address, Lsn, PROMPT_SILENCE_MAX};
use tidegate_change::Result;
use tidegate_mysql::{Connection, History, Name, Preflight, Reading, Spool, Stream, Table};
use tidegate_stream::host::sleep;
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;

pub(crate) use self::checks::survey;
pub(crate) use self::revoked::add_revoked_tables;

use self::checks::{check, select};
use super::divided::Divider;
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::mysql::{Capture, Log, Tracked};

/// A transaction is streamed before it is visible, so a server that lacks one is asked this often.
const VISIBILITY_POLLS: u32 = 10;
const VISIBILITY_POLL: Duration = Duration::from_millis(20);

pub(crate) struct Mysql {
    address: Address,
    divider: Divider,
    directory: PathBuf,
    /// For SQL queries. The stream and the copies have their own connections.
    connection: Connection,
    /// For rows that foreign keys have changed, once there are any.
    reader: Option<Connection>,
    stream: Stream,
    spool: Spool,
    /// The end of the binlog before the latest cut.
    end: Lsn,
    reading: Reading,
    /// The selected tables, as of the last reading of the catalog.
    selected: Vec<Name>,
}

/// Checks that the binlog still has what the pipeline needs, and notes its end.
pub(crate) async fn measure(address: &Address, capture: &mut Capture) -> Result<()> {
    let mut connection = Connection::open(address).await?;
    let history = History::read(&mut connection, capture.position).await?;
    connection.close().await;
    capture.log.end = history.end();
    history.check_retains(&capture.log.bookmark(capture.position.unwrap_or_default()))
}

/// Checks the tables, and starts at the end of the binlog.
async fn begin(
    session: &mut Session,
    connection: &mut Connection,
    preflight: &Preflight,
) -> Result<()> {
    let (tables, _) = select(connection, preflight, &session.spec, &[]).await?;
    check(preflight, None, &tables)?;
    if tables.is_empty() {
        return Err(super::no_match());
    }
    super::check_room::<Mysql>(&session.host, &session.spec, &tables)?;
    let settings = preflight.advice(connection).await?;
    for advice in preflight.grant_advice(&tables).into_iter().chain(settings) {
        session.notify(Event::Notice(&advice));
    }
    let bookmark = History::read(connection, None).await?.bookmark();
    session.checkpoint.database_mut().mysql.restart();
    let capture = &mut session.checkpoint.database_mut().mysql;
    (capture.position, capture.log.bookmarks) = (Some(bookmark.position()), vec![bookmark]);
    session.save().await
}

/// Checks that the binlog continues what was read, and streams it. A table whose changes were purged is copied again.
async fn open_stream(
    session: &mut MirrorSession,
    address: &Address,
    connection: &mut Connection,
    position: Lsn,
    directory: &Path,
) -> Result<Stream> {
    let capture = &mut session.checkpoint.database_mut().mysql;
    let read = capture.log.bookmark(capture.position.unwrap_or_default());
    let mut history = History::read(connection, capture.position).await?;
    for attempt in 1..=VISIBILITY_POLLS {
        if history.check_contains(&read).is_err() {
            sleep(VISIBILITY_POLL * attempt).await;
            history = History::read(connection, capture.position).await?;
        }
    }
    history.check_contains(&read)?;
    history.check_retains(&read)?;
    let is_purged = |next| history.check_retains(&capture.log.bookmark(next)).is_err();
    let purged = capture
        .tables
        .extract_if(.., |_, mirror| is_purged(mirror.next));
    let purged: Vec<_> = purged.map(|(table, _)| table).collect();
    let start = capture.log.bookmark(position.max(capture.needed()));
    for table in purged {
        let message =
            "copying it again, because the binlog was purged of changes that it had not received";
        mirror::Status::report(session, News::Event(&table, message));
    }
    // Replicas usually have small ids.
    let server_id = session.host.sink.options().random.next_u64() as u32 | 1 << 31;
    let limits = super::spool_limits(&session.spec);
    Stream::start(
        address,
        server_id,
        (&history, start),
        directory.to_owned(),
        limits,
    )
    .await
}

impl Connector for Mysql {
    type Target = MirrorSession;
    type Address = Address;
    type Log = Log;
    type Tracking = Tracked;
    type Table = Table;

    fn capture(session: &MirrorSession) -> &Capture {
        &session.checkpoint.database().mysql
    }

    fn capture_mut(session: &mut MirrorSession) -> &mut Capture {
        &mut session.checkpoint.database_mut().mysql
    }

    fn open<'a>(
        session: &'a mut MirrorSession,
        address: Address,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let stop = session.options.stop.clone();
            let mut connection = stop.guard(Connection::open(&address)).await?;
            let preflight = Preflight::read(&mut connection, &address, address.database()).await?;
            match session.checkpoint.database().mysql.position {
                None => begin(session, &mut connection, &preflight).await?,
                reached => check(&preflight, reached, &[])?,
            }
            if let Some(warning) = preflight.filter_warning() {
                session.warn(None, warning).await?;
            }
            connection.silence_max = PROMPT_SILENCE_MAX;
            let position = session.checkpoint.database().mysql.needed();
            let stream =
                open_stream(session, &address, &mut connection, position, directory).await?;
            super::changed_url::remember(&mut session.checkpoint, &address);
            let reading = Reading {
                server: connection.server,
                folds_names: preflight.folds_names(),
                ..Reading::default()
            };
            let mirrors = session.checkpoint.database().mysql.iter();
            Ok(Self {
                selected: mirrors
                    .map(|(_, mirror)| mirror.source.shape.name())
                    .collect(),
                divider: Divider::new(session, &address),
                address,
                directory: directory.to_owned(),
                connection,
                reader: None,
                stream,
                spool: Spool::default(),
                end: position,
                reading,
            })
        })
    }

    fn close(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.connection.close().await;
            if let Some(reader) = self.reader {
                reader.close().await;
            }
            Ok(())
        })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.connection.is_usable())
    }
}
