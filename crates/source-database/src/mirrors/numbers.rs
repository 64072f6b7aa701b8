//! Gives the numbers that have no Delta type in their database a decimal type that holds all their values.
//!
//! Events carry such a number as text, so its type in the table never concerns the source, and changes without a copy.
//! There are three moments:
//!
//! - `with_decimals` gives a layout the table's types, before a copy or an alter defines columns by it.
//! - `fit_numbers` rewrites a column before a batch with a value that it cannot hold.
//! - `settle_numbers` converts the columns that are still text once a table is copied, or warns of them.
//!
//! Invariant: no value is rounded, and after its first copy a column becomes text only if a setting asks for that, or if
//! its table must park changes.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::DataType;
use serde_json::json;
use tidegate_capture::mirror::{MirrorName, PollProgress, Tracking, member_name};
use tidegate_capture::{Layout, array_elements, source_name};
use tidegate_change::numbers::{
    KEY_TYPES, NumberDigits, VALUE_TYPES, element_type, has_decimals, with_element_type,
};
use tidegate_change::spec::{
    OnTruncate, OnUnrepresentable, ResolvedSpec, TableMode, TextComparison,
};
use tidegate_change::{
    Code, Error, Kind, LastingWarnings, Result, TableSpec, Warning, WarningCode, types,
};
use tidegate_query::ReadOptions;
use tidegate_stream::host::blocking;

use super::MirrorSession;
use super::commit::Shares;
use super::merged::is_hidden;
use crate::progress::{self, HasDatabase, HasDatabaseTable};
use crate::rows::{FieldDigits, Reader, Stored, add_digits, renamed};
use crate::spec::DatabaseSettings;
use crate::target;

const POSTGRES_REFERENCES: &str = "SELECT nspname, relname, attname FROM pg_catalog.pg_constraint k, \
    LATERAL (VALUES (conrelid, conkey), (confrelid, confkey)) side (relation, numbers) \
    JOIN pg_catalog.pg_attribute ON attrelid = relation AND attnum = ANY (numbers) \
    JOIN pg_catalog.pg_class c ON c.oid = relation JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
    WHERE k.contype = 'f'";
const MYSQL_REFERENCES: &str = "SELECT table_schema, table_name, column_name \
    FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL \
    UNION ALL SELECT referenced_table_schema, referenced_table_name, referenced_column_name \
    FROM information_schema.key_column_usage WHERE referenced_table_name IS NOT NULL";

const NO_DECIMAL: &str = "no decimal type holds all its values";
const FIXED: &str = "it is an existing key, foreign key or partition column";
const PINNED: &str = "the table's settings or files prevent its conversion";

/// The columns on either side of a foreign key, each with its source table.
pub(super) type LinkedColumns = BTreeSet<(String, String)>;

/// One of a layout's numbers, as its table sees it.
#[derive(Debug)]
struct NumberColumn {
    /// Its name in the events.
    field: String,
    /// Its name in the source.
    origin: String,
    /// Its name in the table.
    name: String,
    /// The type of its stored values or elements, if the table has it.
    stored: Option<DataType>,
    /// Whether it is a key or partition column of the table, and whether the layout makes it one.
    was_fixed: bool,
    is_fixed: bool,
    /// Whether the `numeric` setting asks for text.
    is_text_chosen: bool,
    /// A masked column stays text, so that its hashes stay the same.
    is_hidden: bool,
}

impl NumberColumn {
    fn stored_decimal(&self) -> Option<&DataType> {
        self.stored.as_ref().filter(|stored| has_decimals(stored))
    }

    fn decimal_for(&self, digits: NumberDigits) -> Option<DataType> {
        digits.decimal(if self.is_fixed {
            &KEY_TYPES
        } else {
            &VALUE_TYPES
        })
    }

    /// The decimal type that a definition of the table gives it; none for text.
    fn declared(&self, digits: NumberDigits) -> Option<DataType> {
        match self.stored_decimal() {
            // Only a new table can have another key.
            Some(_) if self.is_fixed && self.is_text_chosen => None,
            Some(stored) if self.is_fixed == self.was_fixed => Some(stored.clone()),
            _ if self.stored == Some(DataType::Utf8) || self.is_text_chosen || self.is_hidden => {
                None
            }
            _ => self.decimal_for(digits),
        }
    }

    fn outgrown(&self, pipeline: &str, table: &str, source: &str, digits: NumberDigits) -> Error {
        let cause = if digits.has_other {
            "found NaN or an infinity, which no decimal type holds"
        } else if self.was_fixed {
            "a value has too many digits, and a key or partition column cannot change its type"
        } else {
            "its values need more than 38 digits, and no decimal type holds them"
        };
        let copy = if self.was_fixed {
            format!("; then run `tidegate pipeline recopy {pipeline} --table {table}`")
        } else {
            String::new()
        };
        let message = format!("column {}: {cause}", self.name);
        Error::new(Code::InvalidValue, message).with_hint(format!(
            "to store it as a string, which sorts as text, set `numeric: {{{}: string}}` beside the database's \
             `url`, or run `mirror` with `--numeric string` for all such columns{copy}",
            tidegate_change::quoting::yaml_text(&format!("{source}.{}", self.origin))
        ))
    }
}

/// The digits of the texts that fill new columns.
pub(super) fn fill_digits<'a>(
    fills: impl Iterator<Item = (&'a String, &'a String)>,
) -> FieldDigits {
    let mut all = FieldDigits::new();
    for (field, text) in fills {
        let digits = all.entry(field.clone()).or_default();
        let elements = array_elements(text).unwrap_or_else(|| vec![Some(text.into())]);
        for element in elements.into_iter().flatten() {
            digits.add_text(&element);
        }
    }
    all
}

/// A spec in which some numbers have other types of values or elements.
fn converting(stored: &ResolvedSpec, wanted: &BTreeMap<String, DataType>) -> Result<TableSpec> {
    let mut spec = stored.spec.clone();
    let mut marks = spec.text_comparisons();
    let mut columns = Vec::from_iter(stored.columns.iter().map(|known| known.column.clone()));
    for column in &mut columns {
        let Some(element) = wanted.get(&column.name) else {
            continue;
        };
        let data_type = with_element_type(&column.data_type()?, element.clone());
        column.type_name = types::type_name(&data_type)?;
        column.default = None;
        if !spec.marks_number(&column.name) {
            let marks = marks.entry(column.name.clone()).or_default();
            marks.insert(TextComparison::Number);
        }
    }
    spec.set_text_comparisons(&marks);
    spec.schema = Some(columns);
    Ok(spec)
}

fn text_warning(column: &str, cause: &str) -> Warning {
    let message = format!(
        "this number is stored as a string, which sorts and compares as text, because {cause}; cast it in queries"
    );
    Warning::new(WarningCode::NumericAsString, message).in_column(column)
}

/// Whether a column, under any of its names, was reported as text, and that warning is gone.
fn is_acknowledged(
    stored: &ResolvedSpec,
    column: &str,
    reported: &BTreeSet<String>,
    warnings: &[Warning],
) -> bool {
    let is_name = |name: &str| {
        let mut former = stored.former_names();
        name == column || former.any(|(old, new)| old == name && new == column)
    };
    let mut reported = reported.iter();
    // A warning without a column stands for those that the table had no room for.
    let is_open = |warning: &Warning| {
        warning.is(WarningCode::NumericAsString) && warning.column.as_deref().is_none_or(is_name)
    };
    reported.any(|field| is_name(renamed(&stored.spec, field))) && !warnings.iter().any(is_open)
}

impl MirrorSession {
    /// `renames` are those that the table is about to follow.
    fn number_columns(
        &self,
        table: &str,
        layout: &Layout,
        stored: Option<&ResolvedSpec>,
        renames: &[(String, String)],
    ) -> Result<Vec<NumberColumn>> {
        let target = self.target(table);
        let target = target.ok_or_else(|| Error::internal("unknown target table"))?;
        let stored_spec = stored.map(|stored| &stored.spec);
        let mut settings = target.settings()?;
        target.layers.add_hiding(&mut settings, stored_spec);
        self.followed(table).apply_to(&mut settings);
        // The table's own list has followed the source's renames.
        settings.column_list.take_if(|_| stored.is_some());
        let spec = stored_spec.unwrap_or(&settings);
        let keys = layout.keys();
        let sources = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.sources);

        let column = |(field, origin): (&String, &String)| {
            let rename = renames.iter().find(|(_, to)| to == field);
            let name = renamed(spec, rename.map_or(field, |(from, _)| from));
            let known = stored.and_then(|stored| stored.find_column(name));
            let name = known
                .map_or(name, |known| known.column.name.as_str())
                .to_owned();
            let data_type = known.map(|known| known.column.data_type()).transpose()?;
            let is_partition = spec.partition_by.contains(&name);
            Ok(NumberColumn {
                field: field.clone(),
                origin: origin.clone(),
                stored: data_type.map(|data_type| element_type(&data_type).clone()),
                was_fixed: is_partition || spec.keys.contains(&name),
                is_fixed: is_partition || (keys.contains(field) && !target.appends()),
                is_text_chosen: sources
                    .is_some_and(|sources| self.spec.chooses_text(sources, origin)),
                is_hidden: is_hidden(&settings, field) || is_hidden(spec, field),
                name,
            })
        };
        layout.numbers.iter().map(column).collect()
    }

    /// The layout by which a table's columns are defined. `digits` are those of the values that new columns get.
    pub(super) async fn with_decimals(
        &mut self,
        table: &str,
        mut layout: Layout,
        digits: &FieldDigits,
        renames: &[(String, String)],
    ) -> Result<Layout> {
        if layout.numbers.is_empty() {
            return Ok(layout);
        }
        let stored = match self.stored(table) {
            Some(_) => Some(self.host.sink.resolved(table).await?),
            None => None,
        };
        let mut columns = self.number_columns(table, &layout, stored.as_ref(), renames)?;
        if stored.is_none() && columns.iter().any(|column| column.is_fixed) {
            Box::pin(self.keep_erased_key_types(table, &mut columns)).await?;
        }
        for column in columns {
            let declared = column.declared(digits.get(&column.field).copied().unwrap_or_default());
            let mut fields = layout.fields.iter_mut();
            let field = fields.find(|field| *field.name() == column.field);
            if let Some((field, element)) = field.zip(declared) {
                field.set_data_type(with_element_type(field.data_type(), element));
            }
        }
        let progress = self.progress(table).database_mut();
        progress.numbers_digest = None;
        progress.is_first_copy |= stored.is_none();
        Ok(layout)
    }

    /// Gives the keys of a new table the types in which rows of its source were erased, so that those do not return.
    async fn keep_erased_key_types(&self, table: &str, columns: &mut [NumberColumn]) -> Result<()> {
        let target = self.sourced_table(table);
        let formers = self.host.sink.tables().erased_specs(&target).await?;
        for column in columns.iter_mut().filter(|column| column.is_fixed) {
            let mut formers = formers.iter();
            if let Some(former) = formers.find(|former| former.spec.keys.contains(&column.name)) {
                column.stored = Some(former.require_column(&column.name)?.data_type()?);
                column.was_fixed = true;
            }
        }
        Ok(())
    }

    /// Rewrites the columns that cannot hold the numbers of a batch. Returns the digits of those numbers.
    pub(super) async fn fit_numbers(
        &mut self,
        table: &str,
        shares: &Shares,
    ) -> Result<FieldDigits> {
        let Some((name, share)) = shares.first() else {
            return Ok(FieldDigits::new());
        };
        let is_member = MirrorName::parse(name).is_member();
        let layout = if is_member {
            self.members(table)?.1
        } else {
            &share.layout
        };
        if layout.numbers.is_empty() || self.stored(table).is_none() {
            return Ok(FieldDigits::new());
        }
        let layout = if is_member {
            layout.clone()
        } else {
            self.received(table, layout).await?
        };

        let fields = Vec::from_iter(layout.numbers.keys().cloned());
        let shares = shares.clone();
        let counted = blocking(move || {
            let mut digits = FieldDigits::new();
            for (_, share) in &shares {
                for events in share.files.iter().flat_map(|(_, file)| file.batches()) {
                    add_digits(&mut digits, &fields, &events?)?;
                }
                for (field, remote) in share.remote.iter().flat_map(|file| &file.digits) {
                    digits.entry(field.clone()).or_default().include(*remote);
                }
            }
            Ok(digits)
        });
        let digits = counted.await?;
        Box::pin(self.fit_digits(table, &layout, &digits)).await?;
        Ok(digits)
    }

    /// Rewrites the decimal columns that cannot hold these digits, or that a setting turns into text.
    pub(super) async fn fit_digits(
        &mut self,
        table: &str,
        layout: &Layout,
        incoming: &FieldDigits,
    ) -> Result<()> {
        if layout.numbers.is_empty() {
            return Ok(());
        }
        let stored = self.host.sink.resolved(table).await?;
        let (snapshot, _) = self.host.sink.latest(table).await?;
        let domains = [
            tidegate_apply::progress::STATE,
            tidegate_apply::erasure::DOMAIN,
        ];
        let has_keys = !snapshot.files.is_empty()
            || domains
                .iter()
                .any(|domain| snapshot.domains.contains_key(*domain));
        let rejects_others = self.unrepresentable_policy(&stored.spec)? == OnUnrepresentable::Fail;
        let is_first_copy = self.progress(table).database().is_first_copy;

        let mut wanted = BTreeMap::new();
        for column in self.number_columns(table, layout, Some(&stored), &[])? {
            // A replacement defines a column that enters or leaves the key, or a key that becomes text.
            let is_redefined =
                column.is_fixed != column.was_fixed || (column.is_fixed && column.is_text_chosen);
            let Some(known) = column.stored_decimal() else {
                continue;
            };
            let mut digits = incoming.get(&column.field).copied().unwrap_or_default();
            digits.has_other &= rejects_others || column.is_fixed;
            if column.is_text_chosen && !column.was_fixed {
                wanted.insert(column.name, DataType::Utf8);
                continue;
            }
            if digits.fit(known) || is_redefined {
                continue;
            }
            let can_change = !(column.was_fixed && has_keys);
            // Text is better than a history that cannot park its changes, and loses them.
            let mut may_be_text = is_first_copy || self.progress(table).has_parked;
            if can_change && column.decimal_for(digits).is_some() {
                digits.include(Box::pin(self.stored_digits(table, &column.name)).await?);
            } else if can_change && !may_be_text && self.awaits_copy(table) {
                // This is the first copy of a column that a migration has added.
                let stored = Box::pin(self.stored_digits(table, &column.name)).await?;
                may_be_text = stored == NumberDigits::default();
            }
            let chosen = column.decimal_for(digits);
            let chosen = chosen.or_else(|| may_be_text.then_some(DataType::Utf8));
            let Some(chosen) = chosen.filter(|_| can_change) else {
                return Err(column.outgrown(self.spec.name(), table, &layout.source, digits));
            };
            wanted.insert(column.name, chosen);
        }
        Box::pin(self.convert_numbers(table, &wanted)).await?;

        // Decimals do not keep the source's spelling, by which text is grouped.
        let has_new_text = wanted.values().any(|element| *element == DataType::Utf8);
        if has_new_text && !snapshot.files.is_empty() {
            let keeps_rows = stored.spec.mode == TableMode::Append
                || self
                    .target(table)
                    .is_some_and(|target| target.on_truncate == OnTruncate::Ignore);
            let may_restore =
                !layout.has_key && Stored::open(&self.host, table).await?.has_erasures();
            if !keeps_rows && !may_restore {
                progress::request_comparison(&mut self.checkpoint, table);
                if let Some(mirror) = self.polled.tables.get_mut(table) {
                    mirror.request_reconciliation();
                }
            }
        }
        Ok(())
    }

    /// The digits of a column in all rows, including those of its history.
    async fn stored_digits(&self, table: &str, column: &str) -> Result<NumberDigits> {
        let (snapshot, _) = self.host.sink.latest(table).await?;
        let mut digits = NumberDigits::default();
        if snapshot.files.is_empty() {
            return Ok(digits);
        }
        let options = ReadOptions {
            columns: Some(vec![column.to_owned()]),
            ..ReadOptions::default()
        };
        let root = self.host.sink.tables().reader().root(table)?;
        let mut rows = tidegate_query::read(&root, &snapshot, &options)?;
        while let Some(batch) = rows.next_batch().await? {
            digits.add_values(batch.column(0))?;
        }
        Ok(digits)
    }

    async fn convert_numbers(
        &mut self,
        table: &str,
        wanted: &BTreeMap<String, DataType>,
    ) -> Result<()> {
        if wanted.is_empty() {
            return Ok(());
        }
        let (snapshot, _) = self.host.sink.latest(table).await?;
        let derive = |stored: &ResolvedSpec| converting(stored, wanted);
        self.host.sink.alter(table, &derive).await?;
        for (name, element) in wanted.iter().filter(|_| !snapshot.files.is_empty()) {
            let text = format!(
                "table {table}: rewrote column {name} as {}",
                types::type_name(element)?
            );
            self.notify(tidegate_stream::run::Event::Notice(&text));
        }
        self.progress(table).database_mut().numbers_digest = None;
        self.reread(table).await
    }

    /// Whether a table or one of its members has a copy ahead of it. A member that has failed is not waited for.
    fn awaits_copy(&self, table: &str) -> bool {
        if let Some(mirror) = self.polled.get(table) {
            return !matches!(mirror.poll_progress(), Some(PollProgress::Following { .. }));
        }
        let database = self.checkpoint.database();
        let is_waiting = |name: &str| {
            let is_copying = database
                .postgres
                .get(name)
                .map(|mirror| mirror.is_copying());
            let is_copying = is_copying.or_else(|| Some(database.mysql.get(name)?.is_copying()));
            let is_uncopied =
                database.postgres.is_uncopied(name) || database.mysql.is_uncopied(name);
            is_copying.unwrap_or(is_uncopied) && !self.has_failed(name)
        };
        let sources = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.sources);
        // Copies run in the order of names, so the last member usually decides.
        let mut members = sources.into_iter().flatten().rev();
        is_waiting(table) || members.any(|source| is_waiting(&member_name(table, source)))
    }

    /// The columns of a table's source, or those that a merged table receives.
    fn mirrored_layout(&self, table: &str) -> Option<Layout> {
        if self.is_merged(table) {
            return self.members(table).ok().map(|(_, union)| union.clone());
        }
        let database = self.checkpoint.database();
        let layout = self.polled.get(table).map(|mirror| mirror.source.layout());
        layout
            .or_else(|| Some(database.postgres.get(table)?.source.layout()))
            .or_else(|| Some(database.mysql.get(table)?.source.layout()))
    }

    /// Converts the numbers that a copied table stores as text, and warns of those that stay text. It opens the table
    /// only after a change of its columns or settings.
    pub(super) async fn settle_numbers(&mut self, table: &str) -> Result<()> {
        let known = self.checkpoint.tables.get(table);
        let Some((known, mut layout)) = known.zip(self.mirrored_layout(table)) else {
            return Ok(());
        };
        let chosen = layout
            .numbers
            .values()
            .map(|column| self.spec.chooses_text(&known.sources, column));
        let chosen = Vec::from_iter(chosen);
        let digest = (!chosen.is_empty()).then(|| {
            xxhash_rust::xxh3::xxh3_64(json!([layout.numbers, chosen]).to_string().as_bytes())
        });
        let has_parked = known.has_parked;
        let known = known.database();
        let is_settled = known.numbers_digest == digest
            && !known.is_first_copy
            && (digest.is_some()
                || known
                    .raised
                    .columns(WarningCode::NumericAsString)
                    .next()
                    .is_none());
        if is_settled || has_parked || self.stored(table).is_none() || self.awaits_copy(table) {
            return Ok(());
        }

        if !self.is_merged(table) {
            layout = self.received(table, &layout).await?;
        }
        self.progress(table).database_mut().is_first_copy = false;
        Box::pin(self.fit_digits(table, &layout, &FieldDigits::new())).await?;
        Box::pin(self.convert_texts(table, &layout)).await?;
        self.progress(table).database_mut().numbers_digest = digest;
        self.reread(table).await
    }

    async fn convert_texts(&mut self, table: &str, layout: &Layout) -> Result<()> {
        let stored = self.host.sink.resolved(table).await?;
        let (snapshot, _) = self.host.sink.latest(table).await?;
        let lasting: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
        let open = Vec::from_iter(
            lasting
                .into_vec()
                .into_iter()
                .map(|lasting| lasting.warning),
        );
        let reported = self
            .progress(table)
            .database()
            .raised
            .columns(WarningCode::NumericAsString)
            .map(str::to_owned)
            .collect();

        let mut columns = self.number_columns(table, layout, Some(&stored), &[])?;
        columns.retain(|column| {
            column.stored == Some(DataType::Utf8) && !column.is_text_chosen && !column.is_hidden
        });
        let mut wanted = BTreeMap::new();
        let mut warnings = Vec::new();
        for column in &columns {
            if is_acknowledged(&stored, &column.name, &reported, &open) {
                continue;
            }
            let cause = if !target::may_evolve(&stored) {
                PINNED
            } else {
                let digits = Box::pin(self.stored_digits(table, &column.name)).await?;
                match column.decimal_for(digits) {
                    None => NO_DECIMAL,
                    Some(_)
                        if column.was_fixed || Box::pin(self.is_linked(table, column)).await? =>
                    {
                        FIXED
                    }
                    Some(element) => {
                        wanted.insert(column.name.clone(), element);
                        continue;
                    }
                }
            };
            warnings.push(text_warning(&column.name, cause));
        }
        match Box::pin(self.convert_numbers(table, &wanted)).await {
            // The table is right as it is, for example with an expectation that reads the column as text.
            Err(error) if error.kind() == Kind::Invalid || error.code() == Code::Unsupported => {
                tracing::warn!(table, %error, "failed to convert numbers to decimals");
                let names = std::mem::take(&mut wanted).into_keys();
                warnings.extend(names.map(|name| text_warning(&name, PINNED)));
            }
            converted => converted?,
        }

        let is_same = |one: &Warning, other: &Warning| {
            one.column == other.column && one.message == other.message
        };
        let has_ended = |known: &Warning| {
            known.is(WarningCode::NumericAsString)
                && !warnings.iter().any(|warning| is_same(known, warning))
        };
        // ORDER: if a warning fails to be stored, its column must not count as acknowledged.
        let is_kept =
            |column: &&NumberColumn| is_acknowledged(&stored, &column.name, &reported, &open);
        let kept = columns
            .iter()
            .filter(is_kept)
            .map(|column| column.field.clone())
            .collect();
        self.progress(table)
            .database_mut()
            .raised
            .set_columns(WarningCode::NumericAsString, &kept);
        if open.iter().any(has_ended) {
            self.host.sink.tables().withdraw(table, has_ended).await?;
        }
        for warning in &warnings {
            if !open.iter().any(|known| is_same(known, warning)) {
                self.warn(Some(table), warning.clone()).await?;
            }
        }
        columns.retain(|column| !wanted.contains_key(&column.name));
        let fields = columns.into_iter().map(|column| column.field).collect();
        self.progress(table)
            .database_mut()
            .raised
            .set_columns(WarningCode::NumericAsString, &fields);
        Ok(())
    }

    /// Whether a column is on either side of a foreign key. A join of a string with a decimal would compare doubles.
    async fn is_linked(&mut self, table: &str, column: &NumberColumn) -> Result<bool> {
        if self.linked_columns.is_none() {
            let mut reader = Reader::open(&crate::spec::address(&self.spec)?).await?;
            let sql = match reader {
                Reader::Postgres(_) => POSTGRES_REFERENCES,
                Reader::Mysql(_) => MYSQL_REFERENCES,
            };
            let rows = reader.query(sql).await?;
            reader.close().await;
            let linked = rows.iter().filter_map(|row| match row.as_slice() {
                [Some(schema), Some(table), Some(column)] => {
                    Some((source_name(schema, table), column.clone()))
                }
                _ => None,
            });
            self.linked_columns = Some(linked.collect());
        }
        let sources = self
            .checkpoint
            .tables
            .get(table)
            .map(|progress| &progress.sources);
        let mut linked = self.linked_columns.iter().flatten();
        Ok(linked.any(|(source, name)| {
            *name == column.origin && sources.is_some_and(|sources| sources.contains(source))
        }))
    }
}
