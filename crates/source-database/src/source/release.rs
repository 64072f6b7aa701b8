//! Removes what a dropped pipeline created in PostgreSQL. It creates nothing in MySQL.

use tidegate_capture::Dialect;
use tidegate_change::{Code, Error, Result};
use tidegate_postgres::{Connection, Slot};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;

use crate::databases::changed_url;
use crate::progress::HasDatabase;
use crate::spec::DatabaseSpec;

/// The slot of a pipeline that is about to be dropped, and a connection to its database.
pub(crate) struct Release {
    slot: Slot,
    connection: Result<Connection>,
    /// The database that the mirror last read, if the URL now names another.
    earlier_address: Option<String>,
}

impl Release {
    /// None if the pipeline has no slot. Fails if a secret is missing, because the caller can supply that.
    pub(crate) async fn prepare(
        host: &Host,
        name: &str,
        head: &Checkpoint,
        spec: Option<&StreamSpec>,
    ) -> Result<Option<Self>> {
        let slot = head.database().postgres.log.slot.clone();
        if slot.name.is_empty() {
            return Ok(None);
        }
        let is_secret_missing =
            |e: &Error| matches!(e.code(), Code::InvalidArgument | Code::InvalidSpec);
        let source = spec.and_then(StreamSpec::section::<DatabaseSpec>);
        let connection = match source {
            Some(source) if source.dialect == Dialect::Postgres => {
                async { Connection::open(&source.address()?).await }.await
            }
            _ => Err(Error::new(Code::NotFound, "its database is not known")),
        };
        let earlier_address = source
            .and_then(|source| source.address().ok())
            .and_then(|address| changed_url::earlier_address(head, &address));
        match connection {
            Err(error) if host.is_embedded && is_secret_missing(&error) => {
                Err(error.context(format!(
                    "pipeline {name} was not dropped, because its replication slot must be removed"
                )))
            }
            connection => Ok(Some(Self {
                slot,
                connection,
                earlier_address,
            })),
        }
    }

    /// Removes the slot and its own publications.
    pub(crate) async fn finish(self, name: String) -> Result<()> {
        let Self {
            slot,
            connection,
            earlier_address,
        } = self;
        let removed = async {
            let mut connection = connection?;
            // This is no error, because a failover also changes the address and loses the slot.
            if let Some(earlier) = &earlier_address
                && !slot.exists(&mut connection).await?
            {
                let sql = slot.removal();
                tracing::warn!(
                    target: "tidegate::slot",
                    "the URL of pipeline {name} no longer names database {earlier}, where its slot may remain and retain WAL; run there: {sql}"
                );
            }
            slot.remove(&mut connection).await?;
            connection.close().await;
            Ok(())
        };
        removed.await.map_err(|error: Error| {
            let context = format!(
                "pipeline {name} was dropped, but slot {} may remain and retain WAL",
                slot.name
            );
            let hint = format!("run in the database: {}", slot.removal());
            error.context(context).with_hint(hint)
        })
    }
}
