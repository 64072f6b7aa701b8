//! The `tables` section: which source tables go where, and with which table spec.

use std::collections::BTreeSet;

use globset::{GlobBuilder, GlobMatcher};
use serde_json::{Map, Value, json};
use tidegate_change::quoting::yaml_text;
use tidegate_change::spec::{OnTruncate, SourceFormat, TableMode};
use tidegate_change::{Code, Result, TableSpec, yaml};
use tidegate_decode::routing::names_its_table;
use tidegate_privacy::pipeline::masks_of;

use super::table_names::Spelling;
use super::{Content, ExportNames, Layers, PollSpec, StreamSpec, Target, invalid};

/// Fields of a table spec.
pub(super) type Fields = Map<String, Value>;

/// Placeholders for the parts of a source name, last part first.
pub(super) const PLACEHOLDERS: [&str; 3] = ["{table}", "{schema}", "{database}"];

#[derive(Clone, Debug)]
pub(super) struct Rule {
    matcher: SourcePattern,
    pub(super) name: String,
    transform: Option<String>,
    pub(super) filter: Option<String>,
    exports: Option<ExportNames>,
    pub(super) fields: Fields,
}

/// Compiles a case-sensitive glob pattern.
pub fn pattern(text: &str) -> Result<GlobMatcher> {
    let glob = GlobBuilder::new(text).build();
    let glob = glob.map_err(|e| invalid(format!("invalid pattern {text:?}")).with_source(e))?;
    Ok(glob.compile_matcher())
}

/// The pattern that matches one source table.
#[must_use]
pub fn literal_pattern(source: &str) -> String {
    // A slash in a pattern stands for a dot, so it is written as the class without all other printable characters.
    globset::escape(source)
        .replace('\\', r"\\")
        .replace('/', "[! -.0-~]")
}

/// The line of a pipeline file that selects one source table.
#[must_use]
pub fn match_line(source: &str) -> String {
    format!("match: {}", yaml_text(&literal_pattern(source)))
}

impl Rule {
    fn spelling(&self, source: &str) -> Spelling {
        Spelling {
            plain: expand(&self.name, source, false),
            distinct: expand(&self.name, source, true),
        }
    }

    pub(super) fn parse(mut fields: Fields) -> Result<Self> {
        let mut text = |field: &str| match fields.remove(field) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(invalid(format!("tables: {field}: expected a string"))
                .with_hint("quote values that contain braces, such as \"{table}\"")),
        };
        let glob = text("match")?.unwrap_or_else(|| "*".into());
        let (transform, filter) = (text("transform")?, text("filter")?);
        if transform.is_some() && filter.is_some() {
            return Err(invalid("tables: expected either filter or transform")
                .with_hint("give the transform a WHERE clause"));
        }
        Ok(Self {
            transform: transform.or_else(|| {
                filter
                    .as_ref()
                    .map(|own| format!("SELECT * FROM source WHERE {own}"))
            }),
            filter,
            matcher: SourcePattern::new(&glob)?,
            name: text("name")?.unwrap_or_else(|| "{table}".into()),
            exports: ExportNames::take(&mut fields)?,
            fields,
        })
    }
}

/// A case-insensitive pattern for the names of source tables.
#[derive(Clone, Debug)]
pub(super) struct SourcePattern(GlobMatcher);

impl SourcePattern {
    pub(super) fn new(text: &str) -> Result<Self> {
        pattern(&text.trim_matches('/').replace('/', ".").to_lowercase()).map(Self)
    }

    fn text(&self) -> &str {
        self.0.glob().glob()
    }

    /// The source table that the pattern selects. A directory also matches through a parent; other names match
    /// without their leading parts.
    fn select<'a>(&self, source: &'a str, is_directory: bool) -> Option<&'a str> {
        let matches = |name: &&str| self.0.is_match(name.to_lowercase());
        let dots = source.rmatch_indices('.').map(|(at, _)| at);
        let whole = std::iter::once(source);
        match is_directory {
            true => whole.chain(dots.map(|at| &source[..at])).find(matches),
            false => whole
                .chain(dots.map(|at| &source[at + 1..]))
                .find(matches)
                .map(|_| source),
        }
    }
}

/// Fills in placeholders, replacing characters that table names do not allow. If `is_distinct`, a character beyond
/// ASCII becomes its code, as in `u8ba2`.
pub(super) fn expand(template: &str, source: &str, is_distinct: bool) -> String {
    let allowed = |c: char| match c {
        _ if c.is_ascii_alphanumeric() => c.to_string(),
        _ if is_distinct && !c.is_ascii() => format!("u{:04x}", u32::from(c)),
        _ => "_".to_owned(),
    };
    let parts = PLACEHOLDERS.iter().zip(source.rsplit('.'));
    parts.fold(template.to_owned(), |text, (placeholder, part)| {
        text.replace(placeholder, &part.chars().map(allowed).collect::<String>())
    })
}

/// Overrides fields. The options under `source` are overridden one by one.
pub(super) fn overlay(base: &mut Fields, fields: &Fields) {
    for (name, value) in fields {
        match (base.get_mut(name), value) {
            (Some(Value::Object(known)), Value::Object(new)) if name == "source" => {
                known.extend(new.clone());
            }
            _ => drop(base.insert(name.clone(), value.clone())),
        }
    }
}

impl StreamSpec {
    /// Whether an invalid record fails a table that has no `on_invalid` of its own.
    pub fn fails_on_invalid(&self) -> bool {
        let policy = self.defaults.get("on_invalid").and_then(Value::as_str);
        policy.is_none_or(|policy| policy == "fail")
    }

    /// Whether `defaults` or an entry has a mask.
    #[must_use]
    pub fn hides_columns(&self) -> bool {
        let entries = self.rules.iter().map(|rule| &rule.fields);
        let mut masks = entries.chain([&self.defaults]).filter_map(masks_of);
        masks.any(|masks| !masks.is_empty())
    }

    /// Whether the source tables are named by their directories.
    fn reads_directories(&self) -> bool {
        self.source.content() == Content::Files && !names_its_table(self.format)
    }

    /// The first pattern under `exclude` that matches a source table.
    pub fn exclusion(&self, source: &str) -> Option<&str> {
        let mut patterns = self.exclusions.iter();
        patterns
            .find(|pattern| pattern.select(source, self.reads_directories()).is_some())
            .map(SourcePattern::text)
    }

    /// The targets of a source table. An excluded one has none.
    pub fn targets(&self, source: &str) -> Vec<Target> {
        if self.exclusion(source).is_some() {
            return Vec::new();
        }
        self.matching_targets(source)
    }

    /// The targets that the entries give a source table, even if it is excluded. Entries that give the same name are
    /// merged, and later ones win.
    pub fn matching_targets(&self, source: &str) -> Vec<Target> {
        let is_directory = self.reads_directories();
        let mut targets: Vec<Target> = Vec::new();
        for rule in &self.rules {
            let Some(selected) = rule.matcher.select(source, is_directory) else {
                continue;
            };
            let name = expand(&rule.name, selected, self.has_distinct_name(rule, selected));
            let earlier = targets.iter().position(|target| target.name == name);
            let earlier = earlier.map(|at| targets.remove(at));
            targets.push(self.target(rule, selected, earlier));
        }
        targets
    }

    /// Lets these existing tables keep a name in which every character beyond ASCII is `_`. Known sources stay.
    pub fn keeping_names(
        mut self,
        tables: impl IntoIterator<Item = (String, BTreeSet<String>)>,
    ) -> Self {
        for (table, sources) in tables {
            for source in &sources {
                self.keep_name(source, &table);
            }
            self.kept_names.entry(table).or_default().extend(sources);
        }
        self
    }

    /// Makes source tables known before they are routed, so that all whose names collide get distinct ones.
    pub fn note_sources<'a>(&mut self, sources: impl IntoIterator<Item = &'a String>) {
        for source in sources {
            for spelling in self.spellings(source) {
                self.table_names.note(spelling);
            }
        }
    }

    /// Lets a source keep its target's name, whichever sources appear later.
    pub(crate) fn keep_name(&mut self, source: &str, table: &str) {
        for spelling in self.spellings(source) {
            self.table_names.assign(spelling, table);
        }
    }

    /// Gives a source the existing tables with its distinct names, which a new checkpoint does not know.
    pub(crate) fn keep_distinct_names(&mut self, source: &str, exists: impl Fn(&str) -> bool) {
        for Spelling { plain, distinct } in self.spellings(source) {
            if plain != distinct && exists(&distinct) {
                self.keep_name(source, &distinct);
            }
        }
    }

    fn spellings(&self, source: &str) -> Vec<Spelling> {
        if self.reads_database() || self.exclusion(source).is_some() {
            return Vec::new();
        }
        let spelling = |rule: &Rule| {
            Some(rule.spelling(rule.matcher.select(source, self.reads_directories())?))
        };
        self.rules.iter().filter_map(spelling).collect()
    }

    fn has_distinct_name(&self, rule: &Rule, source: &str) -> bool {
        if source.is_ascii() {
            return false;
        }
        if !self.reads_database() {
            let merge = rule
                .fields
                .get("merge")
                .or_else(|| self.defaults.get("merge"));
            return self
                .table_names
                .is_distinct(&rule.spelling(source), merge == Some(&Value::Bool(true)));
        }
        // A table with unknown sources belongs to the one that has no table under its distinct name.
        let is_source = |sources: &BTreeSet<String>| match sources.is_empty() {
            true => !self
                .kept_names
                .contains_key(&expand(&rule.name, source, true)),
            false => sources.contains(source),
        };
        !(self.kept_names.get(&expand(&rule.name, source, false))).is_some_and(is_source)
    }

    /// Whether an existing table has this source.
    pub fn has_table_for(&self, source: &str) -> bool {
        self.kept_names.values().any(|own| own.contains(source))
    }

    /// Whether a `match` selects a source table without a wildcard in its name.
    pub fn names_table(&self, source: &str) -> bool {
        let is_literal = |rule: &Rule| {
            rule.matcher
                .text()
                .rsplit('.')
                .next()
                .is_some_and(|name| !name.contains(['*', '?', '[']))
        };
        self.rules
            .iter()
            .any(|rule| is_literal(rule) && rule.matcher.select(source, false).is_some())
    }

    /// Whether a `match` selects a source table without a wildcard in its name or its schema.
    pub fn names_exactly(&self, source: &str) -> bool {
        self.rules.iter().any(|rule| {
            !rule.matcher.text().contains(['*', '?', '['])
                && rule.matcher.select(source, false).is_some()
        })
    }

    /// The `match` patterns that select none of the source tables.
    pub(crate) fn unmatched<'a>(
        &'a self,
        sources: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = String> + 'a {
        let is_directory = self.reads_directories();
        let rules = self.rules.iter();
        rules
            .filter(move |rule| {
                !sources
                    .iter()
                    .any(|source| rule.matcher.select(source, is_directory).is_some())
            })
            .map(|rule| rule.matcher.text().to_owned())
    }

    /// Whether a `match` selects this directory with a part for each of its own.
    pub fn spells_out(&self, directory: &str) -> bool {
        self.rules.iter().any(|rule| {
            rule.matcher.text().matches('.').count() == directory.matches('.').count()
                && rule.matcher.0.is_match(directory.to_lowercase())
        })
    }

    fn target(&self, rule: &Rule, source: &str, earlier: Option<Target>) -> Target {
        let is_distinct = self.has_distinct_name(rule, source);
        let name = expand(&rule.name, source, is_distinct);
        let inherited = earlier.as_ref().and_then(|own| own.exports.clone());
        let filter = match (&rule.transform, &earlier) {
            (None, Some(earlier)) => earlier.filter.clone(),
            _ => rule.filter.clone(),
        };
        let (layers, template) = match &earlier {
            Some(earlier) => (earlier.layers.clone(), earlier.template.clone()),
            None => (
                Layers::default().with(&self.defaults, false),
                rule.name.clone(),
            ),
        };
        let is_for_one_table = !rule.matcher.text().contains(['*', '?', '[', '{']);
        let (mut fields, transform) = match earlier {
            Some(earlier) => (earlier.given, rule.transform.clone().or(earlier.transform)),
            None => (self.defaults.clone(), rule.transform.clone()),
        };
        overlay(&mut fields, &rule.fields);
        let given = fields.clone();
        // An invalid setting was rejected when the file was parsed.
        let poll = PollSpec::take(&mut fields, self.reads_database())
            .ok()
            .flatten();
        if let Some(Value::String(location)) = fields.get_mut("location") {
            *location = expand(location, source, is_distinct);
        }
        fields.insert("name".into(), json!(name));
        if let Value::Object(options) = fields.entry("source").or_insert_with(|| json!({})) {
            options
                .entry("format")
                .or_insert_with(|| json!(self.format));
            if transform.is_some() && !self.reads_database() {
                options.insert("format".into(), json!(SourceFormat::Flat));
            }
        }
        let on_truncate = match self.reads_database() {
            true => take_truncate_policy(&mut fields),
            false => OnTruncate::Apply,
        };
        let merge = fields.remove("merge").and_then(|own| own.as_bool());
        let derived_from = (name != rule.name && merge != Some(true)).then(|| source.to_owned());
        let is_family = |part: &str| part != "*" && part.contains(['*', '?', '[']);
        Target {
            layers: layers.with(&rule.fields, is_for_one_table),
            implied_dialect: self.implied_dialect(&name),
            template,
            merge,
            expects_several: name == rule.name && rule.matcher.text().split('.').any(is_family),
            name,
            transform,
            filter,
            exports: rule.exports.clone().or(inherited),
            poll,
            on_truncate,
            derived_from,
            given,
            fields,
        }
    }

    /// Whether any table may be polled.
    pub fn polls(&self) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|rule| {
            self.target(rule, "database.schema.table", None)
                .poll
                .is_some()
        })
    }

    /// Whether a source table has a target that follows the database's log.
    pub fn follows_log(&self, source: &str) -> bool {
        self.targets(source).iter().any(|own| own.poll.is_none())
    }

    fn check_merge(&self, target: &Target) -> Result<()> {
        let names_sources =
            (self.reads_database() && target.poll.is_none()) || names_its_table(self.format);
        match target.given.get("merge") {
            None | Some(Value::Null | Value::Bool(false)) => Ok(()),
            Some(Value::Bool(true)) if names_sources => Ok(()),
            Some(Value::Bool(true)) => Err(invalid(
                "tables: merge requires the log of a database, or format debezium, maxwell, canal or goldengate",
            )),
            Some(other) => Err(invalid(format!(
                "tables: merge: expected true or false, found {other}"
            ))),
        }
    }

    pub(super) fn validate_rules(&self) -> Result<()> {
        if self.rules.is_empty() {
            return Err(invalid("tables: expected at least one entry"));
        }
        for rule in &self.rules {
            let target = self.target(rule, "database.schema.table", None);
            PollSpec::take(&mut target.given.clone(), self.reads_database())?;
            if rule.filter.is_some() && !self.reads_database() {
                return Err(invalid("filter: expected a database as the source")
                    .with_hint("use a transform with a WHERE clause"));
            }
            if rule.transform.is_some()
                && !self.reads_database()
                && !matches!(self.format, SourceFormat::Flat | SourceFormat::Delta)
            {
                return Err(invalid(format!(
                    "transform: expected source format flat or delta, found {}",
                    self.format
                ))
                .with_hint(
                    "load the events into a table, and transform its feed in a second pipeline",
                ));
            }
            self.check_merge(&target)?;
            let spec = parse(&target.fields)?;
            self.source.check_table(&spec, &target)?;
            let reads_exports =
                matches!(self.source.content(), Content::Files | Content::Unspecified)
                    && !names_its_table(self.format)
                    && spec.mode == TableMode::Snapshot;
            if rule.exports.is_some() && !reads_exports {
                return Err(invalid(
                    "tables: version_pattern and scope_by require mode snapshot and a source of plain files",
                ));
            }
            match spec.validate() {
                // The source, another entry or an existing table may supply these.
                Err(error) if matches!(error.code(), Code::EmptyKeys | Code::MissingSequenceBy) => {
                }
                checked => checked?,
            }
        }
        Ok(())
    }
}

/// Takes the policy for truncates in a database's log. The table itself must apply truncates unless it ignores them,
/// because that is how a copy replaces older rows, also in an SCD type 2 table.
fn take_truncate_policy(fields: &mut Fields) -> OnTruncate {
    let policy = match fields.get("on_truncate").and_then(Value::as_str) {
        Some("ignore") => return OnTruncate::Ignore,
        Some("fail") => OnTruncate::Fail,
        None if !fields.contains_key("on_truncate") => OnTruncate::Apply,
        _ => return OnTruncate::Apply,
    };
    if fields.get("mode").is_none_or(|mode| mode != "append") {
        fields.insert("on_truncate".into(), json!("apply"));
    }
    policy
}

pub(super) fn parse(fields: &Fields) -> Result<TableSpec> {
    let text = json!(fields).to_string();
    yaml::read("the table settings", Code::InvalidSpec, &text)
}
