//! The time and the position by which a database orders its commits.

use std::time::Duration;

use tidegate_change::Result;
use tidegate_engine::runtime::pause;
use tidegate_stream::checkpoint::Checkpoint;

use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::Reader;
use crate::spec::DatabaseSpec;

const MICROS_PER_SECOND: u64 = 1_000_000;

impl DatabaseSpec {
    /// Whether a pipeline has started to read a database's log.
    #[must_use]
    pub fn reads_log(checkpoint: &Checkpoint) -> bool {
        let database = checkpoint.database();
        database
            .postgres
            .position
            .or(database.mysql.position)
            .is_some()
    }

    /// The source column whose latest value a checkpoint keeps for a polled table.
    #[must_use]
    pub fn watermark_column(checkpoint: &Checkpoint, table: &str) -> Option<String> {
        checkpoint
            .tables
            .get(table)?
            .database()
            .watermark_column
            .clone()
    }

    /// The database's time in microseconds since the Unix epoch, and the end of its log if the pipeline reads that.
    /// A transaction that starts after this returns has a later time in the log.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn time_and_position(&self, checkpoint: &Checkpoint) -> Result<(i64, Option<i64>)> {
        let mut reader = Box::pin(Reader::open(&self.address()?)).await?;
        let clock = Box::pin(reader.clock()).await;
        let reached = checkpoint
            .database()
            .mysql
            .position
            .map(|position| position.0);
        let position = if Self::reads_log(checkpoint) {
            Some(Box::pin(reader.position(false, reached)).await)
        } else {
            None
        };
        let is_mariadb =
            matches!(&reader, Reader::Mysql(connection) if connection.server.is_mariadb);
        reader.close().await;
        let now = clock?.now;
        let position = position.transpose()?;
        // MariaDB logs whole seconds, so a commit in the rest of this second would seem to be earlier.
        if is_mariadb && position.is_some() {
            let rest = MICROS_PER_SECOND - now.unsigned_abs() % MICROS_PER_SECOND;
            pause(Duration::from_micros(rest)).await;
        }
        Ok((now, position))
    }
}
