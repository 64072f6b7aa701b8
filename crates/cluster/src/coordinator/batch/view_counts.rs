//! What the queries of a batch report to its commit: the expectations of their views, warnings, and the tables read.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tidegate_change::{AttemptId, ExpectationCounts, ExpectationReport, Result, Warning, Warnings};
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableRoot, TableSnapshot};

type DeriveDomain = Arc<dyn Fn(&TableSnapshot) -> Result<DomainMetadata> + Send + Sync>;

/// Adds domains to a batch's commit, together with the files that they name.
pub trait CommitExtension: Send + Sync {
    /// The domains of a commit that builds on `base`. The names of new files must carry the attempt.
    fn domains<'a>(
        &'a self,
        root: &'a TableRoot,
        base: &'a TableSnapshot,
        attempt: AttemptId,
    ) -> BoxFuture<'a, Result<Vec<DomainMetadata>>>;
}

/// What the expectations of views found, by `view.rule`, and the domains that the batch's commit sets. Clones share both.
#[derive(Clone, Default)]
pub struct ViewCounts(Arc<Mutex<Reported>>);

#[derive(Default)]
struct Reported {
    expectations: ExpectationReport,
    warnings: Warnings,
    domains: BTreeMap<&'static str, DeriveDomain>,
    extension: Option<Arc<dyn CommitExtension>>,
    skipped_files: u64,
}

impl ViewCounts {
    /// Counts rows for a rule.
    pub fn add(&self, rule: String, counts: ExpectationCounts) {
        self.lock()
            .expectations
            .entry(rule)
            .or_default()
            .add(counts);
    }

    /// The counts so far.
    #[must_use]
    pub fn report(&self) -> ExpectationReport {
        self.lock().expectations.clone()
    }

    /// Adds a warning to the result of the batch.
    pub fn warn(&self, warning: Warning) {
        self.lock().warnings.push(warning);
    }

    /// The warnings so far.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        self.lock().warnings.clone().into_vec()
    }

    /// Counts from zero, because the views are read again.
    pub fn clear(&self) {
        self.lock().expectations.clear();
    }

    /// Sets the function that derives a domain of the commit, such as its lineage, from the version that it builds on.
    pub fn set_domain(
        &self,
        kind: Domain,
        derive: impl Fn(&TableSnapshot) -> Result<DomainMetadata> + Send + Sync + 'static,
    ) {
        self.lock().domains.insert(kind.name(), Arc::new(derive));
    }

    /// Sets what else the commit stores.
    pub fn extend_commit(&self, extension: impl CommitExtension + 'static) {
        self.lock().extension = Some(Arc::new(extension));
    }

    pub(crate) fn extension(&self) -> Option<Arc<dyn CommitExtension>> {
        self.lock().extension.clone()
    }

    /// Reports that so many files were left out of the batch, because the table has them.
    pub fn skip_files(&self, count: u64) {
        self.lock().skipped_files = count;
    }

    pub(crate) fn skipped_files(&self) -> u64 {
        self.lock().skipped_files
    }

    pub(crate) fn domain_actions(&self, base: &TableSnapshot) -> Result<Vec<Action>> {
        let domains = self.lock().domains.clone();
        let derived = domains.values().map(|derive| derive(base));
        derived.map(|domain| domain.map(Action::Domain)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Reported> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ViewCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ViewCounts").field(&self.report()).finish()
    }
}
