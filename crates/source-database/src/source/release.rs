//! Removes what a dropped pipeline created in PostgreSQL. It creates nothing in MySQL.

use tidegate_capture::Dialect;
use tidegate_change::{Code, Error, Result};
use tidegate_postgres::{Connection, Slot};
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::spec::StreamSpec;

use crate::progress::HasDatabase;
use crate::spec::DatabaseSpec;

/// The slot of a pipeline that is about to be dropped, and a connection to its database.
pub(crate) struct Release {
    slot: Slot,
    connection: Result<Connection>,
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
        match connection {
            Err(error) if host.is_embedded && is_secret_missing(&error) => {
                Err(error.context(format!(
                    "pipeline {name} was not dropped, because its replication slot must be removed"
                )))
            }
            connection => Ok(Some(Self { slot, connection })),
        }
    }

    /// Removes the slot and its own publications.
    pub(crate) async fn finish(self, name: String) -> Result<()> {
        let Self { slot, connection } = self;
        let removed = async {
            let mut connection = connection?;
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
