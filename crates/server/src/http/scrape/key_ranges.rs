//! The metrics of key ranges. They have no boundaries, which are row values.

use tidegate_apply::TableRanges;

use super::Scrape;
use crate::serving::Serving;

impl Scrape {
    /// Each worker's share of a table. An undivided table has no series.
    pub(super) fn key_ranges(&mut self, serving: &Serving, table: &str, ranges: &TableRanges) {
        if !ranges.is_divided() {
            return;
        }
        let help = "Key ranges of a divided table";
        self.gauge(
            "table_key_ranges",
            help,
            &[("table", table)],
            ranges.count() as f64,
        );
        let workers = serving.embedded.options.workers.range_workers(table);
        for (worker, share) in workers.iter().zip(ranges.shares(workers.len())) {
            let node = worker.node.to_string();
            let labels = &[("table", table), ("node", node.as_str())];
            let sizes = ranges.sizes().get(share).unwrap_or_default();
            let keys: u64 = sizes.iter().map(|size| size.keys).sum();
            let bytes: u64 = sizes.iter().map(|size| size.bytes).sum();
            let help = "Key ranges that the worker owns";
            self.gauge("worker_key_ranges", help, labels, sizes.len() as f64);
            let help = "Estimated keys in the worker's ranges";
            self.gauge("worker_keys", help, labels, keys as f64);
            let help = "Size of the key index of the worker's ranges";
            self.gauge("worker_index_bytes", help, labels, bytes as f64);
        }
    }
}
