//! Requests and responses of a read-only Iceberg REST catalog. Pure. Source: Iceberg REST Catalog API.
//!
//! The parts of a table's name before the last dot are its namespace. A name without dots is in `default`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::Published;

const DEFAULT_NAMESPACE: &str = "default";
/// Separates the levels of a namespace in a URL.
const SEPARATOR: char = '\u{1f}';

/// A namespace, with dots between its levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace(String);

impl Namespace {
    /// The namespace of a decoded path segment or `parent` parameter.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        Self(text.replace(SEPARATOR, "."))
    }

    /// The names that a table of this namespace may have in Tidegate.
    #[must_use]
    pub fn candidates(&self, table: &str) -> Vec<String> {
        let plain = (self.0 == DEFAULT_NAMESPACE).then(|| table.to_owned());
        let names = [format!("{}.{table}", self.0)].into_iter().chain(plain);
        names.filter(|name| self.holds(name)).collect()
    }

    /// Whether a table is in this namespace or in one below it.
    #[must_use]
    pub fn covers(&self, table: &str) -> bool {
        let rest = split(table).0.strip_prefix(&self.0);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// The response that describes the namespace.
    #[must_use]
    pub fn describe(&self) -> Value {
        json!({"namespace": self.levels(), "properties": {}})
    }

    /// The response that lists those of these tables that are directly in the namespace.
    #[must_use]
    pub fn tables(&self, tables: &[String]) -> Value {
        let own = tables.iter().filter(|table| self.holds(table));
        let names: BTreeSet<_> = own.map(|table| split(table).1).collect();
        let identifier = |name| json!({"namespace": self.levels(), "name": name});
        json!({"identifiers": names.into_iter().map(identifier).collect::<Vec<_>>()})
    }

    fn holds(&self, table: &str) -> bool {
        split(table).0 == self.0
    }

    fn levels(&self) -> Vec<&str> {
        self.0.split('.').collect()
    }
}

/// The namespace of a table, and its name in it.
#[must_use]
pub fn split(table: &str) -> (&str, &str) {
    table.rsplit_once('.').unwrap_or((DEFAULT_NAMESPACE, table))
}

/// The response to `GET /v1/config`. Clients do not call endpoints that it omits.
#[must_use]
pub fn config() -> Value {
    let endpoints = [
        "GET /v1/{prefix}/namespaces",
        "GET /v1/{prefix}/namespaces/{namespace}",
        "HEAD /v1/{prefix}/namespaces/{namespace}",
        "GET /v1/{prefix}/namespaces/{namespace}/tables",
        "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
        "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    ];
    json!({"defaults": {}, "overrides": {}, "endpoints": endpoints})
}

/// The response that lists the namespaces of these tables directly below `parent`.
#[must_use]
pub fn namespaces(tables: &[String], parent: Option<&Namespace>) -> Value {
    let depth = parent.map_or(0, |parent| parent.levels().len()) + 1;
    let below = tables
        .iter()
        .filter(|table| parent.is_none_or(|parent| parent.covers(table)));
    let levels = below.map(|table| split(table).0.split('.').take(depth).collect::<Vec<_>>());
    let children: BTreeSet<_> = levels.filter(|levels| levels.len() == depth).collect();
    json!({"namespaces": children})
}

/// The body of the response that loads a table.
#[must_use]
pub fn table(published: &Published) -> Vec<u8> {
    let start = format!(
        r#"{{"metadata-location":{},"config":{{}},"metadata":"#,
        json!(published.url())
    );
    [start.as_bytes(), &published.bytes, b"}"].concat()
}

/// The body of an error response. `exception` is the name by which clients recognize it.
#[must_use]
pub fn error(status: u16, exception: &str, message: &str) -> Value {
    json!({"error": {"message": message, "type": exception, "code": status}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dotted_names_form_nested_namespaces() {
        let tables = ["t", "shop.orders", "shop.eu.orders", "shopping.carts"].map(String::from);
        let top = json!({"namespaces": [["default"], ["shop"], ["shopping"]]});
        assert_eq!(namespaces(&tables, None), top);
        let shop = Namespace::parse("shop");
        assert_eq!(
            namespaces(&tables, Some(&shop)),
            json!({"namespaces": [["shop", "eu"]]})
        );
        let own = json!({"identifiers": [{"namespace": ["shop"], "name": "orders"}]});
        assert_eq!(shop.tables(&tables), own);
        assert_eq!(
            Namespace::parse("shop\u{1f}eu").candidates("orders"),
            ["shop.eu.orders"]
        );
        assert_eq!(
            Namespace::parse("default").candidates("t"),
            ["default.t", "t"]
        );
        assert!(shop.candidates("eu.orders").is_empty());
    }
}
