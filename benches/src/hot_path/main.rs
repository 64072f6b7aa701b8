//! `hot-path`: one small batch through decoding, merging and writing, always the same, whose instructions
//! `tests/instructions.rs` counts.
//!
//! `prepare` makes tables that have a batch already; `run` applies the next one up to its commit, which it leaves
//! out: nothing of the metadata's log is in the count. Clock and randomness are fixed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use serde_json::Value;
use tidegate_apply::{Limits, OpenIndexes, SourceFile, SourceInput, Work, execute};
use tidegate_benches::load::{self, Distribution, Form, KeyKind, Load};
use tidegate_change::clock::FixedClock;
use tidegate_change::{AttemptId, TableSpec, WriterId};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::{DeltaLog, TableRoot};
use tidegate_server::{ApplyOptions, Embedded, OpenOptions, SourceArgument};
use tidegate_simulation::Dice;

const NOW_MS: i64 = 1_800_000_000_000;
const EVENTS: u64 = 2_000;

/// One small batch, always the same.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Makes the tables and the batches.
    Prepare {
        /// An empty directory.
        directory: PathBuf,
    },
    /// Applies a batch without its commit, once in a directory.
    Run {
        /// The prepared directory.
        directory: PathBuf,
        /// The form of the batch.
        form: Form,
    },
}

fn main() -> Result<()> {
    // Nothing runs beside the batch: threads that wait for each other count as well.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    match Arguments::parse().command {
        Command::Prepare { directory } => runtime.block_on(prepare(&directory)),
        Command::Run { directory, form } => runtime.block_on(run(&directory, form)),
    }
}

async fn prepare(directory: &Path) -> Result<()> {
    let options = OpenOptions {
        clock: Arc::new(FixedClock { now_ms: NOW_MS }),
        random: Arc::new(Dice::new(7)),
        ..OpenOptions::default()
    };
    let embedded = Embedded::open(&directory.join("data"), options).await?;
    for (number, name) in (1..).zip(["first", "next"]) {
        let changes = load::changes(&Load {
            rows: EVENTS,
            events: EVENTS,
            batch: number,
            distribution: Distribution::Uniform,
            keys: KeyKind::Int,
        })?;
        for form in [Form::Parquet, Form::Debezium] {
            load::write(&file(directory, name, form), form, &changes)?;
        }
    }
    let first = file(directory, "first", Form::Parquet);
    let first = [SourceArgument::Path(first.to_string_lossy().into_owned())];
    for form in [Form::Parquet, Form::Debezium] {
        let name = table(form);
        embedded.create_table(spec(Form::Parquet, name)?).await?;
        embedded
            .apply(name, &first, &ApplyOptions::default())
            .await?;
        if form != Form::Parquet {
            embedded.alter_table(name, spec(form, name)?).await?;
        }
    }
    Ok(())
}

fn spec(form: Form, name: &str) -> Result<TableSpec> {
    let mut spec = load::spec(form, KeyKind::Int);
    if let Some(known) = spec.get_mut("name") {
        *known = Value::from(name);
    }
    Ok(serde_json::from_str(&spec.to_string())?)
}

async fn run(directory: &Path, form: Form) -> Result<()> {
    let location = directory.join("data/lake").join(table(form));
    let root = TableRoot::local(&location);
    let snapshot = DeltaLog::new(root.clone()).snapshot(None).await?;
    let spec = snapshot.domains.get(SPEC_DOMAIN).context("no spec")?;
    let work = Work {
        source_snapshot: None,
        root,
        location: location.to_string_lossy().into_owned(),
        resolved: serde_json::from_str(spec)?,
        snapshot: Arc::new(snapshot),
        attempt: AttemptId {
            writer: WriterId(1),
            index: 1_000,
        },
        now_ms: NOW_MS,
        sources: vec![SourceFile {
            name: "next".to_owned(),
            input: SourceInput::Path(file(directory, "next", form)),
            format: None,
            stamp: None,
        }],
        indexes: OpenIndexes::default(),
        rebuild_index: false,
        limits: Limits::default(),
        observer: None,
    };
    println!("{:?}", execute(&work).await?.counters);
    Ok(())
}

fn table(form: Form) -> &'static str {
    match form {
        Form::Parquet => "orders_parquet",
        Form::Debezium => "orders_debezium",
    }
}

fn file(directory: &Path, name: &str, form: Form) -> PathBuf {
    directory.join(match form {
        Form::Parquet => format!("{name}.parquet"),
        Form::Debezium => format!("{name}.jsonl"),
    })
}
