//! `floor`: a lower bound for a batch on one core, which only decodes, deduplicates, looks up and writes.

mod table;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Parser;

use crate::table::Table;

/// Applies the files named on standard input, one per line. Prints a line once each is synced.
#[derive(Debug, Parser)]
struct Arguments {
    /// Directory of the Parquet files that the table starts with.
    #[arg(long)]
    base: PathBuf,
    /// Directory of the files of new and deleted rows.
    #[arg(long)]
    table: PathBuf,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut table = Table::open(&arguments.base, &arguments.table)?;
    let mut output = std::io::stdout().lock();
    writeln!(output, "ready")?;
    for path in std::io::stdin().lines() {
        let path = path?;
        table.apply(Path::new(&path)).context(path)?;
        writeln!(output, "done")?;
    }
    Ok(())
}
