//! A target table's settings in the pipeline file, and the spec that they give it.

use serde_json::{Value, json};
use tidegate_change::spec::{
    ColumnSpec, Dialect, OnTruncate, ResolvedSpec, SOURCE_TABLE, ScdType, SourceFormat, TableMode,
    documents,
};
use tidegate_change::{Code, Digest, Error, Result, TableSpec};
use tidegate_decode::routing::names_its_table;

use super::rules::{Fields, expand, overlay, parse};
use super::{ExportNames, Layers, PollSpec, invalid, keep_hidden};

/// A table that a source table is written to.
#[derive(Clone, Debug)]
pub struct Target {
    pub name: String,
    pub transform: Option<String>,
    /// The condition of a `filter`, whose query is in `transform`.
    pub filter: Option<String>,
    pub exports: Option<ExportNames>,
    pub poll: Option<PollSpec>,
    /// What a truncate in the log of a source database does.
    pub on_truncate: OnTruncate,
    /// The source table that the name was derived from; none if the name is literal.
    pub derived_from: Option<String>,
    /// The `merge` setting: whether each row's source is part of its key.
    pub merge: Option<bool>,
    /// Whether its `match` describes a family of tables, such as `tenant_*.orders`, that all get this name.
    pub expects_several: bool,
    /// What `defaults` and its entries hide.
    pub layers: Layers,
    /// The dialect if its settings name none: that of the existing table, or else the pipeline's default.
    pub implied_dialect: Dialect,
    /// The `name` of its first entry, with the placeholders.
    pub(super) template: String,
    /// As the entries give them, for a later entry to override.
    pub(super) given: Fields,
    pub(super) fields: Fields,
}

impl Target {
    /// The error for a table name that placeholders derive from two source tables.
    pub fn collision(table: &str, source: &str) -> Error {
        invalid(format!(
            "table {table}: {source} and another source table both map to this name"
        ))
        .with_hint("add {schema} to `name`; or, unless it is polled, set `merge: true` to keep both in one table")
    }

    /// The name that its first entry would give the table of another source in a database.
    #[must_use]
    pub fn name_for(&self, source: &str) -> String {
        expand(&self.template, source, true)
    }

    /// Whether a new table with so many sources has the source in its key.
    pub fn merges(&self, sources: usize) -> bool {
        let has_several = self.expects_several || (sources > 1 && self.derived_from.is_none());
        self.poll.is_none() && self.merge.unwrap_or(has_several)
    }

    /// Identifies the settings, so that a table is altered only when the pipeline file changes.
    pub fn digest(&self) -> Digest {
        Digest::of(json!(self.fields).to_string().as_bytes())
    }

    /// Identifies the settings that choose and name the source's columns.
    pub fn selection(&self) -> u64 {
        let source = self.fields.get("source");
        let [columns, metadata] = ["columns", "metadata_columns"].map(|name| source?.get(name));
        let settings = json!([
            self.fields.get("column_list"),
            columns,
            metadata,
            self.transform
        ]);
        xxhash_rust::xxh3::xxh3_64(settings.to_string().as_bytes())
    }

    /// The `keys` setting, in the source's column names.
    pub fn source_keys(&self) -> Result<Vec<String>> {
        if !self.fields.contains_key("keys") {
            return Ok(Vec::new());
        }
        let spec = parse(&self.fields)?;
        let original = |key: &String| {
            let renamed = spec.source.columns.iter().find(|(_, to)| *to == key);
            renamed.map_or(key, |(from, _)| from).clone()
        };
        let keys = spec.keys.iter().filter(|key| *key != SOURCE_TABLE);
        Ok(keys.map(original).collect())
    }

    /// Whether it needs every value of an updated row, also those that did not change.
    pub fn needs_whole_rows(&self) -> bool {
        // Only an index that has no closed or soft-deleted rows tells whether a row enters a filter.
        let has_plain_index =
            || parse(&self.fields).is_ok_and(|spec| is_plain(&spec) && !self.appends());
        (self.transform.is_some() && !(self.filter.is_some() && has_plain_index()))
            || self
                .fields
                .get("mode")
                .is_some_and(|mode| mode == "insert_only")
    }

    /// The fields of a spec that the pipeline file sets.
    pub fn settings(&self) -> Result<TableSpec> {
        parse(&self.fields)
    }

    /// One field of a spec, if the pipeline file sets it.
    pub fn field(&self, name: &str) -> Option<&Value> {
        self.fields.get(name)
    }

    /// Where in the lake the table is created.
    pub fn location(&self) -> &str {
        self.fields
            .get("location")
            .and_then(Value::as_str)
            .unwrap_or(&self.name)
    }

    /// Whether it has `mode: append`.
    pub fn appends(&self) -> bool {
        self.fields.get("mode").is_some_and(|mode| mode == "append")
    }

    /// Whether a new copy must not remove its rows unasked.
    pub fn guards_rows(&self) -> bool {
        self.on_truncate == OnTruncate::Fail || self.appends()
    }

    /// Whether it learns of deletes only by periodic comparison.
    pub fn defers_deletes(&self) -> bool {
        self.poll.as_ref().is_some_and(|poll| poll.column.is_some())
    }

    /// Lets the table accept records that name different source tables.
    pub(crate) fn merge_sources(&mut self) {
        if let Some(Value::Object(options)) = self.fields.get_mut("source") {
            options.entry("table").or_insert_with(|| json!("*"));
        }
    }

    /// The table's spec: these settings on top of the existing spec, with the source's keys as the default. It
    /// merges sources if they include [`SOURCE_TABLE`].
    pub fn spec(&self, existing: Option<&TableSpec>, source_keys: &[String]) -> Result<TableSpec> {
        let merges = source_keys.iter().any(|key| key == SOURCE_TABLE);
        let mut spec = self.complete(self.over(existing)?, source_keys, merges)?;
        if existing.is_none() {
            self.layers.mark_optional(&mut spec);
        }
        if spec.source.format == SourceFormat::Debezium && ends_with_document_keys(source_keys) {
            spec.declare_documents()?;
            spec.check_documents()?;
        }
        Ok(spec)
    }

    /// As [`Self::spec`] for an existing table. The settings may call a renamed column by a former name.
    pub fn altering(&self, existing: &ResolvedSpec, source_keys: &[String]) -> Result<TableSpec> {
        let mut spec = self.over(Some(&existing.spec))?;
        let requested = spec.renamed_columns.clone();
        for (former, current) in existing.former_names() {
            // With both names, the former one is a new column.
            if !(spec.declares(former) && spec.declares(current)) {
                spec.rename_column(former, current);
            }
        }
        spec.renamed_columns = requested;
        spec.cluster_by
            .retain(|name| !existing.is_dropped(name) && !existing.spec.was_excluded(name));
        keep_hidden(&mut spec, existing);
        // A table of exports leaves out the directory of their version by itself.
        let excluded = existing.spec.except_column_list.iter().flatten();
        for name in excluded.filter(|_| existing.spec.mode == TableMode::Snapshot) {
            if let Some(list) = spec
                .except_column_list
                .as_mut()
                .filter(|list| !list.contains(name))
            {
                list.push(name.clone());
            }
        }
        self.complete(spec, source_keys, existing.spec.is_merged())
    }

    fn over(&self, existing: Option<&TableSpec>) -> Result<TableSpec> {
        let mut fields = json!(existing).as_object().cloned().unwrap_or_default();
        let stored_history = fields.get("history_columns").cloned();
        overlay(&mut fields, &self.fields);
        // Turning Iceberg off also drops its settings, which the table or `defaults` may still have.
        if self.fields.get("iceberg") == Some(&Value::Bool(false)) {
            for name in ["iceberg_version", "iceberg_location", "iceberg_catalog"] {
                fields.remove(name);
            }
        }
        // A table that has gained commit times records when, which the file does not repeat.
        if let (Some(Value::Object(wanted)), Some(Value::Object(stored))) =
            (fields.get_mut("history_columns"), stored_history)
        {
            for (name, value) in stored {
                wanted.entry(name).or_insert(value);
            }
        }
        let mut spec = parse(&fields)?;
        // Spark's dialect stays implicit, so that a new table refuses a column's name in double quotes.
        if self.implied_dialect == Dialect::Legacy {
            spec.dialect.get_or_insert(Dialect::Legacy);
        }
        // The file's `properties` replace the table's, but a mirror's marks come from its source.
        if let Some(marks) = existing
            .map(TableSpec::text_comparisons)
            .filter(|marks| !marks.is_empty())
        {
            spec.set_text_comparisons(&marks);
        }
        if let Some(stored) = existing {
            spec.inherit_marks(stored, stored.declared_names().into_iter());
        }
        self.layers.add_hiding(&mut spec, existing);
        Ok(spec)
    }

    fn complete(
        &self,
        mut spec: TableSpec,
        source_keys: &[String],
        merges: bool,
    ) -> Result<TableSpec> {
        if spec.keys.is_empty() && spec.mode != TableMode::Append {
            let renamed = |key| spec.source.columns.get(key).unwrap_or(key).clone();
            let keys = source_keys.iter().filter(|key| *key != SOURCE_TABLE);
            spec.keys = keys.map(renamed).collect();
            if spec.keys.is_empty() {
                let message = format!("table {}: the source does not provide keys", self.name);
                return Err(Error::new(Code::EmptyKeys, message).with_hint(
                    "set `keys` or `mode: append` for this table in the pipeline file",
                ));
            }
        }
        if merges || spec.keys.iter().any(|key| key == SOURCE_TABLE) {
            add_source_column(&mut spec);
        }
        spec.validate()?;
        Ok(spec)
    }
}

fn ends_with_document_keys(keys: &[String]) -> bool {
    keys.last_chunk::<2>()
        .is_some_and(|last| *last == documents::KEYS)
}

/// Makes the source's name a column, and the first of the key. A mirror's events have that column already.
fn add_source_column(spec: &mut TableSpec) {
    let keys = (spec.mode != TableMode::Append).then_some(&mut spec.keys);
    for names in keys.into_iter().chain(&mut spec.column_list) {
        if !names.iter().any(|name| name == SOURCE_TABLE) {
            names.insert(0, SOURCE_TABLE.to_owned());
        }
    }
    // A mirror has this key while its sources' keys differ, which the file cannot foresee.
    if let Some(names) = &mut spec.column_list
        && spec.keys == [SOURCE_TABLE, "_row_id"]
        && !names.contains(&spec.keys[1])
    {
        names.push(spec.keys[1].clone());
    }
    if names_its_table(spec.source.format) {
        let columns = &mut spec.source.metadata_columns;
        columns.insert("source_table".to_owned(), SOURCE_TABLE.to_owned());
        // A table with a schema is created before its first event, so the schema must have the whole key.
        if spec.mode != TableMode::Append
            && !spec.declares(SOURCE_TABLE)
            && let Some(schema) = spec.schema.as_mut().filter(|schema| !schema.is_empty())
        {
            schema.push(ColumnSpec {
                name: SOURCE_TABLE.to_owned(),
                type_name: "string".to_owned(),
                default: None,
                encoding: None,
                scale: None,
                format: None,
            });
        }
    }
}

/// Whether a table holds nothing but the source's current rows.
pub fn is_plain(spec: &TableSpec) -> bool {
    spec.stored_as_scd_type == ScdType::One
        && !spec.is_soft_delete()
        && spec.mode != TableMode::InsertOnly
        && spec.truncate_policy() != OnTruncate::Ignore
}
