//! `make-load`: the tables and batches of changes that the benches run on. The same arguments give the same
//! bytes.
//!
//! The table looks like TPC-H's orders. Its keys are multiples of 4, so that inserts can fall between them as
//! well as behind them. An event's `_seq` says its place in the source; some events arrive displaced, some
//! twice, and some are older than the row that they meet.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this program prints its results"
)]

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use tidegate_benches::load::{self, Distribution, Form, KeyKind, Load};

/// Rows of one data file of the base.
const FILE_ROWS: u64 = 2_000_000;

/// Makes the data that the benches run on.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// The rows that the table starts with, as Parquet files.
    Base {
        /// Rows of the table.
        #[arg(long)]
        rows: u64,
        /// What tells rows apart.
        #[arg(long, value_enum, default_value = "int")]
        keys: KeyKind,
        /// Directory of the files.
        #[arg(long)]
        out: PathBuf,
    },
    /// One batch of changes: 70 % updates, 20 % inserts, 10 % deletes; a tenth comes twice, a twentieth late.
    Changes {
        /// Rows that the table started with.
        #[arg(long)]
        rows: u64,
        /// Events of the batch.
        #[arg(long)]
        events: u64,
        /// Number of the batch, from 1.
        #[arg(long)]
        batch: u64,
        /// Which keys change.
        #[arg(long, value_enum, default_value = "uniform")]
        distribution: Distribution,
        /// What tells rows apart.
        #[arg(long, value_enum, default_value = "int")]
        keys: KeyKind,
        /// Form of the file.
        #[arg(long, value_enum, default_value = "parquet")]
        format: Form,
        /// The file.
        #[arg(long)]
        out: PathBuf,
    },
    /// Prints the spec of the table, as JSON.
    Spec {
        /// What tells rows apart.
        #[arg(long, value_enum, default_value = "int")]
        keys: KeyKind,
        /// Form of the changes.
        #[arg(long, value_enum, default_value = "parquet")]
        format: Form,
    },
}

fn main() -> Result<()> {
    match Arguments::parse().command {
        Command::Base { rows, keys, out } => write_base(rows, keys, &out),
        Command::Changes {
            rows,
            events,
            batch,
            distribution,
            keys,
            format,
            out,
        } => {
            let load = Load {
                rows,
                events,
                batch,
                distribution,
                keys,
            };
            load::write(&out, format, &load::changes(&load)?)
        }
        Command::Spec { keys, format } => {
            println!("{}", load::spec(format, keys));
            Ok(())
        }
    }
}

fn write_base(rows: u64, keys: KeyKind, out: &Path) -> Result<()> {
    fs::create_dir_all(out).with_context(|| out.display().to_string())?;
    for (number, first) in (0..rows).step_by(usize::try_from(FILE_ROWS)?).enumerate() {
        let end = rows.min(first + FILE_ROWS);
        let chunks = (first..end).step_by(usize::try_from(load::CHUNK_ROWS)?);
        let chunks =
            chunks.map(|from| load::base(from, end.min(from + load::CHUNK_ROWS), rows, keys));
        let chunks = chunks.collect::<Result<Vec<_>>>()?;
        load::write_parquet(&out.join(format!("part-{number:05}.parquet")), &chunks)?;
    }
    Ok(())
}
