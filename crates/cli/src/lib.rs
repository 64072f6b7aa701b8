//! The command line of Tidegate: arguments, one file a noun in `commands`, and rendering.
//!
//! Data goes to standard output in the form of `--output`, talk to standard error. A failure prints
//! `error[CODE]: sentence`, one hint and the causes; `failure` holds the exit codes. Commands decide
//! nothing about tables: they read arguments, call `tidegate_server` or `tidegate_query` and print.
#![cfg_attr(
    not(feature = "full"),
    expect(dead_code, reason = "the commands that are left out use the rest")
)]

mod allocator;
mod arguments;
mod backend;
mod commands;
mod context;
mod edition;
mod failure;
mod logging;
mod position;
mod progress;
mod render;
mod sampling;
mod suggestion;
mod terminal;
mod text_file;

use std::ffi::OsString;

use clap::Parser;
use tidegate_change::{Error, Result, cache_budget};

use crate::arguments::{Cli, Command, Role};
use crate::commands::serve::Served;
use crate::context::Context;

/// Runs one command and returns its exit code.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    failure::tame_panics();
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => return failure::usage(&error),
    };
    let context = match Context::new(&cli.global) {
        Ok(context) => context,
        Err(error) => return failure::report(&error, Role::Definition),
    };
    let role = cli.command.role();
    match dispatch(&context, cli.command) {
        Ok(Served::Stopped) => 0,
        Ok(Served::Failed(error)) => failure::report_failed_node(&error),
        Err(error) => failure::report(&error, role),
    }
}

fn dispatch(context: &Context, command: Command) -> Result<Served> {
    let is_node = matches!(command, Command::Serve(_));
    edition::admit(&command)?;
    logging::start(&command)?;
    allow_many_files();
    let memory = context.memory.plan();
    allocator::fit(&memory, is_node);
    cache_budget::set(memory.caches);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|e| Error::io("the async runtime", e))?;
    let done = runtime.block_on(async {
        let done = match command {
            Command::Serve(arguments) => {
                return commands::serve::run(context, arguments).await;
            }
            Command::Demo(arguments) if arguments.cluster => {
                commands::demo::cluster::run(context, &arguments).await
            }
            Command::Demo(arguments) if arguments.serve => {
                return commands::demo::live::run(context, arguments.http).await;
            }
            Command::Demo(_) => commands::demo::run(context).await,
            Command::Init(arguments) => commands::init::run(context, &arguments),
            Command::Table(noun) => commands::table::run(context, noun).await,
            Command::Apply(arguments) => commands::apply::run(context, arguments).await,
            Command::Read(arguments) => commands::read::run(context, arguments).await,
            Command::Get(arguments) => commands::get::run(context, &arguments).await,
            Command::Export(arguments) => commands::export::run(context, arguments).await,
            Command::Sql(arguments) => edition::sql(context, arguments).await,
            Command::Changes(arguments) => commands::changes::run(context, arguments).await,
            Command::Explain(arguments) => commands::explain::run(context, &arguments).await,
            Command::Rejects(arguments) => commands::rejects::run(context, &arguments).await,
            Command::Optimize(arguments) => {
                commands::maintenance::optimize(context, arguments).await
            }
            Command::Erase(arguments) => commands::privacy::erase::run(context, arguments).await,
            Command::Restore(arguments) => commands::recovery::restore(context, arguments).await,
            Command::Recover(arguments) => commands::recovery::recover(context, arguments).await,
            Command::Vacuum(arguments) => commands::maintenance::vacuum(context, arguments).await,
            Command::Verify(arguments) => commands::maintenance::verify(context, arguments).await,
            Command::Mirror(arguments) => Box::pin(edition::mirror(context, arguments)).await,
            Command::Pipeline(noun) => Box::pin(edition::pipeline(context, noun)).await,
            Command::Batch(noun) => commands::batch::run(context, noun).await,
            Command::Job(noun) => commands::job::run(context, noun).await,
            Command::Cluster(noun) => commands::cluster::run(context, noun).await,
            Command::Upgrade(arguments) => Box::pin(edition::upgrade(context, arguments)).await,
            Command::Config(noun) => commands::config::run(context, noun),
            Command::Token(arguments) => commands::token::run(context, arguments),
            Command::Completions(arguments) => commands::completions::run(context, &arguments),
            Command::Schema(arguments) => commands::reference::schema(context, &arguments),
            Command::Reference => commands::reference::run(context),
            Command::Later(words) => commands::later(&words),
        };
        done.map(|()| Served::Stopped)
    });
    let done = done.map_err(|e| runtime.block_on(suggestion::with_nearest_table(context, e)));
    // What still runs, a batch that did not end in the drain say, ends with the process.
    runtime.shutdown_background();
    done
}

/// Batches beyond their memory wait in many files: takes what the system allows, not the 1,024 that shells begin with.
fn allow_many_files() {
    if let Err(error) = rlimit::increase_nofile_limit(u64::MAX) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}
