//! Which stored rows a lookup has to read.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_merge::{FileBounds, Grouped, MergeRules, RowHead, Spared, StoredRef};

/// Says which stored rows must be read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need<'a> {
    /// All.
    All,
    /// Those that the merge of these groups asks for.
    Merge(&'a MergeRules, &'a Grouped),
}

impl Need<'_> {
    pub(crate) fn of(self, key: usize, bounds: &FileBounds) -> bool {
        match self {
            Self::All => true,
            Self::Merge(rules, grouped) => grouped.needs_stored(rules, key, bounds),
        }
    }

    /// Whether only the floor is of a stored row that is needed.
    pub(crate) fn of_floor(self, key: usize, bounds: &FileBounds) -> bool {
        match self {
            Self::All => false,
            Self::Merge(rules, grouped) => grouped.needs_floor(rules, key, bounds),
        }
    }

    /// Whether the head of a stored row that is needed may spare the rest.
    pub(crate) fn asks_head(self, key: usize) -> bool {
        match self {
            Self::All => false,
            Self::Merge(rules, grouped) => grouped.asks_head(rules, key),
        }
    }

    /// What the file's bounds tell of a stored row that is needed otherwise.
    pub(crate) fn outdated(self, key: usize, bounds: &FileBounds) -> Option<StoredRef> {
        match self {
            Self::All => None,
            Self::Merge(rules, grouped) => grouped.outdated(rules, key, bounds),
        }
    }

    pub(super) fn spared(self, key: usize, head: &RowHead) -> Option<Spared> {
        match self {
            Self::All => None,
            Self::Merge(rules, grouped) => grouped.spared(rules, key, head),
        }
    }
}

/// Rows by file, with the key that has each.
pub(super) type Positions = BTreeMap<Arc<str>, Vec<(u32, usize)>>;

pub(crate) fn set(refs: &mut [StoredRef], key: usize, to: StoredRef) {
    if let Some(entry) = refs.get_mut(key) {
        *entry = to;
    }
}
