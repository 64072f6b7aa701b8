//! What statements leave for later ones. The client keeps it, so any node can run the next statement.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_server::Reader;

use crate::syntax::quote_name;
use crate::syntax::statement::TableDefinition;

/// The catalog of tables whose names have one or two parts.
pub(crate) const DEFAULT_CATALOG: &str = "tidegate";
/// The schema of tables whose names have one part.
pub(crate) const DEFAULT_SCHEMA: &str = "default";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) namespace: Namespace,
    /// Temporary views by lowercase name.
    pub(crate) views: BTreeMap<String, View>,
    /// Streaming tables that wait for their first flow, by lowercase name.
    pub(crate) declared: BTreeMap<String, TableDefinition>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct View {
    pub(crate) sql: String,
    pub(crate) namespace: Namespace,
}

/// The current catalog and schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Namespace {
    pub(crate) catalog: String,
    pub(crate) schema: String,
}

impl Default for Namespace {
    fn default() -> Self {
        Self {
            catalog: DEFAULT_CATALOG.to_owned(),
            schema: DEFAULT_SCHEMA.to_owned(),
        }
    }
}

impl Session {
    pub(crate) fn decode(text: Option<&str>) -> Result<Self> {
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return Ok(Self::default());
        };
        serde_json::from_str(text)
            .map_err(|e| Error::new(Code::InvalidArgument, "invalid SQL session").with_source(e))
    }

    pub(crate) fn encode(&self) -> Result<String> {
        serde_json::to_string(self)
            .map_err(|e| Error::internal("failed to encode the SQL session").with_source(e))
    }

    /// The temporary view that a name refers to.
    pub(crate) fn view(&self, name: &[String]) -> Option<(&String, &View)> {
        let [name] = without_live(name) else {
            return None;
        };
        self.views.get_key_value(&name.to_ascii_lowercase())
    }
}

impl Namespace {
    /// The namespace of a table, and the last part of its name.
    pub(crate) fn of_table(table: &str) -> (Self, &str) {
        let mut parts = table.rsplitn(3, '.');
        let name = parts.next().unwrap_or_default();
        let schema = parts.next().unwrap_or(DEFAULT_SCHEMA).to_owned();
        (
            Self {
                schema,
                catalog: parts.next().unwrap_or(DEFAULT_CATALOG).to_owned(),
            },
            name,
        )
    }

    /// The namespace `schema` or `catalog.schema`.
    pub(crate) fn enter(&self, name: &[String]) -> Self {
        match name {
            [] => self.clone(),
            [schema] => Self {
                catalog: self.catalog.clone(),
                schema: schema.clone(),
            },
            [catalog @ .., schema] => Self {
                catalog: catalog.join("."),
                schema: schema.clone(),
            },
        }
    }

    pub(crate) fn to_sql(&self) -> String {
        format!("{}.{}", quote_name(&self.catalog), quote_name(&self.schema))
    }

    /// The table that a name refers to, whether or not it exists. An exact match wins over one in another case.
    pub(crate) fn table(&self, name: &[String], reader: &Reader) -> String {
        let qualified = self.qualify(without_live(name));
        let literal = (name.len() > 1 && self.catalog == DEFAULT_CATALOG).then(|| name.join("."));
        for candidate in literal.iter().chain([&qualified]) {
            let alike: Vec<_> = reader
                .names_after(None)
                .filter(|known| known.eq_ignore_ascii_case(candidate))
                .collect();
            match alike.as_slice() {
                [] => {}
                [only] => return (*only).to_owned(),
                _ => return candidate.clone(),
            }
        }
        qualified
    }

    fn qualify(&self, name: &[String]) -> String {
        let Some((table, namespace)) = name.split_last() else {
            return String::new();
        };
        let Self { catalog, schema } = self.enter(namespace);
        match (
            catalog.eq_ignore_ascii_case(DEFAULT_CATALOG),
            schema.eq_ignore_ascii_case(DEFAULT_SCHEMA),
        ) {
            (true, true) => table.clone(),
            (true, false) => format!("{schema}.{table}"),
            (false, _) => format!("{catalog}.{schema}.{table}"),
        }
    }
}

/// Older Databricks pipelines call their own schema `LIVE`.
fn without_live(name: &[String]) -> &[String] {
    match name {
        [live, table] if live.eq_ignore_ascii_case("live") => std::slice::from_ref(table),
        _ => name,
    }
}

pub(crate) fn exists(reader: &Reader, table: &str) -> bool {
    reader.names_after(None).any(|known| known == table)
}
