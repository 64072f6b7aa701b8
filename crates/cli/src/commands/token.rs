//! `tidegate token …`

use std::io::Write;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use tidegate_change::text::time::write_timestamp;
use tidegate_change::{Code, Error, Result};
use tidegate_query::output::OutputFormat;
use tidegate_server::access::{Role, TokenEntry, TokenFile};
use tidegate_server::config::Span;

use super::serve::{self, NodeOptions};
use crate::context::Context;
use crate::render;

/// Arguments of `token`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The tokens file. Defaults to auth.tokens_file of the configuration.
    #[arg(long, global = true, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Print a new token, and add its hash to the tokens file.
    Create {
        /// Name of the client, shown in the audit log.
        name: String,
        /// reader, writer, monitor, operator or admin. Readers and writers take a table pattern, as in
        /// `writer:shop.*`. Repeat for several roles.
        #[arg(long = "role", value_name = "ROLE", required = true)]
        roles: Vec<Role>,
        /// Lifetime of the token, such as 90d. By default it never expires.
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        expires_in: Option<Span>,
    },
    /// List the names, roles and expiry times of the tokens.
    List,
    /// Remove a token. Nodes that read the file reject it within a second.
    Revoke {
        /// Name of the token.
        name: String,
    },
}

fn duration(text: &str) -> Result<Span, &'static str> {
    Span::parse(text).ok_or("expected a duration such as 90d")
}

#[derive(Serialize)]
struct Listing {
    name: String,
    roles: Vec<Role>,
    expires_at: Option<String>,
}

impl From<TokenEntry> for Listing {
    fn from(entry: TokenEntry) -> Self {
        let expires_at = entry.expires_at_ms.map(|ms| {
            let mut text = Vec::new();
            write_timestamp(ms.saturating_mul(1_000), true, &mut text);
            String::from_utf8_lossy(&text).into_owned()
        });
        Self {
            name: entry.name,
            roles: entry.roles,
            expires_at,
        }
    }
}

pub(crate) fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let path = match arguments.file {
        Some(path) => path,
        None => configured_file(context)?,
    };
    match arguments.verb {
        Verb::Create {
            name,
            roles,
            expires_in,
        } => {
            let expiry =
                expires_in.map(|span| context.clock.now_ms().saturating_add_unsigned(span.ms()));
            let token = TokenFile::update(&path, |file| file.create(name.clone(), roles, expiry))?;
            context.say(&format!(
                "added {name} to {}; the token is shown only once",
                path.display()
            ));
            if context.format != OutputFormat::Table {
                return render::object(context, &serde_json::json!({"name": name, "token": token}));
            }
            let mut output = context.output();
            writeln!(output, "{token}")
                .and_then(|()| output.flush())
                .map_err(|e| Error::io("output", e))
        }
        Verb::List => {
            let tokens: Vec<_> = TokenFile::read(&path)?
                .tokens
                .into_iter()
                .map(Listing::from)
                .collect();
            render::objects(context, &tokens, &["name", "roles", "expires_at"])
        }
        Verb::Revoke { name } => {
            TokenFile::update(&path, |file| file.revoke(&name))?;
            context.say(&format!("revoked {name}"));
            Ok(())
        }
    }
}

fn configured_file(context: &Context) -> Result<PathBuf> {
    serve::load(context, NodeOptions::default())?
        .auth
        .tokens_file
        .ok_or_else(|| {
            Error::new(Code::InvalidArgument, "no tokens file is specified")
                .with_hint("pass --file, or --config with auth.tokens_file set")
        })
}
