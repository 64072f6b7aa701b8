//! The JSON Schema of a pipeline file. It also decides which fields a table entry may have.

use std::sync::LazyLock;

use schemars::JsonSchema;
use serde_json::{Value, json};
use tidegate_change::{Result, TableSpec, json_schema};

use super::rules::Fields;
use super::{Document, PollSpec, SourceFields, StreamSpec, invalid};

/// What `defaults` and a table entry have in addition to the fields of a table spec.
#[derive(JsonSchema)]
#[expect(
    dead_code,
    reason = "entries are overlaid as JSON before they are parsed"
)]
struct TableSettings {
    /// Whether the name of each row's source table is part of the key.
    merge: Option<bool>,
    /// Reads a table or view of a database with `SELECT` instead of following its log.
    #[schemars(default)]
    poll: PollSpec,
}

/// What only a table entry has.
#[derive(JsonSchema)]
#[expect(
    dead_code,
    reason = "entries are overlaid as JSON before they are parsed"
)]
struct EntrySettings {
    /// A case-insensitive glob pattern for source tables; `*` by default.
    r#match: Option<String>,
    /// The target; `{table}` by default. `{table}`, `{schema}` and `{database}` are the last three parts of the source
    /// table's name.
    name: Option<String>,
    /// A SQL query over each batch, which is named `source`.
    transform: Option<String>,
    /// A SQL condition that selects the rows of a database's table.
    filter: Option<String>,
    /// For `mode: snapshot`: where a path has its version, such as `export-{version}.csv`. Defaults to its first date.
    version_pattern: Option<String>,
    /// For `mode: snapshot`: the partition directories whose values limit a snapshot.
    scope_by: Option<Vec<String>>,
}

/// The schemas of the fields of `defaults`.
static DEFAULTS: LazyLock<Fields> = LazyLock::new(|| {
    fields::<TableSpec>()
        .chain(fields::<TableSettings>())
        .collect()
});

/// The schemas of the fields of a table entry.
static ENTRY: LazyLock<Fields> = LazyLock::new(|| {
    let inherited = DEFAULTS.keys().map(|name| {
        let pointer = format!("#/properties/defaults/properties/{name}");
        (name.clone(), json!({ "$ref": pointer }))
    });
    inherited.chain(fields::<EntrySettings>()).collect()
});

impl StreamSpec {
    /// The JSON Schema of a pipeline file.
    #[must_use]
    pub fn json_schema<S: SourceFields>() -> Value {
        let close = |mapping: &mut Value, fields: &Fields| {
            mapping["properties"] = json!(fields);
            mapping["additionalProperties"] = json!(false);
        };
        let mut schema = json_schema::of::<Document<S>>();
        close(&mut schema["properties"]["defaults"], &DEFAULTS);
        close(&mut schema["properties"]["tables"]["items"], &ENTRY);
        schema
    }
}

impl<S> Document<S> {
    /// Rejects unknown fields in `defaults` and in the table entries.
    pub(super) fn check_fields(&self) -> Result<()> {
        check("defaults", &self.defaults, &DEFAULTS)?;
        let mut entries = self.tables.iter().zip(1..);
        entries.try_for_each(|(entry, number)| {
            check(&format!("tables: entry {number}"), entry, &ENTRY)
        })
    }
}

fn fields<T: JsonSchema>() -> impl Iterator<Item = (String, Value)> {
    let properties = json_schema::of::<T>()["properties"].as_object().cloned();
    properties.into_iter().flatten()
}

fn check(section: &str, given: &Fields, known: &Fields) -> Result<()> {
    let Some(name) = given.keys().find(|name| !known.contains_key(*name)) else {
        return Ok(());
    };
    let error = invalid(format!("{section}: unknown field `{name}`"));
    Err(match ENTRY.contains_key(name) {
        true => error.with_hint("move it to an entry under `tables`"),
        false => error.suggesting(name, known.keys().map(String::as_str)),
    })
}
