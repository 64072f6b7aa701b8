//! What statements leave for later ones. The client keeps it, so any node can run the next statement.

pub(crate) mod known_settings;
pub(crate) mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::{Expectation, OnViolation};
use tidegate_change::{Code, Error, Result, Warning};
use tidegate_engine::Reader;

use crate::error::unsupported;
use crate::settings::Settings;
use crate::syntax::statement::{Statement, TableDefinition, ViewDefinition};
use crate::syntax::{quote_name, quote_text};

/// The catalog of tables whose names have one or two parts.
pub(crate) const DEFAULT_CATALOG: &str = "tidegate";
/// The schema of tables whose names have one part.
pub(crate) const DEFAULT_SCHEMA: &str = "default";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Session {
    pub(crate) namespace: Namespace,
    /// Temporary views by lowercase name.
    pub(crate) views: BTreeMap<String, View>,
    /// Streaming tables that wait for their first flow, by lowercase name.
    pub(crate) declared: BTreeMap<String, TableDefinition>,
    /// The views that the session has refreshed, and the targets of its flows. Its later flows see them up to date.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) script_tables: BTreeSet<String>,
    /// What `SET` and `--conf` assigned.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, String>,
    /// What `--conf` assigned, which `RESET` restores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) configured: BTreeMap<String, String>,
    /// By lowercase name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) variables: BTreeMap<String, Variable>,
    /// The working directory of a client on the same machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<PathBuf>,
    /// What planning found, if the last statement was a query, which has no message to carry it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<Warning>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Variable {
    pub(crate) type_name: String,
    /// The value, cast to a string.
    pub(crate) text: Option<String>,
}

impl Variable {
    pub(crate) fn to_sql(&self) -> String {
        let text = self
            .text
            .as_deref()
            .map_or_else(|| "NULL".to_owned(), quote_text);
        format!("CAST({text} AS {})", self.type_name)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct View {
    pub(crate) sql: String,
    pub(crate) namespace: Namespace,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) expectations: Vec<Expectation>,
    /// Those of the session that defined it, whichever session reads it.
    #[serde(default, skip_serializing_if = "Settings::is_default")]
    pub(crate) settings: Settings,
}

impl View {
    /// The clauses that define its expectations.
    pub(crate) fn constraints(&self) -> Vec<String> {
        let rule = |own: &Expectation| {
            let action = match own.on_violation {
                OnViolation::Warn => "",
                OnViolation::Drop | OnViolation::Quarantine => " ON VIOLATION DROP ROW",
                OnViolation::Fail => " ON VIOLATION FAIL UPDATE",
            };
            format!(
                "CONSTRAINT {} EXPECT ({}){action}",
                quote_name(&own.name),
                own.expect
            )
        };
        self.expectations.iter().map(rule).collect()
    }

    /// The statements that define it as a temporary view.
    pub(crate) fn to_sql(&self, name: &str) -> String {
        let rules = self.constraints();
        let rules = match rules.is_empty() {
            true => String::new(),
            false => format!(" ({})", rules.join(", ")),
        };
        let (namespace, name) = (self.namespace.to_sql(), quote_name(name));
        format!(
            "USE {namespace}; CREATE TEMPORARY VIEW {name}{rules} AS {};",
            self.sql
        )
    }
}

/// The current catalog and schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

    /// A path of a statement, as this process must open it.
    pub(crate) fn path(&self, path: &str) -> Result<String> {
        let is_private = ["/dev/stdin", "/dev/fd/", "/proc/self/"]
            .iter()
            .any(|own| path.starts_with(own));
        match &self.directory {
            Some(_) if is_private => {
                let message = format!(
                    "{path}: the running mirror or pipeline cannot read this command's streams"
                );
                Err(Error::new(Code::Unsupported, message)
                    .with_hint("write the data to a file first"))
            }
            Some(directory) => Ok(tidegate_pipeline::resolve_path(directory, path)),
            None => Ok(path.to_owned()),
        }
    }

    /// The temporary view that a name refers to.
    pub(crate) fn view(&self, name: &[String]) -> Option<(&String, &View)> {
        find_view(&self.views, name)
    }

    /// A view of the current namespace.
    pub(crate) fn define(&self, statement: &ViewDefinition) -> View {
        View {
            sql: statement.query.to_sql(),
            namespace: self.namespace.clone(),
            expectations: statement.definition.expectations.clone(),
            settings: self.query_settings(),
        }
    }

    /// Applies a statement that changes only the session, and returns what it did.
    pub(crate) fn apply(&mut self, statement: &Statement) -> Result<String> {
        match statement {
            Statement::UseCatalog(_) | Statement::UseSchema(_) => {
                self.namespace = self.namespace.after(statement);
            }
            Statement::Set { key, value } => return Ok(self.set(key, value.as_deref())),
            Statement::CreateNamespace(name) => {
                return Ok(format!(
                    "namespace {} is created with its first table",
                    name.join(".")
                ));
            }
            Statement::Tune(what) => return Ok(format!("warning: {what} has no effect")),
            Statement::CreateView { name, view } => {
                let key = name.to_ascii_lowercase();
                if !view.replace && self.views.contains_key(&key) {
                    let message = format!("view {name} already exists");
                    let error = Error::new(Code::TableExists, message.clone());
                    return match view.if_not_exists {
                        true => Ok(message),
                        false => Err(error.with_hint("use CREATE OR REPLACE TEMPORARY VIEW")),
                    };
                }
                self.views.insert(key, self.define(view));
                return Ok(format!("created view {name}"));
            }
            _ => {
                return Err(unsupported(
                    "anything but USE and temporary views before this query",
                ));
            }
        }
        Ok(format!(
            "using {}.{}",
            self.namespace.catalog, self.namespace.schema
        ))
    }
}

pub(crate) fn find_view<'a>(
    views: &'a BTreeMap<String, View>,
    name: &[String],
) -> Option<(&'a String, &'a View)> {
    let [name] = without_live(name) else {
        return None;
    };
    views.get_key_value(&name.to_ascii_lowercase())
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

    /// Whether both are the same, in any case.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        self.catalog.eq_ignore_ascii_case(&other.catalog)
            && self.schema.eq_ignore_ascii_case(&other.schema)
    }

    /// The namespace after a statement.
    pub(crate) fn after(&self, statement: &Statement) -> Self {
        match statement {
            Statement::UseCatalog(catalog) => Self {
                catalog: catalog.clone(),
                ..Self::default()
            },
            Statement::UseSchema(name) => self.enter(name),
            _ => self.clone(),
        }
    }

    /// Identifies a table that need not exist yet.
    pub(crate) fn key(&self, name: &[String]) -> String {
        self.qualify(without_live(name)).to_ascii_lowercase()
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
