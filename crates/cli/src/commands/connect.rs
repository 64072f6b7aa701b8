//! `tidegate table connect`: the statements that open a table in another engine.

use std::io::Write;
use std::path::Path;

use arrow::datatypes::DataType;
use clap::{Args, ValueEnum};
use serde_json::json;
use tidegate_change::quoting::{escape_controls, printable, printable_literal, quote_text};
use tidegate_change::spec::FeedMode;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::data_directory::private_ancestor;
use tidegate_query::output::OutputFormat;
use tidegate_server::{TableDescription, iceberg_name};

use crate::context::Context;
use crate::render;

/// Arguments of `connect`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// The engine that will read the table.
    #[arg(long, value_enum, value_name = "NAME")]
    engine: Engine,
    /// Open the table by name, through the Iceberg REST catalog of the node with this HTTP address.
    #[arg(long, value_name = "URL")]
    catalog: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Spark,
    Databricks,
    Trino,
    Athena,
    Snowflake,
    Bigquery,
    Clickhouse,
    Duckdb,
    Pandas,
    Polars,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let description = context.backend().describe_table(&arguments.table).await?;
    let table = Table::of(&description, arguments.engine);
    let statements = match &arguments.catalog {
        Some(url) => table.through_catalog(arguments.engine, url),
        None => table.by_location(arguments.engine),
    };
    let statements = statements.map_err(|e| e.context(format!("table {}", description.name)))?;
    if let Some(data) = private_ancestor(Path::new(&description.location)) {
        context.say(&format!(
            "only the owner of the data directory can read this table; for an engine that runs as another user, \
             run `chmod o+x {}`, or keep the tables elsewhere with --lake",
            tidegate_change::quoting::shell_word(&data.to_string_lossy())
        ));
    }
    let reads_iceberg = arguments.catalog.is_some()
        || matches!(arguments.engine, Engine::Athena | Engine::Snowflake);
    if reads_iceberg && description.iceberg.is_some() {
        context.say(&version_advice(
            arguments.engine,
            description.spec.spec.is_iceberg_v3(),
        ));
    }
    if context.format != OutputFormat::Table {
        return render::object(
            context,
            &json!({"table": description.name, "statements": statements}),
        );
    }
    let mut output = context.output();
    writeln!(output, "{statements}")
        .and_then(|()| output.flush())
        .map_err(|e| Error::io("output", e))
}

/// Which `iceberg_version` suits an engine, and what was tested.
fn version_advice(engine: Engine, is_v3: bool) -> String {
    let tested = |reader: &str| {
        format!("choose 3, which is faster on a table with many changes; tested with {reader}")
    };
    let advice = match engine {
        Engine::Spark => {
            "both read equally fast; tested with Iceberg 1.12, and 3 needs at least 1.10".to_owned()
        }
        Engine::Duckdb => tested("DuckDB 1.5"),
        Engine::Pandas => tested("PyIceberg 0.12"),
        Engine::Polars => tested("Polars 2.2"),
        Engine::Clickhouse => tested("chDB 4.6"),
        Engine::Athena => "choose 2, because Athena does not read 3".to_owned(),
        Engine::Trino | Engine::Snowflake | Engine::Databricks | Engine::Bigquery => {
            "choose 2 unless your release reads deletion vectors; 3 was not tested with this engine"
                .to_owned()
        }
    };
    format!("iceberg_version is {}: {advice}", if is_v3 { 3 } else { 2 })
}

struct Table<'a> {
    description: &'a TableDescription,
    namespace: &'a str,
    name: &'a str,
    /// The namespace as one identifier.
    schema: String,
    /// The location as a string literal of the engine.
    location: String,
}

impl<'a> Table<'a> {
    fn of(description: &'a TableDescription, engine: Engine) -> Self {
        let (namespace, name) = iceberg_name(&description.name);
        Self {
            description,
            namespace,
            name,
            schema: namespace.replace('.', "_"),
            location: engine.literal(&description.location),
        }
    }

    fn by_location(&self, engine: Engine) -> Result<String> {
        let Self {
            schema,
            name,
            location,
            ..
        } = self;
        let create = format!(
            "CREATE SCHEMA IF NOT EXISTS `{schema}`;\n\
             CREATE TABLE `{schema}`.`{name}` USING DELTA LOCATION {location};"
        );
        let statements = match engine {
            Engine::Spark => create,
            Engine::Databricks => format!(
                "-- Needs a Unity Catalog external location that covers the path. Make it read-only.\n{create}"
            ),
            Engine::Trino => self.trino(),
            Engine::Athena => self.athena()?,
            Engine::Snowflake => self.snowflake(),
            Engine::Bigquery => format!(
                "-- Replace the connection with one that can read the location.\n\
                 CREATE EXTERNAL TABLE `{schema}.{name}`\n\
                 WITH CONNECTION `PROJECT.REGION.CONNECTION`\n\
                 OPTIONS (format = 'DELTA_LAKE', uris = [{location}]);"
            ),
            Engine::Clickhouse => {
                let function = match self.scheme() {
                    None => "deltaLakeLocal",
                    Some(_) => "deltaLake",
                };
                format!("SELECT * FROM {function}({location});")
            }
            Engine::Duckdb => {
                format!("CREATE VIEW \"{name}\" AS SELECT * FROM delta_scan({location});")
            }
            Engine::Pandas => format!(
                "import deltalake\nimport pyarrow\n\n{}\
                 query = deltalake.QueryBuilder().register(\"t\", deltalake.DeltaTable({}))\n\
                 frame = pyarrow.table(query.execute(\"SELECT * FROM t\").read_all()).to_pandas()",
                self.delta_rs_caution(),
                json!(self.description.location)
            ),
            Engine::Polars => format!(
                "import polars\n\nframe = polars.read_delta({})",
                json!(self.description.location)
            ),
        };
        let is_hosted = matches!(
            engine,
            Engine::Databricks | Engine::Athena | Engine::Snowflake | Engine::Bigquery
        );
        Ok(match is_hosted && self.scheme().is_none() {
            true => format!(
                "-- This engine cannot reach a local directory. Store the tables in its object store with --lake.\n{statements}"
            ),
            false => statements,
        })
    }

    /// The catalog's URI, from the HTTP address of a node.
    fn catalog_uri(&self, url: &str) -> Result<String> {
        if self.description.iceberg.is_none() {
            return Err(
                Error::new(Code::InvalidArgument, "the catalog has only Iceberg tables")
                    .with_hint("set `iceberg: true` in the table's spec"),
            );
        }
        // Spark's settings and Trino's properties take the address without quotes.
        let is_url = |c: char| c.is_alphanumeric() || "-._~:/[]@%+=".contains(c);
        if !(url.starts_with("http://") || url.starts_with("https://")) || !url.chars().all(is_url)
        {
            let message =
                "--catalog: expected the node's HTTP address, such as http://127.0.0.1:7480";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let address = url.trim_end_matches('/').trim_end_matches("/iceberg");
        Ok(format!("{address}/iceberg"))
    }

    fn through_catalog(&self, engine: Engine, url: &str) -> Result<String> {
        let uri = self.catalog_uri(url)?;
        let (namespace, name, quoted) = (self.namespace, self.name, engine.literal(&uri));
        Ok(match engine {
            Engine::Spark => format!(
                "-- Needs Iceberg's Spark runtime. With authentication, also set spark.sql.catalog.tidegate.token.\n\
                 SET spark.sql.catalog.tidegate=org.apache.iceberg.spark.SparkCatalog;\n\
                 SET spark.sql.catalog.tidegate.type=rest;\n\
                 SET spark.sql.catalog.tidegate.uri={uri};\n\
                 SELECT * FROM tidegate.`{}`.`{name}`;",
                namespace.replace('.', "`.`")
            ),
            Engine::Trino => format!(
                "-- In etc/catalog/tidegate.properties:\n\
                 --   connector.name=iceberg\n\
                 --   iceberg.catalog.type=rest\n\
                 --   iceberg.rest-catalog.uri={uri}\n\
                 -- With authentication, set iceberg.rest-catalog.security=OAUTH2 and iceberg.rest-catalog.oauth2.token.\n\
                 SELECT * FROM tidegate.\"{namespace}\".\"{name}\";"
            ),
            Engine::Snowflake => format!(
                "-- Snowflake must reach the catalog over HTTPS. Replace the token and the external volume.\n\
                 CREATE CATALOG INTEGRATION IF NOT EXISTS tidegate CATALOG_SOURCE = ICEBERG_REST TABLE_FORMAT = ICEBERG\n  \
                 REST_CONFIG = (CATALOG_URI = {quoted}) REST_AUTHENTICATION = (TYPE = BEARER BEARER_TOKEN = 'TOKEN') ENABLED = TRUE;\n\
                 CREATE ICEBERG TABLE {} EXTERNAL_VOLUME = 'VOLUME' CATALOG = 'tidegate'\n  \
                 CATALOG_NAMESPACE = '{namespace}' CATALOG_TABLE_NAME = '{name}' AUTO_REFRESH = TRUE;",
                snowflake_name(name)
            ),
            Engine::Clickhouse => format!(
                "-- With authentication, add the setting auth_header = 'Authorization: Bearer TOKEN'.\n\
                 SET allow_experimental_database_iceberg = 1;\n\
                 CREATE DATABASE IF NOT EXISTS tidegate ENGINE = DataLakeCatalog({quoted})\n  \
                 SETTINGS catalog_type = 'rest', warehouse = 'tidegate', vended_credentials = false;\n\
                 SELECT * FROM tidegate.`{namespace}.{name}`;"
            ),
            Engine::Duckdb => format!(
                "-- With authentication, replace AUTHORIZATION_TYPE 'none' with TOKEN 'TOKEN'.\n\
                 ATTACH '' AS tidegate (TYPE iceberg, ENDPOINT {quoted}, AUTHORIZATION_TYPE 'none');\n\
                 SELECT * FROM tidegate.\"{namespace}\".\"{name}\";"
            ),
            Engine::Pandas => format!(
                "from pyiceberg.catalog import load_catalog\n\n\
                 # With authentication, add token=\"TOKEN\".\n\
                 catalog = load_catalog(\"tidegate\", type=\"rest\", uri={})\n\
                 frame = catalog.load_table(\"{namespace}.{name}\").scan().to_pandas()",
                json!(uri)
            ),
            Engine::Polars => format!(
                "import polars\nfrom pyiceberg.catalog import load_catalog\n\n\
                 # With authentication, add token=\"TOKEN\".\n\
                 catalog = load_catalog(\"tidegate\", type=\"rest\", uri={})\n\
                 frame = polars.scan_iceberg(catalog.load_table(\"{namespace}.{name}\")).collect()",
                json!(uri)
            ),
            Engine::Databricks | Engine::Athena | Engine::Bigquery => {
                let message = "this engine does not read the REST catalog";
                return Err(
                    Error::new(Code::InvalidArgument, message).with_hint("leave out --catalog")
                );
            }
        })
    }

    fn delta_rs_caution(&self) -> &'static str {
        if self.description.spec.spec.change_data_feed == FeedMode::Inferred {
            "# Before delta-rs 1.8, load_cdf can return wrong deletes for this table. To use it, set `change_data_feed: true` in the spec.\n"
        } else {
            ""
        }
    }

    /// Files keep the bounds of earlier settings and releases, so any such column may have them.
    fn trino_timestamp_caution(&self) -> &'static str {
        let mut columns = self.description.spec.columns.iter();
        if columns.any(|known| matches!(known.column.data_type(), Ok(DataType::Timestamp(_, None))))
        {
            "-- Trino before 476 can fail on a filter of a timestamp_ntz column. If it does, set the table property\n\
             -- `statistics.timestamp_ntz` to `false`, and run `tidegate optimize --full`.\n"
        } else {
            ""
        }
    }

    fn trino(&self) -> String {
        let Self { schema, name, .. } = self;
        let caution = match self.description.spec.spec.partition_by.is_empty() {
            true => "",
            false => {
                "-- Trino 434 fails on the partition columns of Delta tables with deletion vectors. \
                 Use `iceberg: true` and --catalog.\n"
            }
        };
        let url = match self.scheme() {
            Some(_) => self.location.clone(),
            None => Engine::Trino.literal(&format!("file://{}", self.description.location)),
        };
        let timestamps = self.trino_timestamp_caution();
        format!(
            "{caution}{timestamps}-- Needs a Delta Lake catalog named delta, with delta.register-table-procedure.enabled=true.\n\
             CREATE SCHEMA IF NOT EXISTS delta.\"{schema}\";\n\
             CALL delta.system.register_table(schema_name => '{schema}', table_name => '{name}', table_location => {url});"
        )
    }

    fn athena(&self) -> Result<String> {
        if self.description.spec.spec.is_iceberg_v3() {
            let error = Error::new(Code::InvalidArgument, "Athena does not read Iceberg v3");
            return Err(error
                .with_hint("set `iceberg_version: 2`, which gives Iceberg readers a new table"));
        }
        let (database, name) = self.glue_table().ok_or_else(|| {
            let failure = self
                .description
                .iceberg
                .as_ref()
                .and_then(|own| own.error.as_deref());
            Error::new(
                Code::InvalidArgument,
                "Athena needs an Iceberg table in AWS Glue",
            )
            .with_hint(failure.unwrap_or("set `iceberg: true` and glue_database in the spec"))
        })?;
        Ok(format!(
            "-- Tidegate has registered {} in Glue. Never run DROP TABLE on it, which deletes the data.\nSELECT * FROM \"{database}\".\"{name}\";",
            self.location
        ))
    }

    /// Snowflake's Delta reader rejects files with field ids, so a table that has Iceberg metadata is read by that.
    fn snowflake(&self) -> String {
        let (name, location) = (snowflake_name(self.name), &self.location);
        let volume = match self
            .glue_table()
            .and_then(|_| self.description.spec.spec.entry_base())
        {
            Some(directory) => format!(
                "-- Replace the external volume with one that contains {location} and the lake's {}.",
                printable(directory)
            ),
            None => {
                format!("-- Replace the external volume with one whose base URL is {location}.")
            }
        };
        let create = format!("CREATE ICEBERG TABLE {name} EXTERNAL_VOLUME = 'VOLUME'");
        let integration = |format: &str| {
            format!(
                "CREATE CATALOG INTEGRATION IF NOT EXISTS {format}_files CATALOG_SOURCE = OBJECT_STORE \
                 TABLE_FORMAT = {format} ENABLED = TRUE;\n{create} CATALOG = '{format}_files'"
            )
        };
        match (&self.description.iceberg, self.glue_table()) {
            (None, _) => format!(
                "{volume}\n-- Snowflake's Delta reader supports neither `change_data_feed: true` nor a later change of the \
                 table's protocol. `iceberg: true` avoids both.\n{} BASE_LOCATION = '' AUTO_REFRESH = TRUE;",
                integration("DELTA")
            ),
            (Some(_), Some((database, entry))) => format!(
                "{volume}\n-- Replace the catalog with an integration for Glue.\n\
                 {create} CATALOG = 'GLUE_INTEGRATION'\n  \
                 CATALOG_NAMESPACE = '{database}' CATALOG_TABLE_NAME = '{entry}' AUTO_REFRESH = TRUE;"
            ),
            (Some(status), None) => {
                let url = status.metadata_location.as_deref();
                let file = url
                    .and_then(|url| url.rsplit('/').next())
                    .unwrap_or("v1.metadata.json");
                format!(
                    "{volume}\n-- This opens one version, until vacuum expires it. To follow the table, use --catalog or Glue.\n\
                     {} METADATA_FILE_PATH = 'metadata/{file}';",
                    integration("ICEBERG")
                )
            }
        }
    }

    fn scheme(&self) -> Option<&str> {
        let url = self.description.location.split_once("://");
        url.map(|(scheme, _)| scheme)
    }

    fn glue_table(&self) -> Option<(&str, &str)> {
        self.description
            .iceberg
            .as_ref()?
            .glue_table
            .as_ref()?
            .split_once('.')
    }
}

/// Quoted, because it may be a reserved word or begin with a digit. Unquoted names find it, because it is in upper case.
fn snowflake_name(name: &str) -> String {
    format!("\"{}\"", name.to_uppercase())
}

impl Engine {
    /// A string in its SQL, on one line.
    fn literal(self, text: &str) -> String {
        let standard = format!("'{}'", text.replace('\'', "''"));
        match self {
            Self::Spark | Self::Databricks | Self::Snowflake | Self::Bigquery => {
                printable_literal(text)
            }
            Self::Clickhouse => escape_controls(&quote_text(text), |c| {
                Vec::from_iter(c.to_string().bytes().map(|byte| format!("\\x{byte:02x}"))).concat()
            }),
            Self::Trino | Self::Athena if text.contains(char::is_control) => {
                let escape = |c: char| format!("\\{:04X}", u32::from(c));
                format!(
                    "U&{}",
                    escape_controls(&standard.replace('\\', r"\\"), escape)
                )
            }
            _ => escape_controls(&standard, |c| format!("' || chr({}) || '", u32::from(c))),
        }
    }
}
