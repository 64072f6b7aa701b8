//! Identifies a database, whatever host name or account a pipeline uses for it.

use tidegate_capture::Address;
use tidegate_change::Result;
use tidegate_engine::embedded::origin::SourceOrigin;

use crate::privacy::postgres_database;
use crate::rows::Reader;

pub(super) async fn read(address: &Address) -> Result<SourceOrigin> {
    let mut reader = Box::pin(Reader::open(address)).await?;
    let origin = Box::pin(identify(&mut reader, address)).await;
    reader.close().await;
    origin
}

/// A restored backup keeps the database's id, so that is unique only together with the running server or its address.
async fn identify(reader: &mut Reader, address: &Address) -> Result<SourceOrigin> {
    let mut origin = SourceOrigin::default();
    let server = reader.server().await?;
    let id = match reader {
        Reader::Postgres(connection) => Some(postgres_database(connection).await?.to_string()),
        Reader::Mysql(connection) => {
            // A replica has the transactions of its primary. MariaDB has no UUIDs.
            let sql = "SHOW GLOBAL VARIABLES WHERE variable_name = 'gtid_executed'";
            let executed = connection
                .query(sql)
                .await?
                .concat()
                .pop()
                .flatten()
                .unwrap_or_default();
            for (uuid, _) in executed.split(',').filter_map(|set| set.split_once(':')) {
                origin.add_shared(uuid.trim());
            }
            // Recent versions of MariaDB derive an id from the machine and the port.
            let sql = "SHOW GLOBAL VARIABLES WHERE variable_name = 'server_uid'";
            if let Some(uid) = connection.query(sql).await?.concat().pop().flatten() {
                origin.add_unique(&format!("{uid} {server}"));
            }
            let sql = "SHOW GLOBAL VARIABLES WHERE variable_name = 'server_uuid'";
            connection.query(sql).await?.concat().pop().flatten()
        }
    };
    if let Some(id) = &id {
        origin.add_unique(&format!("{id} {server}"));
    }
    let id = id.unwrap_or(server);
    origin.add_unique(&format!("{id} {address}"));
    origin.add_shared(&id);
    Ok(origin)
}
