//! Requests the binlog from a server, as a replica does.

use bytes::BufMut;
use tidegate_capture::{Address, Lsn};
use tidegate_change::Result;

use super::files;
use super::gtid::GtidSet;
use crate::wire::{Connection, malformed};

const DUMP: u8 = 0x12;
const DUMP_GTID: u8 = 0x1e;
/// Asks for checksums, for a heartbeat every five seconds, and for MariaDB's own events.
const SETTINGS: &str = "SET @source_binlog_checksum = @@global.binlog_checksum, @source_heartbeat_period = 5000000000, \
    @master_binlog_checksum = @@global.binlog_checksum, @master_heartbeat_period = 5000000000, \
    @mariadb_slave_capability = 4";

pub(super) struct Replica {
    pub(super) address: Address,
    pub(super) server_id: u32,
}

impl Replica {
    /// Opens a connection that receives the events from an offset on.
    pub(super) async fn request_file(&self, file: &str, offset: u64) -> Result<Connection> {
        let mut request = Vec::new();
        request.put_u32_le(u32::try_from(offset).map_err(|_| malformed("binlog offset"))?);
        request.put_u16_le(0);
        request.put_u32_le(self.server_id);
        request.put_slice(file.as_bytes());
        self.send(DUMP, &request).await
    }

    /// Opens a connection that receives all other transactions.
    pub(super) async fn request_gtids(&self, skipped: &GtidSet) -> Result<Connection> {
        let skipped = skipped.encode();
        let mut request = Vec::new();
        // No flags, no file name, and the offset of a file's first event.
        request.put_u16_le(0);
        request.put_u32_le(self.server_id);
        request.put_u32_le(0);
        request.put_u64_le(files::FIRST_OFFSET);
        request.put_u32_le(skipped.len() as u32);
        request.extend(skipped);
        self.send(DUMP_GTID, &request).await
    }

    pub(super) async fn end_of_files(&self) -> Result<Lsn> {
        let mut connection = Connection::open(&self.address).await?;
        let (_, end) = files::end(&mut connection).await?;
        connection.close().await;
        Ok(end)
    }

    async fn send(&self, command: u8, request: &[u8]) -> Result<Connection> {
        let mut connection = Connection::open(&self.address).await?;
        connection.query(SETTINGS).await?;
        connection.command(command, request).await?;
        Ok(connection)
    }
}
