//! What the job of an erasure does. An order is stored with its job, and so has no key.

use serde::{Deserialize, Serialize};
use tidegate_apply::erasure::{Estimate, Selection};
use tidegate_change::spec::HideRequest;
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::v1;

use super::Request;

const NO_MATCH_HINT: &str = "check the keys or the condition; they may have been erased before";

/// A request that has been checked and resolved.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredOrder", into = "StoredOrder")]
pub enum Order {
    /// Removes rows from all versions.
    EraseKeys(Box<KeyOrder>),
    /// Masks or removes columns in all versions.
    HideColumns(HideOrder),
}

impl Order {
    /// Whether it succeeds although its receipt lists remains.
    #[must_use]
    pub fn allows_remains(&self) -> bool {
        self.terms().allows_remains
    }
    pub(super) fn terms(&self) -> &OrderTerms {
        match self {
            Self::EraseKeys(order) => &order.terms,
            Self::HideColumns(order) => &order.terms,
        }
    }
}

/// What every kind of order has.
#[derive(Clone, Debug, Default)]
pub(super) struct OrderTerms {
    /// Set if the order belongs to a job.
    pub id: Option<String>,
    pub force: bool,
    pub allows_remains: bool,
    pub requested_by: String,
}

impl OrderTerms {
    pub(super) fn new(job: &v1::ErasureJob) -> Self {
        let asked = job.erasure.as_ref();
        Self {
            id: None,
            force: asked.is_some_and(|asked| asked.force),
            allows_remains: job.allow_remains,
            requested_by: asked
                .map(|asked| asked.requested_by.clone())
                .unwrap_or_default(),
        }
    }
}

/// An order to hide columns.
#[derive(Clone, Debug)]
pub struct HideOrder {
    pub(super) terms: OrderTerms,
    pub(super) request: HideRequest,
}

/// An order to erase a selection of keys.
#[derive(Clone, Debug, Default)]
pub struct KeyOrder {
    pub(super) terms: OrderTerms,
    pub(super) selection: Selection,
    pub(super) requires_match: bool,
    /// Whether the request named keys, by which a reject without one cannot be found.
    pub(super) names_keys: bool,
    pub(super) cascades: bool,
    /// Where the lake has what other tables need to recognize the rows. It can exceed the size of a job.
    pub(super) request_path: Option<String>,
    /// That request, in the process that made the order.
    pub(super) request: Option<Request>,
}

impl KeyOrder {
    /// An erasure without keys, which deletes a table's earlier versions and the deleted rows in its files.
    pub(super) fn history_only(terms: &OrderTerms) -> Self {
        Self {
            selection: Selection {
                has_match: true,
                purges_deleted_rows: true,
                ..Selection::default()
            },
            terms: OrderTerms {
                id: None,
                ..terms.clone()
            },
            ..Self::default()
        }
    }

    pub(super) fn check_match(&self, table: &str, estimate: &Estimate) -> Result<()> {
        if !self.requires_match || (estimate.has_match && !estimate.only_continues) {
            return Ok(());
        }
        let mut message = format!("table {table}: no version has a match, so nothing was erased");
        for warning in &estimate.warnings {
            message.extend(["; ", &warning.message]);
        }
        Err(Error::new(Code::NotFound, message).with_hint(NO_MATCH_HINT))
    }
}

/// Whether an error comes from [`KeyOrder::check_match`]. A missing file has the same code.
pub(super) fn is_missing_match(error: &Error) -> bool {
    error.code() == Code::NotFound && error.hint() == Some(NO_MATCH_HINT)
}

/// The JSON of an order, as a job stores it.
#[derive(Serialize, Deserialize)]
struct StoredOrder {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    selection: Selection,
    force: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    allows_remains: bool,
    requested_by: String,
    #[serde(default)]
    requires_match: bool,
    #[serde(default)]
    names_keys: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hide: Option<HideRequest>,
    #[serde(default)]
    cascades: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    request_path: Option<String>,
}

impl From<StoredOrder> for Order {
    fn from(stored: StoredOrder) -> Self {
        let terms = OrderTerms {
            id: stored.id,
            force: stored.force,
            allows_remains: stored.allows_remains,
            requested_by: stored.requested_by,
        };
        match stored.hide {
            Some(request) => Self::HideColumns(HideOrder { terms, request }),
            None => Self::EraseKeys(Box::new(KeyOrder {
                terms,
                selection: stored.selection,
                requires_match: stored.requires_match,
                names_keys: stored.names_keys,
                cascades: stored.cascades,
                request_path: stored.request_path,
                request: None,
            })),
        }
    }
}

impl From<Order> for StoredOrder {
    fn from(order: Order) -> Self {
        let terms = order.terms().clone();
        let (keys, hide) = match order {
            Order::EraseKeys(order) => (*order, None),
            Order::HideColumns(order) => (KeyOrder::default(), Some(order.request)),
        };
        Self {
            id: terms.id,
            selection: keys.selection,
            force: terms.force,
            allows_remains: terms.allows_remains,
            requested_by: terms.requested_by,
            requires_match: keys.requires_match,
            names_keys: keys.names_keys,
            hide,
            cascades: keys.cascades,
            request_path: keys.request_path,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_kinds_of_order_keep_their_stored_form() {
        let selection = Selection {
            blocks: true,
            ..Selection::default()
        };
        let erase = json!({
            "id": "erasure-1", "selection": selection, "force": true, "requested_by": "ann",
            "requires_match": true, "names_keys": false, "cascades": true, "request_path": "a/b",
        });
        let hide = json!({
            "selection": Selection::default(), "force": false, "requested_by": "ann",
            "requires_match": false, "names_keys": false, "cascades": false,
            "hide": HideRequest::default(),
        });
        for (stored, hides) in [(erase, false), (hide, true)] {
            let order: Order = serde_json::from_str(&stored.to_string()).unwrap();
            assert_eq!(matches!(order, Order::HideColumns(_)), hides);
            assert_eq!(json!(order), stored);
        }
    }
}
