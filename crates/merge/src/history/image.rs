//! The values of a record, as references into the columns they were read from.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::interleave;

use super::{HistoryRules, failed};
use crate::Result;
use crate::values::Comparable;

/// Leaf columns of events or stored records.
#[derive(Debug)]
pub(super) struct Page {
    leaves: Vec<(ArrayRef, OnceLock<Comparable>)>,
}

impl Page {
    pub(super) fn new(leaves: Vec<ArrayRef>) -> Arc<Self> {
        let leaves = leaves.into_iter().map(|leaf| (leaf, OnceLock::new()));
        Arc::new(Self {
            leaves: leaves.collect(),
        })
    }

    fn comparable(&self, leaf: usize) -> Result<&Comparable> {
        let (values, cache) = &self.leaves[leaf];
        if let Some(known) = cache.get() {
            return Ok(known);
        }
        let encoded = Comparable::new(values)?;
        Ok(cache.get_or_init(|| encoded))
    }
}

#[derive(Clone, Debug)]
struct PageRow {
    page: Arc<Page>,
    row: usize,
}

#[derive(Clone, Debug)]
enum Values {
    Whole(PageRow),
    /// By leaf; None is NULL.
    Mixed(Vec<Option<PageRow>>),
}

/// The state of a row after an upsert.
#[derive(Clone, Debug)]
pub(super) struct Image {
    values: Values,
    /// The leaves that the upsert does not author, ascending (R-H11).
    pub(super) inherited: Vec<usize>,
    /// Whether the upsert authors NULL for columns that are added later (R-N5).
    pub(super) authors_future: bool,
}

impl Image {
    pub(super) fn new(
        page: &Arc<Page>,
        row: usize,
        inherited: Vec<usize>,
        authors_future: bool,
    ) -> Self {
        let page = Arc::clone(page);
        Self {
            values: Values::Whole(PageRow { page, row }),
            inherited,
            authors_future,
        }
    }

    fn source(&self, leaf: usize) -> Option<&PageRow> {
        match &self.values {
            Values::Whole(source) => Some(source),
            Values::Mixed(sources) => sources[leaf].as_ref(),
        }
    }

    fn non_null(&self, leaf: usize) -> Option<&PageRow> {
        self.source(leaf)
            .filter(|own| own.page.leaves[leaf].0.is_valid(own.row))
    }

    fn authors(&self, leaf: usize) -> bool {
        self.inherited.binary_search(&leaf).is_err()
    }

    /// Compares these leaves in order, NULL lowest.
    pub(super) fn compare(
        &self,
        other: &Self,
        leaves: impl IntoIterator<Item = usize>,
    ) -> Result<Ordering> {
        for leaf in leaves {
            let order = match (self.non_null(leaf), other.non_null(leaf)) {
                (Some(a), Some(b)) if Arc::ptr_eq(&a.page, &b.page) && a.row == b.row => continue,
                (Some(a), Some(b)) => {
                    a.page
                        .comparable(leaf)?
                        .compare(a.row, b.page.comparable(leaf)?, b.row)
                }
                (a, b) => a.is_some().cmp(&b.is_some()),
            };
            if order.is_ne() {
                return Ok(order);
            }
        }
        Ok(Ordering::Equal)
    }

    /// Whether this image authors every value that an event authors (R-U1).
    pub(super) fn contains(&self, rules: &HistoryRules, event: &Self) -> Result<bool> {
        let authored = (0..rules.leaves.len()).filter(|leaf| event.authors(*leaf));
        Ok(authored.clone().all(|leaf| self.authors(leaf))
            && self.compare(event, authored)?.is_eq())
    }

    /// Stops setting the leaves that another image sets.
    pub(super) fn yield_to(&mut self, rules: &HistoryRules, other: &Self) {
        let yields = |leaf: &usize| other.authors(*leaf) || !self.authors(*leaf);
        self.inherited = (0..rules.leaves.len()).filter(yields).collect();
    }

    /// The leaves that the upsert sets, each with its value as an array of one row.
    pub(super) fn set_values(&self) -> impl Iterator<Item = (usize, ArrayRef)> + '_ {
        let leaves = match &self.values {
            Values::Whole(source) => source.page.leaves.len(),
            Values::Mixed(sources) => sources.len(),
        };
        (0..leaves)
            .filter(|leaf| self.authors(*leaf))
            .filter_map(|leaf| {
                let source = self.source(leaf)?;
                Some((leaf, source.page.leaves[leaf].0.slice(source.row, 1)))
            })
    }

    /// Resolves a tie between two upserts (R-T2, R-T3).
    pub(super) fn join(self, rules: &HistoryRules, other: Self) -> Result<Self> {
        let leaves = 0..rules.leaves.len();
        let authors_future = self.authors_future || other.authors_future;
        if rules.merge.row_mode && self.inherited.is_empty() && other.inherited.is_empty() {
            let loses = self.compare(&other, leaves)?.is_lt();
            let winner = if loses { other } else { self };
            return Ok(Self {
                authors_future,
                ..winner
            });
        }
        let sources = leaves.map(|leaf| {
            let loses = other.authors(leaf)
                && (!self.authors(leaf) || self.compare(&other, [leaf])?.is_lt());
            Ok(if loses { &other } else { &self }.source(leaf).cloned())
        });
        let values = Values::Mixed(sources.collect::<Result<_>>()?);
        let mut inherited = self.inherited;
        inherited.retain(|leaf| !other.authors(*leaf));
        Ok(Self {
            values,
            inherited,
            authors_future,
        })
    }

    /// Lets this upsert follow an earlier one with the same sequence (R-T7).
    pub(super) fn after(mut self, rules: &HistoryRules, earlier: Option<Self>) -> Result<Self> {
        let Some(mut earlier) = earlier else {
            return Ok(self);
        };
        if self.inherited.is_empty() {
            self.authors_future |= earlier.authors_future;
            return Ok(self);
        }
        earlier.yield_to(rules, &self);
        self.join(rules, earlier)
    }

    /// Whether this delete has the values of a state, apart from its sequence (R-T8).
    pub(super) fn is_old_image_of(&self, rules: &HistoryRules, state: &Self) -> Result<bool> {
        let ties = &rules.merge.ties;
        let has_value = |leaf: &usize| {
            self.authors(*leaf) && self.non_null(*leaf).is_some() && !ties.is_of_sequence(*leaf)
        };
        let leaves = ties.compared.iter().copied().filter(has_value);
        Ok(self.compare(state, leaves)?.is_eq())
    }

    /// The leaves in which this delete differs from the first of the upserts that sets them (R-T8).
    pub(super) fn differing_from(
        &self,
        rules: &HistoryRules,
        upserts: [Option<&Self>; 2],
    ) -> Result<Vec<usize>> {
        let mut differing = Vec::new();
        for leaf in rules.merge.ties.compared.iter().copied() {
            if self.authors(leaf)
                && self.non_null(leaf).is_some()
                && let Some(upsert) = upserts.iter().flatten().find(|own| own.authors(leaf))
                && self.compare(upsert, [leaf])?.is_ne()
            {
                differing.push(leaf);
            }
        }
        Ok(differing)
    }

    /// Fills the leaves that are not authored from the previous state, or else with their defaults.
    pub(super) fn inherit(&mut self, rules: &HistoryRules, previous: Option<&Self>) {
        if self.inherited.is_empty() {
            return;
        }
        let sources = (0..rules.leaves.len()).map(|leaf| match self.authors(leaf) {
            true => self.source(leaf).cloned(),
            false => match previous {
                Some(previous) => previous.non_null(leaf).cloned(),
                None => rules.leaves[leaf].default.as_ref().map(|_| PageRow {
                    page: Arc::clone(&rules.defaults),
                    row: 0,
                }),
            },
        });
        self.values = Values::Mixed(sources.collect());
    }

    /// Clears what was inherited from a seed, because this upsert opens a version (R-H15).
    pub(super) fn forget_seeded(&mut self, rules: &HistoryRules) {
        if let Values::Mixed(sources) = &mut self.values {
            for leaf in &rules.seeded {
                if self.inherited.binary_search(leaf).is_ok() {
                    sources[*leaf] = None;
                }
            }
        }
    }

    /// Approximate bytes of memory that the image takes once it is gathered.
    pub(super) fn bytes(&self, rules: &HistoryRules) -> usize {
        let bytes = |leaf| {
            self.source(leaf)
                .map_or(0, |own| value_bytes(&own.page.leaves[leaf].0, own.row))
        };
        (0..rules.leaves.len())
            .map(|leaf| size_of::<PageRow>() + bytes(leaf))
            .sum()
    }
}

/// Bytes of a variable-length value; the column's mean for a nested one.
fn value_bytes(values: &ArrayRef, row: usize) -> usize {
    if values.data_type().is_primitive() {
        0
    } else if let Some(texts) = values.as_string_opt::<i32>() {
        texts.value(row).len()
    } else if let Some(bytes) = values.as_binary_opt::<i32>() {
        bytes.value(row).len()
    } else {
        values.get_buffer_memory_size() / values.len().max(1)
    }
}

/// The leaf columns of some images; NULL where there is no image.
pub(super) fn gather(rules: &HistoryRules, images: &[Option<&Image>]) -> Result<Vec<ArrayRef>> {
    let is_mixed = images
        .iter()
        .flatten()
        .any(|image| matches!(image.values, Values::Mixed(_)));
    let (mut pages, mut places) = (Vec::new(), Vec::new());
    let mut columns = Vec::with_capacity(rules.leaves.len());
    for (leaf, description) in rules.leaves.iter().enumerate() {
        if leaf == 0 || is_mixed {
            (pages, places) = sources(images, leaf);
        }
        let null = description.nulls(1);
        let arrays = pages.iter().map(|page| page.leaves[leaf].0.as_ref());
        let arrays: Vec<&dyn Array> = [null.as_ref()].into_iter().chain(arrays).collect();
        columns.push(interleave(&arrays, &places).map_err(failed)?);
    }
    Ok(columns)
}

/// The distinct pages that supply a leaf, and for each image its page (from 1; 0 is NULL) and row.
fn sources<'a>(images: &[Option<&'a Image>], leaf: usize) -> (Vec<&'a Page>, Vec<(usize, usize)>) {
    let mut pages: Vec<&Page> = Vec::new();
    let mut numbers = HashMap::new();
    let mut last = (std::ptr::null(), 0);
    let places = images.iter().map(|image| {
        let Some(source) = image.and_then(|image| image.source(leaf)) else {
            return (0, 0);
        };
        let address = Arc::as_ptr(&source.page);
        if address != last.0 {
            let number = numbers.entry(address).or_insert_with(|| {
                pages.push(&source.page);
                pages.len()
            });
            last = (address, *number);
        }
        (last.1, source.row)
    });
    let places = places.collect();
    (pages, places)
}
