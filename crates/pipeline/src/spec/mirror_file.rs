//! The pipeline file that `tidegate mirror` stands for.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_capture::{Address, Dialect};
use tidegate_change::quoting::{escape_controls, unicode_escape};
use tidegate_change::{Code, Result, yaml};
use tidegate_engine::CatalogKind;
use tidegate_engine::config::SecretPlace;
use tidegate_source_database::DatabaseSpec;
use tidegate_stream::spec::{invalid, literal_pattern, resolve};

use super::PipelineSpec;
use super::mirror_advice::top_level_comments;
use super::mirror_rerun::keep_settings;

/// The flags of `tidegate mirror` that add to a pipeline file.
#[derive(Debug, Default)]
pub struct MirrorOptions {
    /// Patterns for the tables to leave out. They replace those of an earlier run.
    pub exclude: Option<Vec<String>>,
    /// The type of numeric columns without a precision, or with more digits than Delta has.
    pub numeric: Option<String>,
    /// What happens to a value that Delta cannot represent.
    pub on_unrepresentable: Option<String>,
    /// Whether the differences that verification finds are corrected, even if an earlier run turned that off.
    pub repair: bool,
    /// Whether a new mirror starts although PostgreSQL retains WAL without a limit.
    pub unlimited_wal: bool,
    /// Whether a new mirror may replace the rows of tables that came from another database.
    pub replace_tables: bool,
    /// Whether the tables get Iceberg metadata.
    pub iceberg: bool,
    /// Its format version.
    pub iceberg_version: Option<u8>,
    /// The directory of the lake for the metadata that Iceberg catalogs refer to.
    pub iceberg_location: Option<String>,
    /// The longest interval between expensive commits, such as `5m`.
    pub max_interval: Option<String>,
}

/// How the patterns of `--tables` and `--exclude` become those of a pipeline file.
#[derive(Debug)]
struct Naming {
    /// The schema of a pattern that has none.
    home: String,
    namespace: String,
}

impl Naming {
    fn qualified(&self, pattern: &str) -> String {
        if pattern.contains('.') {
            pattern.to_owned()
        } else {
            format!("{}.{pattern}", self.home)
        }
    }

    fn entry(&self, pattern: &str) -> Value {
        let pattern = self.qualified(pattern);
        let is_home = pattern.starts_with(&format!("{}.", self.home));
        let schema = if is_home { "" } else { ".{schema}" };
        json!({"match": pattern, "name": format!("{}{schema}.{{table}}", self.namespace)})
    }
}

/// A value in YAML's flow style.
fn flow_text(value: &Value) -> String {
    let field = |(name, value): (&String, &Value)| {
        // YAML reads a word such as `no` or `null` as another type than a string.
        let is_plain = name.chars().all(|c| c.is_ascii_lowercase() || c == '_')
            && ![
                "", "y", "n", "yes", "no", "on", "off", "true", "false", "null",
            ]
            .contains(&name.as_str());
        let key = if is_plain {
            name.clone()
        } else {
            flow_text(&json!(name))
        };
        format!("{key}: {}", flow_text(value))
    };
    match value {
        Value::Object(fields) => format!(
            "{{{}}}",
            Vec::from_iter(fields.iter().map(field)).join(", ")
        ),
        Value::Array(items) => format!(
            "[{}]",
            Vec::from_iter(items.iter().map(flow_text)).join(", ")
        ),
        scalar => escape_controls(&scalar.to_string(), unicode_escape),
    }
}

/// Whether a pipeline file suggests settings in comments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comments {
    Omit,
    Include,
}

/// A pipeline file as YAML, with a line for each setting of the database and each table entry.
fn file_text(file: &Value, dialect: Dialect, comments: Comments) -> String {
    let lines_of = |mapping: &Value, indent: &str, written: &[&str]| -> Vec<String> {
        let fields = mapping.as_object().into_iter().flatten();
        fields
            .filter(|(name, _)| !written.contains(&name.as_str()))
            .map(|(name, value)| format!("{indent}{name}: {}", flow_text(value)))
            .collect()
    };
    let kind = dialect.word();
    let database = &file["source"][kind];
    let mut lines = vec![format!(
        "name: {}\nsource:\n  {kind}:\n    url: {}",
        file["name"], database["url"]
    )];
    // A reference to a variable needs no quotes.
    lines.extend(database["password"].as_str().map(|place| {
        let is_plain = place == format!("env:{}", dialect.password_variable());
        format!(
            "    password: {}",
            if is_plain {
                place.to_owned()
            } else {
                json!(place).to_string()
            }
        )
    }));
    lines.extend(lines_of(database, "    ", &["url", "password"]));
    lines.extend(lines_of(&file["source"], "  ", &[kind]));
    lines.extend(lines_of(file, "", &["name", "source", "tables"]));
    if comments == Comments::Include {
        lines.extend(top_level_comments(file));
    }
    // Last, so that an entry can be appended to the file.
    lines.push("tables:".to_owned());
    let entries = file["tables"].as_array().into_iter().flatten();
    lines.extend(entries.map(|entry| format!("  - {}", flow_text(entry))));
    lines.join("\n") + "\n"
}

/// The pipeline that mirrors a database.
#[derive(Debug)]
pub struct MirrorFile {
    /// The pipeline file, which has no password.
    pub text: String,
    /// The URL, if it had a password.
    given: Option<Address>,
    dialect: Dialect,
    naming: Naming,
}

impl MirrorFile {
    /// `url` may be a reference. The name defaults to the database's.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn new(
        url: &str,
        name: Option<&str>,
        publication: Option<&str>,
        patterns: &[String],
    ) -> Result<Self> {
        let is_reference = SecretPlace::parse(url).is_ok();
        let address = Address::parse(&resolve(url)?)?;
        let (dialect, database) = (address.dialect, address.database().to_owned());
        if database.is_empty() {
            return Err(invalid("invalid database URL: expected a database")
                .with_hint("write mysql://USER@HOST:PORT/DATABASE"));
        }
        let home = match dialect {
            Dialect::Postgres => "public".to_owned(),
            Dialect::Mysql => literal_pattern(&database.replace('.', "_")),
        };
        let plain = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let name = name.map_or_else(|| plain(&database), str::to_owned);
        let url = json!(if is_reference {
            url
        } else {
            address.public_url()
        });
        let mut database = json!({"url": url});
        let given = (!is_reference && address.has_secret()).then_some(address);
        if given.is_some() {
            database["password"] = json!(format!("env:{}", dialect.password_variable()));
        }
        if let Some(publication) = publication {
            database["publication"] = json!(publication);
        }
        let naming = Naming {
            home,
            namespace: plain(&name),
        };
        let entries = Vec::from_iter(patterns.iter().map(|pattern| naming.entry(pattern)));
        let file = json!({"name": name, "source": {dialect.word(): database}, "tables": entries});
        let empty = Self {
            text: String::new(),
            given,
            dialect,
            naming,
        };
        empty.with_fields(&file)
    }

    /// The entry that `--tables` gives a pattern.
    pub(crate) fn entry(&self, pattern: &str) -> Value {
        self.naming.entry(pattern)
    }

    pub(crate) fn fields(&self) -> Result<Value> {
        yaml::read("the pipeline file", Code::InvalidSpec, &self.text)
    }

    pub(crate) fn with_fields(mut self, file: &Value) -> Result<Self> {
        self.text = file_text(file, self.dialect, Comments::Omit);
        PipelineSpec::from_yaml(&self.text)?;
        Ok(self)
    }

    /// Keeps the settings of an earlier file of the same pipeline that the flags do not replace. Returns their names.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn keeping(self, earlier: &Value) -> Result<(Self, Vec<String>)> {
        let mut file = self.fields()?;
        let is_generated = |entry: &Value| {
            entry["match"]
                .as_str()
                .is_some_and(|pattern| *entry == self.entry(pattern))
        };
        let selects_all = file["tables"] == json!([self.entry("*")]);
        let mut kept = keep_settings(&mut file, earlier, self.dialect, is_generated);
        // The default of `--tables` would copy a table with a custom name a second time, without its settings.
        let has_custom_name = |entry: &Value| {
            let pattern = entry["match"].as_str().unwrap_or("*");
            let default = self.entry(pattern)["name"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            let table = pattern.rsplit('.').next().unwrap_or(pattern);
            entry["name"] != default && entry["name"] != default.replace("{table}", table)
        };
        let mut entries = file["tables"].as_array().into_iter().flatten();
        if selects_all && entries.any(has_custom_name) {
            file["tables"].clone_from(&earlier["tables"]);
            kept.push("its selection of tables".to_owned());
        }
        Ok((self.with_fields(&file)?, kept))
    }

    /// Whether an earlier file of the same kind of database has other entries under `tables`.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn changes_selection_of(&self, earlier: &Value) -> Result<bool> {
        Ok(earlier["source"][self.dialect.word()].is_object()
            && self.fields()?["tables"] != earlier["tables"])
    }

    /// Takes all entries under `tables` from an earlier file.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn with_selection_of(self, earlier: &Value) -> Result<Self> {
        let mut file = self.fields()?;
        file["tables"].clone_from(&earlier["tables"]);
        self.with_fields(&file)
    }

    /// Registers its tables in the catalogs of an earlier file.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn with_catalogs_of(self, earlier: &Value) -> Result<Self> {
        let mut file = self.fields()?;
        for field in CatalogKind::ALL.map(|kind| kind.field()) {
            if let Some(catalog) = earlier["defaults"].get(field) {
                file["defaults"][field].clone_from(catalog);
            }
        }
        self.with_fields(&file)
    }

    /// The names of the database's tables and views.
    ///
    /// # Errors
    /// Those of the connection.
    pub async fn source_names(&self) -> Result<Vec<String>> {
        let spec = self.spec()?;
        let database = spec
            .section::<DatabaseSpec>()
            .ok_or_else(|| invalid("expected a database as the source"))?;
        Box::pin(database.list_names()).await
    }

    /// Adds the settings of further flags.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn with_options(self, options: &MirrorOptions) -> Result<Self> {
        let mut file = self.fields()?;
        if let Some(patterns) = &options.exclude {
            let patterns = patterns.iter().filter(|pattern| !pattern.is_empty());
            file["exclude"] = patterns
                .map(|pattern| self.naming.qualified(pattern))
                .collect();
        }
        if let Some(numeric) = &options.numeric {
            file["source"][self.dialect.word()]["numeric"]["*"] = json!(numeric);
        }
        if let Some(interval) = &options.max_interval {
            file["trigger"]["max_interval"] = json!(interval);
        }
        if let Some(policy) = &options.on_unrepresentable {
            file["defaults"]["on_unrepresentable"] = json!(policy);
        }
        if options.repair {
            file["verify"]["repair"] = json!(true);
        }
        if options.unlimited_wal {
            file["source"][self.dialect.word()]["unlimited_wal"] = json!(true);
        }
        if options.replace_tables {
            file["source"][self.dialect.word()]["replace_tables"] = json!(true);
        }
        if let Some(directory) = &options.iceberg_location {
            file["defaults"]["iceberg_location"] = json!(directory);
        }
        if let Some(version) = options.iceberg_version {
            file["defaults"]["iceberg_version"] = json!(version);
        }
        if options.iceberg
            || options.iceberg_location.is_some()
            || options.iceberg_version.is_some()
        {
            file["defaults"]["iceberg"] = json!(true);
        }
        self.with_fields(&file)
    }

    /// Adds the settings that register its tables in catalogs, each given as `KIND:NAME`.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn registered_in(self, catalogs: &[String]) -> Result<Self> {
        let mut defaults = BTreeMap::new();
        for catalog in catalogs {
            let place = |kind: CatalogKind| {
                Some((kind, catalog.strip_prefix(kind.word())?.strip_prefix(':')?))
            };
            let (kind, place) = CatalogKind::ALL.into_iter().find_map(place).ok_or_else(|| {
                invalid(format!("--catalog: expected unity:CATALOG, iceberg:WAREHOUSE or glue:DATABASE, found {catalog}"))
            })?;
            defaults.extend(kind.is_iceberg().then_some(("iceberg", Value::Bool(true))));
            if defaults.insert(kind.field(), place.into()).is_some() {
                return Err(invalid(format!(
                    "--catalog: {} is given twice",
                    kind.word()
                )));
            }
        }
        let mut file = self.fields()?;
        for (name, value) in defaults {
            file["defaults"][name] = value;
        }
        self.with_fields(&file)
    }

    /// [`Self::text`] with comments that suggest settings for production.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn commented_text(&self) -> Result<String> {
        Ok(file_text(&self.fields()?, self.dialect, Comments::Include))
    }

    /// Whether [`Self::text`] lacks a password that the URL had.
    #[must_use]
    pub fn has_password(&self) -> bool {
        self.given.is_some()
    }

    /// The spec, which keeps the password in memory.
    ///
    /// # Errors
    /// As for [`PipelineSpec::from_yaml`].
    pub fn spec(&self) -> Result<PipelineSpec> {
        let mut spec = PipelineSpec::from_yaml(&self.text)?;
        if let Some(source) = spec.section::<DatabaseSpec>() {
            spec.0.source = Arc::new(source.clone().with_address(self.given.clone()));
        }
        Ok(spec)
    }
}
