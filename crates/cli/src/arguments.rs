//! What the command line takes.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use tidegate_query::output::OutputFormat;
use tidegate_server::config::Bytes;

use crate::commands::{
    apply, batch, changes, cluster, completions, config, demo, explain, maintenance, read, rejects,
    serve, table, token,
};
use crate::edition;

const COMMON: &str = "Common options";
const MEMORY: &str = "Memory";
const SECURITY: &str = "Authentication and TLS";

/// Keeps Delta Lake tables equal to their sources by applying change events.
#[derive(Debug, Parser)]
#[command(
    name = "tidegate",
    version,
    arg_required_else_help = true,
    disable_help_subcommand = true,
    after_help = "Start with `tidegate demo`."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
pub(crate) struct GlobalOptions {
    /// Local data directory [default: ./tidegate-data].
    ///
    /// Tables are stored in DIR/lake.
    #[arg(long, global = true, value_name = "DIR", env = "TIDEGATE_LOCAL", help_heading = COMMON)]
    pub(crate) local: Option<PathBuf>,
    /// Directory or s3://, gs://, az:// or abfss:// URL of the tables.
    ///
    /// Replaces DIR/lake. The data directory remembers it from its first use. All nodes of a cluster must use the same lake.
    #[arg(long, global = true, value_name = "URL", env = "TIDEGATE_LAKE", help_heading = COMMON)]
    pub(crate) lake: Option<String>,
    /// Any node of a cluster, as http://HOST:PORT.
    ///
    /// Used instead of a local directory. Separate several nodes with commas.
    #[arg(long, global = true, value_name = "URL", env = "TIDEGATE_ENDPOINT", help_heading = COMMON)]
    pub(crate) endpoint: Option<String>,
    /// Configuration file, YAML or JSON.
    ///
    /// Commands other than `serve` use its data, lake, memory, stores and catalogs.
    #[arg(long, global = true, value_name = "FILE", env = "TIDEGATE_CONFIG", help_heading = COMMON)]
    pub(crate) config: Option<PathBuf>,
    /// Output format.
    #[arg(long, global = true, short, value_enum, default_value_t = Form::Table, help_heading = COMMON)]
    pub(crate) output: Form,
    /// Print only results and errors.
    #[arg(long, global = true, short, help_heading = COMMON)]
    pub(crate) quiet: bool,
    /// Write exact CSV. Otherwise, text that a spreadsheet would run as a formula is prefixed with an apostrophe.
    #[arg(long, global = true, hide_short_help = true, help_heading = COMMON)]
    pub(crate) raw_csv: bool,
    /// Wait for the data directory's lock instead of failing.
    #[arg(long, global = true, hide_short_help = true, help_heading = COMMON)]
    pub(crate) wait_lock: bool,
    /// Memory budget of a batch, such as 512MiB; the excess spills to disk. Defaults to a quarter of
    /// the machine's memory, up to 1GiB.
    #[arg(long, global = true, value_name = "SIZE", env = "TIDEGATE_MEMORY", value_parser = bytes, hide_short_help = true, help_heading = MEMORY)]
    pub(crate) memory: Option<Bytes>,
    /// Memory limit of the whole process, at least 512MiB. Defaults to 80% of the container's or machine's memory.
    #[arg(long, global = true, value_name = "SIZE", env = "TIDEGATE_MEMORY_LIMIT", value_parser = bytes, hide_short_help = true, help_heading = MEMORY)]
    pub(crate) memory_limit: Option<Bytes>,
    /// Memory budget of the file metadata and key index caches. Defaults to half of --memory.
    #[arg(long, global = true, value_name = "SIZE", env = "TIDEGATE_CACHE_MEMORY", value_parser = bytes, hide_short_help = true, help_heading = MEMORY)]
    pub(crate) cache_memory: Option<Bytes>,
    /// File with the access token. Without it, the token is taken from TIDEGATE_TOKEN.
    #[arg(long, global = true, value_name = "FILE", env = "TIDEGATE_TOKEN_FILE", hide_short_help = true, help_heading = SECURITY)]
    pub(crate) token_file: Option<PathBuf>,
    /// CA certificate (PEM) used to verify the server.
    #[arg(long, global = true, value_name = "FILE", env = "TIDEGATE_CA_CERT", hide_short_help = true, help_heading = SECURITY)]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Client certificate (PEM) for mutual TLS.
    #[arg(long, global = true, value_name = "FILE", env = "TIDEGATE_CLIENT_CERTIFICATE", hide_short_help = true, help_heading = SECURITY)]
    pub(crate) client_certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long, global = true, value_name = "FILE", env = "TIDEGATE_CLIENT_KEY", hide_short_help = true, help_heading = SECURITY)]
    pub(crate) client_key: Option<PathBuf>,
}

fn bytes(text: &str) -> Result<Bytes, String> {
    Bytes::parse(text).ok_or_else(|| "expected a size such as 512MiB or 1.5GiB".to_owned())
}

/// Forms of output, as words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// Aligned columns.
    Table,
    /// One JSON array or object.
    Json,
    /// One JSON object per line.
    Jsonl,
    /// RFC 4180 with a header.
    Csv,
    /// A Parquet file.
    Parquet,
}

impl From<Form> for OutputFormat {
    fn from(form: Form) -> Self {
        match form {
            Form::Table => Self::Table,
            Form::Json => Self::Json,
            Form::Jsonl => Self::JsonLines,
            Form::Csv => Self::Csv,
            Form::Parquet => Self::Parquet,
        }
    }
}

/// The commands, with the most common first.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run an example: two days of changes to a customers table.
    Demo(demo::Arguments),
    /// Copy the tables of a PostgreSQL or MySQL database, and keep them in sync.
    Mirror(edition::Mirror),
    /// Keep many tables in sync with Kafka, PostgreSQL, MySQL, a landing zone or a Delta table.
    #[cfg_attr(feature = "full", command(subcommand))]
    Pipeline(edition::Pipeline),
    /// Detect the format of a file, and print a table spec for it.
    Init(crate::commands::init::Arguments),
    /// Create, list, describe, alter and drop tables.
    #[command(subcommand)]
    Table(table::Noun),
    /// Apply change events to a table, as one batch.
    Apply(apply::Arguments),
    /// Print the rows of a table.
    Read(read::Arguments),
    /// Print the rows of some primary keys.
    Get(crate::commands::get::Arguments),
    /// Write the rows of a table as a directory of plain Parquet files.
    Export(crate::commands::export::Arguments),
    /// Run SQL: queries, MERGE, AUTO CDC flows and table definitions.
    Sql(edition::Sql),
    /// Print the changes of a table.
    Changes(changes::Arguments),
    /// List or replay quarantined events.
    Rejects(rejects::Arguments),
    /// Show a key's row or tombstone, its sequence, and the batch that wrote it.
    Explain(explain::Arguments),
    /// Compact small files and purge deleted rows.
    Optimize(maintenance::OptimizeArguments),
    /// Delete files and log entries that are past their retention period.
    Vacuum(maintenance::VacuumArguments),
    /// Remove keys from all files of a table, for good, and print a receipt.
    Erase(crate::commands::privacy::erase::Arguments),
    /// Return a table to an earlier version, undoing the batches after it.
    Restore(crate::commands::recovery::RestoreArguments),
    /// Register all tables of the lake after metadata was lost or restored from a backup.
    Recover(crate::commands::recovery::RecoverArguments),
    /// Check a table's files and key index, or compare it with a dump of its source.
    Verify(maintenance::VerifyArguments),
    /// List, show, wait for and cancel batches.
    #[command(subcommand)]
    Batch(batch::Noun),
    /// List, show, wait for and cancel the jobs of a cluster.
    ///
    /// These commands need --endpoint.
    #[command(subcommand)]
    Job(crate::commands::job::Noun),
    /// Run a server node.
    Serve(serve::Arguments),
    /// Show and change the members of a cluster.
    #[command(subcommand)]
    Cluster(cluster::Noun),
    /// Check that this release accepts the protocol, settings and tables of an earlier one.
    ///
    /// Run it with the new binary before the upgrade. It changes nothing.
    Upgrade(edition::UpgradeArguments),
    /// Show or validate the effective configuration.
    #[command(subcommand)]
    Config(config::Noun),
    /// Create, list and revoke access tokens.
    Token(token::Arguments),
    /// Print completions for a shell.
    Completions(completions::Arguments),
    /// Print the JSON Schema of table specs or pipeline files, for completion and validation in an editor.
    Schema(crate::commands::reference::SchemaArguments),
    /// Print the commands, settings and codes as JSON, to generate the manual's reference pages.
    #[command(hide = true)]
    Reference,
    /// Commands that this build does not have.
    #[command(external_subcommand)]
    Later(Vec<OsString>),
}

/// What the user's input is, for the exit code of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The input is configuration: a spec. A refusal is a usage error.
    Definition,
    /// The input is a question about rows: columns and conditions are part of the command line.
    Query,
    /// The input is data, or a request about data.
    Data,
}

impl Command {
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Table(table::Noun::Create(_) | table::Noun::Alter(_))
            | Self::Config(_)
            | Self::Serve(_)
            | Self::Later(_) => Role::Definition,
            Self::Read(_) | Self::Get(_) | Self::Sql(_) => Role::Query,
            #[cfg(feature = "full")]
            Self::Pipeline(noun) if noun.is_definition() => Role::Definition,
            _ => Role::Data,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(words: &[&str]) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(std::iter::once("tidegate").chain(words.iter().copied()))
    }

    #[test]
    fn the_command_line_contradicts_itself_nowhere() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_options_stand_before_or_after_the_command() {
        for words in [
            ["--local", "d", "read", "t", "-o", "csv"],
            ["read", "t", "--output", "csv", "--local", "d"],
        ] {
            let cli = parsed(&words).unwrap();
            assert_eq!(cli.global.local, Some(PathBuf::from("d")));
            assert_eq!(cli.global.output, Form::Csv);
        }
    }

    #[test]
    fn versions_may_be_negative_so_that_the_refusal_names_the_rule() {
        let cli = parsed(&["changes", "t", "--from", "-1"]).unwrap();
        let Command::Changes(arguments) = cli.command else {
            panic!("not changes")
        };
        assert_eq!(arguments.from.as_deref(), Some("-1"));
    }

    #[test]
    fn a_batch_has_sources_and_its_columns_are_a_list() {
        assert!(parsed(&["apply", "t"]).is_err());
        let cli = parsed(&["apply", "t", "a.jsonl", "b", "--batch-id", "x", "--dry-run"]).unwrap();
        let Command::Apply(arguments) = cli.command else {
            panic!("not apply")
        };
        assert_eq!(arguments.sources, ["a.jsonl", "b"]);
        let cli = parsed(&["read", "t", "--columns", "a,b", "--columns", "c d"]).unwrap();
        let Command::Read(arguments) = cli.command else {
            panic!("not read")
        };
        assert_eq!(arguments.columns.unwrap(), ["a", "b", "c d"]);
    }

    #[test]
    fn a_refused_spec_is_a_usage_error_and_a_refused_batch_is_not() {
        let role = |words: &[&str]| parsed(words).unwrap().command.role();
        assert_eq!(role(&["table", "create", "-f", "s.yaml"]), Role::Definition);
        assert_eq!(
            role(&["table", "alter", "t", "-f", "s.yaml"]),
            Role::Definition
        );
        assert_eq!(role(&["apply", "t", "a"]), Role::Data);
        assert_eq!(role(&["cluster", "status"]), Role::Data);
        assert_eq!(role(&["serve", "--config", "x"]), Role::Definition);
    }
}
