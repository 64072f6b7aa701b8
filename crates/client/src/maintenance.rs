//! Upkeep of tables.

use tidegate_change::{Result, TableVersion};
use tidegate_rpc::batch::version_message;
use tidegate_rpc::v1;

use crate::client::Client;
use crate::repeat::Repeat;
use crate::services::maintenance_service;

impl Client {
    /// Merges small files of a table and drops dead rows; with `full`, rewrites all of it.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or what the store says; what was done before stays.
    pub async fn optimize(&self, table: &str, full: bool) -> Result<v1::OptimizeResponse> {
        // What was merged needs no merging.
        let answer = self.call(Repeat::Always, |channel| async move {
            let message = v1::OptimizeRequest {
                table: table.to_owned(),
                full,
            };
            let mut service = maintenance_service(channel);
            service.optimize(self.request(message)).await
        });
        Ok(answer.await?.into_inner())
    }

    /// Returns a table to an earlier version, including its tombstones, watermark, offsets and batch ids.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_VERSION`, `EXPIRED` if the version was vacuumed, or a storage error.
    pub async fn restore(&self, table: &str, version: TableVersion) -> Result<v1::RestoreResponse> {
        // A second restore would undo batches that followed the first.
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let message = v1::RestoreRequest {
                table: table.to_owned(),
                version: Some(version_message(version)),
            };
            maintenance_service(channel)
                .restore(self.request(message))
                .await
        });
        Ok(response.await?.into_inner())
    }

    /// Adopts every unknown Tidegate table of the lake and brings the known ones up to date.
    ///
    /// # Errors
    /// If the lake cannot be listed or holds no table. The failure of one table is reported in its entry.
    pub async fn recover_lake(
        &self,
        request: v1::RecoverLakeRequest,
    ) -> Result<Vec<v1::RecoveredTable>> {
        let response = self.call(Repeat::Always, |channel| async move {
            maintenance_service(channel)
                .recover_lake(self.request(request))
                .await
        });
        Ok(response.await?.into_inner().tables)
    }

    /// Deletes files and log entries that no version inside retention needs; a dry run only says which.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `QUARANTINED`, or what the store says.
    pub async fn vacuum(&self, table: &str, dry_run: bool) -> Result<v1::VacuumResponse> {
        // What is gone goes once.
        let answer = self.call(Repeat::Always, |channel| async move {
            let message = v1::VacuumRequest {
                table: table.to_owned(),
                dry_run,
            };
            let mut service = maintenance_service(channel);
            service.vacuum(self.request(message)).await
        });
        Ok(answer.await?.into_inner())
    }

    /// Erases keys from a table, and returns the receipt as JSON. A dry run returns the cost instead.
    ///
    /// # Errors
    /// `CONSUMER_BEHIND` if a pipeline has yet to read the deletes. The same call then continues the erasure.
    pub async fn erase(&self, table: &str, erasure: &v1::Erasure, dry_run: bool) -> Result<String> {
        self.erase_with(table, &erasure.clone().into(), dry_run)
            .await
    }

    /// Like [`Self::erase`], with options.
    ///
    /// # Errors
    /// Those of [`Self::erase`], and `NOT_FOUND` if a required match is missing.
    /// `ERASURE_INCOMPLETE` if values remain, unless the job allows that. The error names the [job](Self::job) that has the receipt.
    pub async fn erase_with(
        &self,
        table: &str,
        job: &v1::ErasureJob,
        dry_run: bool,
    ) -> Result<String> {
        let response = self.call(Repeat::Always, |channel| async move {
            let mut service = maintenance_service(channel);
            let message = v1::EraseWithRequest {
                table: table.to_owned(),
                job: Some(job.clone()),
                dry_run,
            };
            service.erase_with(self.request(message)).await
        });
        Ok(response.await?.into_inner().report)
    }

    /// Searches a table's files for its erased keys, and returns the outcome as JSON.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or a storage failure. Findings are not errors.
    pub async fn verify_erasures(&self, table: &str) -> Result<String> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::VerifyErasuresRequest {
                table: table.to_owned(),
            };
            maintenance_service(channel)
                .verify_erasures(self.request(message))
                .await
        });
        Ok(response.await?.into_inner().report)
    }

    /// Compares the newest version of a table with its files and, where it is asked for, its key index.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or what keeps the node from looking; what it finds is in the answer.
    pub async fn verify(&self, table: &str, with_index: bool) -> Result<v1::VerifyResponse> {
        let answer = self.call(Repeat::Always, |channel| async move {
            let message = v1::VerifyRequest {
                table: table.to_owned(),
                index: with_index,
            };
            let mut service = maintenance_service(channel);
            service.verify(self.request(message)).await
        });
        Ok(answer.await?.into_inner())
    }
}
