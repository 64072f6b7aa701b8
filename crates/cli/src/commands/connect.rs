//! `tidegate table connect`: the statements that open a table in another engine.

use std::io::Write;

use clap::{Args, ValueEnum};
use serde_json::json;
use tidegate_change::{Code, Error, Result};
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
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let description = context.backend().describe_table(&arguments.table).await?;
    let table = Table::of(&description);
    let statements = match &arguments.catalog {
        Some(url) => table.through_catalog(arguments.engine, url),
        None => table.by_location(arguments.engine),
    };
    let statements = statements.map_err(|e| e.context(format!("table {}", description.name)))?;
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

struct Table<'a> {
    description: &'a TableDescription,
    namespace: &'a str,
    name: &'a str,
    /// The namespace as one identifier.
    schema: String,
    /// The location as a string literal.
    location: String,
}

impl<'a> Table<'a> {
    fn of(description: &'a TableDescription) -> Self {
        let (namespace, name) = iceberg_name(&description.name);
        Self {
            description,
            namespace,
            name,
            schema: namespace.replace('.', "_"),
            location: literal(&description.location),
        }
    }

    fn by_location(&self, engine: Engine) -> Result<String> {
        let Self {
            schema,
            name,
            location,
            ..
        } = self;
        Ok(match engine {
            Engine::Spark => format!(
                "CREATE SCHEMA IF NOT EXISTS `{schema}`;\n\
                 CREATE TABLE `{schema}`.`{name}` USING DELTA LOCATION {location};"
            ),
            Engine::Databricks => format!(
                "-- Needs a Unity Catalog external location that covers the path. Make it read-only.\n\
                 CREATE SCHEMA IF NOT EXISTS `{schema}`;\n\
                 CREATE TABLE `{schema}`.`{name}` USING DELTA LOCATION {};",
                self.in_store("Databricks", &["s3", "gs", "abfss"])?
            ),
            Engine::Trino => self.trino()?,
            Engine::Athena => self.athena()?,
            Engine::Snowflake => self.snowflake()?,
            Engine::Bigquery => format!(
                "-- Replace the connection with one that can read the location.\n\
                 CREATE EXTERNAL TABLE `{schema}.{name}`\n\
                 WITH CONNECTION `PROJECT.REGION.CONNECTION`\n\
                 OPTIONS (format = 'DELTA_LAKE', uris = [{}]);",
                self.in_store("BigQuery", &["gs", "s3"])?
            ),
            Engine::Clickhouse => {
                let function = match self.scheme() {
                    None => "deltaLakeLocal",
                    Some(_) => self
                        .in_store("ClickHouse", &["s3", "gs"])
                        .map(|_| "deltaLake")?,
                };
                format!("SELECT * FROM {function}({location});")
            }
            Engine::Duckdb => {
                format!("CREATE VIEW \"{name}\" AS SELECT * FROM delta_scan({location});")
            }
            Engine::Pandas => format!(
                "import deltalake\nimport pyarrow\n\n\
                 query = deltalake.QueryBuilder().register(\"t\", deltalake.DeltaTable({}))\n\
                 frame = pyarrow.table(query.execute(\"SELECT * FROM t\").read_all()).to_pandas()",
                json!(self.description.location)
            ),
        })
    }

    fn through_catalog(&self, engine: Engine, url: &str) -> Result<String> {
        self.require_iceberg("the catalog")?;
        if !url.starts_with("http://") && !url.starts_with("https://") {
            let message =
                "--catalog: expected the node's HTTP address, such as http://127.0.0.1:7071";
            return Err(Error::new(Code::InvalidArgument, message));
        }
        let uri = format!(
            "{}/iceberg",
            url.trim_end_matches('/').trim_end_matches("/iceberg")
        );
        let (
            Self {
                namespace, name, ..
            },
            quoted,
        ) = (self, literal(&uri));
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
                 CREATE ICEBERG TABLE {name} EXTERNAL_VOLUME = 'VOLUME' CATALOG = 'tidegate'\n  \
                 CATALOG_NAMESPACE = '{namespace}' CATALOG_TABLE_NAME = '{name}' AUTO_REFRESH = TRUE;"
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
            Engine::Databricks | Engine::Athena | Engine::Bigquery => {
                let message = "this engine does not read the REST catalog";
                return Err(
                    Error::new(Code::InvalidArgument, message).with_hint("leave out --catalog")
                );
            }
        })
    }

    fn trino(&self) -> Result<String> {
        let Self { schema, name, .. } = self;
        if !self.description.spec.spec.partition_by.is_empty() {
            let message =
                "Trino's Delta connector can fail on partitioned tables with deletion vectors";
            return Err(Error::new(Code::Unsupported, message)
                .with_hint("set `iceberg: true`, and pass --catalog"));
        }
        let url = match self.scheme() {
            Some(_) => self.location.clone(),
            None => literal(&format!("file://{}", self.description.location)),
        };
        Ok(format!(
            "-- Needs a Delta Lake catalog named delta, with delta.register-table-procedure.enabled=true.\n\
             CREATE SCHEMA IF NOT EXISTS delta.\"{schema}\";\n\
             CALL delta.system.register_table(schema_name => '{schema}', table_name => '{name}', table_location => {url});"
        ))
    }

    fn athena(&self) -> Result<String> {
        self.in_store("Athena", &["s3"])?;
        let (database, name) = self.glue_table("Athena")?;
        Ok(format!("SELECT * FROM \"{database}\".\"{name}\";"))
    }

    fn snowflake(&self) -> Result<String> {
        let (name, location) = (
            self.name,
            self.in_store("Snowflake", &["s3", "gs", "az", "abfss"])?,
        );
        if self.description.iceberg.is_none() {
            return Ok(format!(
                "-- Replace the external volume with one whose base URL is {location}.\n\
                 CREATE CATALOG INTEGRATION IF NOT EXISTS delta_files CATALOG_SOURCE = OBJECT_STORE TABLE_FORMAT = DELTA ENABLED = TRUE;\n\
                 CREATE ICEBERG TABLE {name} EXTERNAL_VOLUME = 'VOLUME' CATALOG = 'delta_files' BASE_LOCATION = '' AUTO_REFRESH = TRUE;"
            ));
        }
        // Snowflake's Delta reader rejects files with field ids.
        let (database, entry) = self.glue_table("Snowflake without --catalog")?;
        Ok(format!(
            "-- Replace the catalog integration with one for Glue, and the external volume with one that covers {location}.\n\
             CREATE ICEBERG TABLE {name} EXTERNAL_VOLUME = 'VOLUME' CATALOG = 'GLUE_INTEGRATION'\n  \
             CATALOG_NAMESPACE = '{database}' CATALOG_TABLE_NAME = '{entry}' AUTO_REFRESH = TRUE;"
        ))
    }

    fn scheme(&self) -> Option<&str> {
        let url = self.description.location.split_once("://");
        url.map(|(scheme, _)| scheme)
    }

    /// The location, if it is in a store that an engine can read.
    fn in_store(&self, engine: &str, schemes: &[&str]) -> Result<&str> {
        if self.scheme().is_some_and(|own| schemes.contains(&own)) {
            return Ok(&self.location);
        }
        let (schemes, location) = (schemes.join("://, "), &self.description.location);
        let message =
            format!("{engine} needs a location in {schemes}://, but the table is in {location}");
        Err(Error::new(Code::InvalidLocation, message)
            .with_hint("store the tables there with --lake"))
    }

    fn require_iceberg(&self, reader: &str) -> Result<()> {
        let missing = || {
            Error::new(
                Code::InvalidArgument,
                format!("{reader} needs Iceberg metadata"),
            )
            .with_hint("set `iceberg: true` in the table's spec")
        };
        self.description
            .iceberg
            .as_ref()
            .map(drop)
            .ok_or_else(missing)
    }

    fn glue_table(&self, reader: &str) -> Result<(&str, &str)> {
        let entry = self
            .description
            .iceberg
            .as_ref()
            .and_then(|own| own.glue_table.as_ref());
        entry.and_then(|entry| entry.split_once('.')).ok_or_else(|| {
            Error::new(Code::InvalidArgument, format!("{reader} needs an entry in AWS Glue"))
                .with_hint("set `iceberg: true` and glue_database in the spec; `table describe` shows failures")
        })
    }
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
