//! Shows people the address of a node instead of its id.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tidegate_engine::runtime::within;
use tidegate_query::output::OutputFormat;

use crate::context::Context;

/// A cluster with a dead node can take long to report its status, and the ids will do meanwhile.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The addresses by id. It is empty for the formats that programs read, and for a caller who may not see the cluster.
#[derive(Debug, Default)]
pub(crate) struct NodeNames(BTreeMap<u64, String>);

impl NodeNames {
    pub(crate) async fn of(context: &Context) -> Self {
        let Some(client) = context
            .cluster()
            .filter(|_| context.format == OutputFormat::Table)
        else {
            return Self::default();
        };
        let Some(Ok(status)) = within(TIMEOUT, Box::pin(client.cluster_status())).await else {
            return Self::default();
        };
        let nodes = status
            .nodes
            .into_iter()
            .filter(|node| !node.endpoint.is_empty());
        Self(nodes.map(|node| (node.node_id, node.endpoint)).collect())
    }

    /// The address of a node, or else its id.
    pub(crate) fn name(&self, id: Option<u64>) -> Value {
        let address = id.and_then(|id| self.0.get(&id));
        address.map_or_else(|| id.into(), |address| address.as_str().into())
    }

    /// Replaces the ids in a stored message.
    pub(crate) fn in_text(&self, text: &str) -> String {
        let words = text.split(' ');
        let named = words.map(|word| {
            word.parse()
                .ok()
                .and_then(|id| self.0.get(&id))
                .map_or(word, String::as_str)
        });
        named.collect::<Vec<_>>().join(" ")
    }
}
