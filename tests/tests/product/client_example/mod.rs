//! The example of the Rust client, which `docs/grpc.md` links to, compiles and works.

mod towns;

use anyhow::{Context, Result, anyhow, ensure};
use arrow::array::AsArray;
use tidegate_tests::served::Served;
use tokio::runtime::Runtime;

#[test]
fn the_documented_example_loads_and_reads_a_table() -> Result<()> {
    let served = Served::start()?;
    let batches = Runtime::new()?.block_on(towns::load_and_read(served.endpoint()));
    let mut towns = Vec::new();
    for batch in batches.map_err(|error| anyhow!("{error}"))? {
        let column = batch.column_by_name("town").context("no column town")?;
        let values = column.as_string::<i32>().iter().flatten();
        towns.extend(values.map(str::to_owned));
    }
    ensure!(towns == ["Pune"], "{towns:?}");
    Ok(())
}
