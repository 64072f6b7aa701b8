//! Holds back a table whose rows would differ from its source because of what its topic has lost or reordered.
//!
//! A stopped table stays behind like any other that fails, so it skips no record. Added partitions and missed deletes are
//! noticed only once, so the checkpoint keeps those causes. An expired beginning is checked before every attempt instead,
//! because a `start` in the pipeline file, or rows from another source, resolve it.

use std::collections::BTreeMap;

use tidegate_change::{Result, Warning};
use tidegate_stream::session::Delivery;

use super::driver::Driver;
use crate::progress::HasLogTable;

impl Driver<'_> {
    /// Stores a warning with a table. If the table has a key, the warning also stops it until it is accepted.
    pub(super) async fn stop_or_warn(&mut self, table: &str, warning: Warning) -> Result<()> {
        if self.session.stored(table).is_some() {
            let (_, spec) = self.session.host.sink.latest(table).await?;
            if !spec.keys.is_empty() && !self.session.stops_mut().notice(table, &warning) {
                return Ok(());
            }
        }
        self.session.warn(Some(table), warning).await
    }

    /// Fails the tables that must not commit, and removes their deliveries.
    pub(super) async fn hold_back_stopped(
        &mut self,
        deliveries: &mut BTreeMap<String, Delivery>,
    ) -> Result<()> {
        let mut stopped = Vec::new();
        for (table, delivery) in &*deliveries {
            if let Err(error) = self.check_stops(table, &delivery.keys).await {
                self.session.options.stop.check()?;
                self.session.stops_mut().fail(table, &error);
                stopped.push(table.clone());
            }
        }
        deliveries.retain(|table, _| !stopped.contains(table));
        Ok(())
    }

    async fn check_stops(&mut self, table: &str, source_keys: &[String]) -> Result<()> {
        let noticed = self.session.progress(table).noticed.clone();
        if !noticed.is_empty() {
            self.session.stops().check(table, &noticed).await?;
            self.accept_stops(table);
        }

        let is_start_chosen =
            self.log.start().is_some() || !self.session.progress(table).log().floors.is_empty();
        if is_start_chosen || !self.session.positions_of(table, "").is_empty() {
            return Ok(());
        }
        let remedy = "snapshot the source table again, and then set source.kafka.start to earliest and `source.on_resnapshot: sync`";
        let Some(warning) = self.partial_histories(table, remedy).pop() else {
            return Ok(());
        };
        // Only the table's spec says whether it has a key, and only an existing table can accept a code.
        Box::pin(self.session.ensure_table(table, source_keys)).await?;
        let (snapshot, spec) = self.session.host.sink.latest(table).await?;
        if spec.keys.is_empty() || !snapshot.files.is_empty() {
            return Ok(());
        }
        self.session
            .stops()
            .check(table, &[warning])
            .await
            .map(drop)
    }

    /// Lets a table continue after a seek or an acceptance, which covers the records that its topics have now.
    pub(super) fn accept_stops(&mut self, table: &str) {
        if !self.session.stops_mut().end_noticed(table) {
            return;
        }
        let ranges = self.extent.ranges.iter();
        let own =
            ranges.filter(|(partition, _)| !self.sources_of(table, &partition.topic).is_empty());
        let ends = own
            .map(|(partition, range)| (partition.to_string(), range.end))
            .collect();
        self.session.progress(table).log_mut().accepted_ends = ends;
    }
}
