//! Removes what a dropped pipeline created in PostgreSQL. It creates nothing in MySQL.
//!
//! A slot retains WAL, so it is never forgotten. If it cannot be removed, a pipeline without tables remains under the same
//! name. That has the slot and a lasting warning, and is dropped like any other.

use tidegate_capture::Dialect;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_engine::LakeOwner;
use tidegate_postgres::{Connection, Slot};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::run::RunOptions;
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;

use crate::databases::changed_url;
use crate::progress::{HasDatabase, read_only_checkpoint};
use crate::spec::DatabaseSpec;

const LOG_TARGET: &str = "tidegate::slot";

/// The slot of a pipeline that is about to be dropped, and a connection to its database.
pub(crate) struct Release {
    host: Host,
    name: String,
    slot: Slot,
    connection: Result<Connection>,
    /// The database that the mirror last read, if the URL now names another.
    earlier_address: Option<String>,
    /// The file of the pipeline that remains if the slot does. None if the user has given the slot up.
    remaining: Option<StreamSpec>,
    force: bool,
}

impl Release {
    /// None if the pipeline has no slot of its own. Unless `force` is set, this fails if the database is unreachable.
    pub(crate) async fn prepare(
        host: &Host,
        name: &str,
        head: &Checkpoint,
        spec: Option<&StreamSpec>,
        force: bool,
    ) -> Result<Option<Self>> {
        let log = &head.database().postgres.log;
        let slot = log.slot.clone();
        if slot.name.is_empty() {
            return Ok(None);
        }
        match host.owner_file().read().await {
            Ok(LakeOwner::Own { copy }) if copy == slot.lake_copy => {}
            Ok(_) => {
                tracing::warn!(target: LOG_TARGET, "slot {} stays, because it belongs to the lake from which this one was copied or moved", slot.name);
                return Ok(None);
            }
            Err(error) if error.code() == Code::Corrupt => return Err(error),
            // The slot is removed even if the lake is lost.
            Err(error) => tracing::info!(%error, "failed to read the lake's owner"),
        }

        let source = spec.and_then(StreamSpec::section::<DatabaseSpec>);
        let connection = match source {
            Some(source) if source.dialect == Dialect::Postgres => {
                async { Connection::open(&source.address()?).await }.await
            }
            _ => Err(Error::new(Code::NotFound, "its database is not known")),
        };
        let connection = match connection {
            Err(error) if !force => {
                let context = format!(
                    "pipeline {name} was not dropped, because its replication slot must be removed"
                );
                let advice = error
                    .hint()
                    .unwrap_or("retry when the database is reachable")
                    .to_owned();
                return Err(error.context(context).with_hint(format!(
                    "{advice}; to drop it anyway, run `tidegate pipeline drop {name} --force`"
                )));
            }
            connection => connection,
        };
        let earlier_address = source
            .and_then(|source| source.address().ok())
            .and_then(|address| changed_url::earlier_address(head, &address));
        Ok(Some(Self {
            host: host.clone(),
            name: name.to_owned(),
            slot,
            connection,
            earlier_address,
            remaining: spec.filter(|_| !(force && log.is_dropped)).cloned(),
            force,
        }))
    }

    /// Removes the slot and its own publications.
    pub(crate) async fn finish(self) -> Result<()> {
        let Self {
            host,
            name,
            slot,
            connection,
            earlier_address,
            remaining,
            force,
        } = self;
        let sql = slot.removal();
        let removed = async {
            let mut connection = connection?;
            // This is no error, because a failover also changes the address and loses the slot.
            if let Some(earlier) = &earlier_address
                && !slot.exists(&mut connection).await?
            {
                tracing::warn!(
                    target: LOG_TARGET,
                    "the URL of pipeline {name} no longer names database {earlier}, where its slot may remain and retain WAL; run there: {sql}"
                );
            }
            slot.remove(&mut connection).await?;
            connection.close().await;
            Ok::<_, Error>(())
        };
        let Err(error) = removed.await else {
            return Ok(());
        };

        let problem = format!(
            "pipeline {name} was dropped, but slot {} may remain and retain WAL",
            slot.name
        );
        let mut remedy = format!("run in the database: {sql}");
        if let Some(spec) = remaining {
            remedy = format!(
                "run `tidegate pipeline drop {name}` again when the database is reachable; if it is gone for good, add --force"
            );
            let warning = Warning::new(WarningCode::SlotLeftBehind, format!("{problem}; {remedy}"));
            Box::pin(remember(host, spec, slot, warning)).await?;
        }
        if force {
            tracing::warn!(target: LOG_TARGET, "{problem}; {remedy}");
            return Ok(());
        }
        let hint = error
            .hint()
            .map_or_else(|| remedy.clone(), |first| format!("{first}; then {remedy}"));
        Err(error.context(problem).with_hint(hint))
    }
}

/// Stores a stopped pipeline that has only a slot and a warning.
async fn remember(host: Host, spec: StreamSpec, slot: Slot, warning: Warning) -> Result<()> {
    let mut session =
        Session::claim(host, spec, RunOptions::default(), read_only_checkpoint()).await?;
    session.checkpoint.file = Some(session.spec.json.as_str().into());
    let log = &mut session.checkpoint.database_mut().postgres.log;
    (log.slot, log.is_dropped) = (slot, true);
    session.warn(None, warning).await?;
    session.save().await
}
