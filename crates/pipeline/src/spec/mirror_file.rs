//! The pipeline file that `tidegate mirror` stands for.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_capture::{Address, Dialect};
use tidegate_change::Result;
use tidegate_engine::CatalogKind;
use tidegate_engine::config::SecretPlace;
use tidegate_source_database::DatabaseSpec;
use tidegate_stream::spec::{invalid, resolve};

use super::PipelineSpec;

/// The pipeline that mirrors a database.
#[derive(Debug)]
pub struct MirrorFile {
    /// The pipeline file, which has no password.
    pub text: String,
    /// The URL, if it had a password.
    given: Option<Address>,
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
            Dialect::Mysql => database.replace('.', "_"),
        };
        let plain = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let name = name.map_or_else(|| plain(&database), str::to_owned);
        let url = json!(if is_reference {
            url
        } else {
            address.public_url()
        });
        let mut text = format!(
            "name: {}\nsource:\n  {}:\n    url: {url}\n",
            json!(name),
            dialect.word()
        );
        let given = (!is_reference && address.has_secret()).then_some(address);
        if given.is_some() {
            text += &format!("    password: env:{}\n", dialect.password_variable());
        }
        if let Some(publication) = publication {
            text += &format!("    publication: {}\n", json!(publication));
        }
        text += "tables:\n";
        for pattern in patterns {
            let (pattern, schema) = match pattern.split_once('.') {
                None => (format!("{home}.{pattern}"), ""),
                Some((schema, _)) if schema == home => (pattern.clone(), ""),
                Some(_) => (pattern.clone(), ".{schema}"),
            };
            let table = Value::from(format!("{}{schema}.{{table}}", plain(&name)));
            text += &format!("  - {{match: {}, name: {table}}}\n", json!(pattern));
        }
        PipelineSpec::from_yaml(&text)?;
        Ok(Self { text, given })
    }

    /// Adds the settings that register its tables in catalogs, each given as `KIND:NAME`.
    ///
    /// # Errors
    /// `INVALID_SPEC`.
    pub fn registered_in(mut self, catalogs: &[String]) -> Result<Self> {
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
        if !defaults.is_empty() {
            let fields = Vec::from_iter(
                defaults
                    .iter()
                    .map(|(name, value)| format!("{name}: {value}")),
            );
            self.text += &format!("defaults: {{{}}}\n", fields.join(", "));
            PipelineSpec::from_yaml(&self.text)?;
        }
        Ok(self)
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
