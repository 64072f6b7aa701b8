//! Makes a statement read the tables of each mirror at one source transaction.
//!
//! A statement is planned at the latest versions, which nearly always agree. Otherwise it is planned again, at later versions
//! that do, or at the last ones that did.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use tidegate_change::clock::{Clock, SystemClock};
use tidegate_change::{Code, ReadConsistency, Result};
use tidegate_pipeline::derived::{TornRead, find_torn_reads};
use tidegate_query::Scan;
use tidegate_stream::host::sleep;

use super::Planner;
use crate::context::Context;

/// A write holds its table while it waits, and a mirror with the default trigger needs a second or two.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a statement does with the rows that it reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadPurpose<'a> {
    /// It returns them, so earlier rows with a warning will do.
    Query,
    /// It stores them. The table that it edits, if any, stays at its version.
    Write(Option<&'a str>),
}

impl Planner<'_> {
    /// Checks the versions that were read. If they may show a part of a transaction, this becomes a new planner with other
    /// versions, and returns true: the caller must then plan again.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if the tables have no suitable versions.
    pub(crate) async fn align_mirrors(&mut self, purpose: ReadPurpose<'_>) -> Result<bool> {
        let context = self.context;
        let is_wanted = context.read_consistency()? != Some(ReadConsistency::Table);
        let directory = context.engine.host.directory();
        let Some(directory) =
            directory.filter(|_| is_wanted && !context.plans_only && !self.is_aligned)
        else {
            return Ok(false);
        };
        let mut scans = self.pinned.clone();
        if let ReadPurpose::Write(Some(edited)) = purpose {
            scans.remove(edited);
        }
        let mut torn = find_torn_reads(&self.reader, directory, &scans)?;
        if torn.is_empty() {
            return Ok(false);
        }

        // The versions of one state of the cluster agree with its checkpoints, and none is older than the first choice.
        let wait = context
            .deadline
            .remaining()
            .map_or(WAIT_MAX, |left| WAIT_MAX.min(left / 2));
        let elapsed = || Duration::from_nanos(SystemClock.monotonic_ns());
        let deadline = elapsed() + wait;
        let mut least = BTreeMap::new();
        while torn.iter().any(|read| read.is_brief) && elapsed() < deadline {
            if !least.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
            for table in torn.iter().flat_map(|read| &read.tables) {
                least
                    .entry(table.clone())
                    .or_insert_with(|| scans[table].snapshot.version);
            }
            let reader = context.engine.host.reader().await?;
            for (table, version) in &least {
                scans.insert(
                    table.clone(),
                    reader.acknowledged_scan(table, *version).await?,
                );
            }
            torn = find_torn_reads(&reader, directory, &scans)?;
        }

        let earlier = std::mem::replace(self, Self::open(context).await?);
        self.provided = earlier.provided;
        self.streams.wants_feed = earlier.streams.wants_feed;
        for read in &torn {
            match purpose {
                ReadPurpose::Query => scans.extend(self.common_versions(read).await?),
                ReadPurpose::Write(_) => return Err(read.error()),
            }
        }
        self.pinned = scans;
        self.is_aligned = true;
        self.earlier_cause = torn.first().map(TornRead::error);
        Ok(true)
    }

    /// The tables that a planned flow looks rows up in, if each batch must choose their versions together.
    pub(crate) fn lookups_to_align(&self) -> Result<Vec<String>> {
        let lookups = self
            .pinned
            .keys()
            .filter(|table| !self.streams.has_table(table));
        let lookups = BTreeSet::from_iter(lookups.cloned());
        let is_wanted =
            lookups.len() > 1 && self.context.read_consistency()? != Some(ReadConsistency::Table);
        Ok(lookups.into_iter().filter(|_| is_wanted).collect())
    }

    /// Opens those of the tables that still exist, for a write.
    ///
    /// # Errors
    /// As [`Self::align_mirrors`].
    pub(crate) async fn aligned_versions(
        context: &Context,
        tables: &[String],
    ) -> Result<HashMap<String, Scan>> {
        let mut planner = Planner::open(context).await?;
        for table in tables {
            if planner.reader.identify(table).is_ok() {
                planner.latest(table).await?;
            }
        }
        planner.align_mirrors(ReadPurpose::Write(None)).await?;
        Ok(planner.pinned)
    }

    /// Opens the last versions at which the tables agreed, and warns with their age.
    async fn common_versions(&self, read: &TornRead) -> Result<HashMap<String, Scan>> {
        let (versions, time_ms) = read.common.as_ref().ok_or_else(|| read.error())?;
        let mut scans = HashMap::new();
        for (table, version) in versions {
            let scan = match self.reader.recent_scan(table, *version).await {
                Err(error) if error.code() == Code::Expired => Err(read.error().with_source(error)),
                scan => scan,
            };
            scans.insert(table.clone(), scan?);
        }
        let age_ms = u64::try_from(SystemClock.now_ms() - time_ms).unwrap_or(0);
        self.context
            .warnings
            .add_once(read.warning(Duration::from_millis(age_ms)));
        Ok(scans)
    }
}
