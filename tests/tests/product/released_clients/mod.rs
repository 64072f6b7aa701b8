//! A client program of each release compiles, and works against a current node.
//!
//! Each program uses only the API of its release. Never edit one to make it compile.

mod release_0_1;
mod release_0_2;
mod release_0_3;
mod release_0_4;

use anyhow::{Result, ensure};
use arrow_59::array::{AsArray, RecordBatch};
use serde_json::json;
use tidegate_client::flight::{PutRequest, to_json};
use tidegate_client::{Client, ClientOptions, Snapshot, v1};
use tidegate_tests::served::Served;
use tokio::runtime::Runtime;

/// The strings of the first column.
fn strings(batches: &[RecordBatch]) -> Vec<&str> {
    let columns = batches.iter().map(|own| own.column(0).as_string::<i32>());
    columns.flatten().flatten().collect()
}

#[test]
fn the_program_of_release_0_1_loads_and_reads_a_table() -> Result<()> {
    let served = Served::start()?;
    let batches = Runtime::new()?.block_on(release_0_1::run(served.endpoint()))?;
    ensure!(strings(&batches) == ["Goa"], "{batches:?}");
    ensure!(release_0_1::put_metadata()?.contains(r#""batch_id":"day-2""#));
    Ok(())
}

#[test]
fn the_program_of_release_0_2_applies_snapshots() -> Result<()> {
    let served = Served::start()?;
    let batches = Runtime::new()?.block_on(release_0_2::run(served.endpoint()))?;
    ensure!(strings(&batches) == ["b"], "{batches:?}");
    Ok(())
}

#[test]
fn the_program_of_release_0_3_applies_scoped_snapshots() -> Result<()> {
    let served = Served::start()?;
    let batches = Runtime::new()?.block_on(release_0_3::run(served.endpoint()))?;
    ensure!(strings(&batches) == ["b", "c"], "{batches:?}");
    ensure!(release_0_3::put_metadata()?.contains(r#""scope":"region = 'eu'""#));
    Ok(())
}

#[test]
fn the_program_of_release_0_4_runs_a_job() -> Result<()> {
    let served = Served::start()?;
    let job = Runtime::new()?.block_on(release_0_4::run(served.endpoint()))?;
    ensure!(job.state() == v1::JobState::Succeeded, "{job:?}");
    Ok(())
}

#[test]
fn a_put_request_and_the_client_accept_each_others_snapshots() -> Result<()> {
    let snapshot = Snapshot {
        version: Some("3".to_owned()),
        position: None,
    };
    let mut request = PutRequest {
        snapshot: Some(snapshot.into()),
        ..PutRequest::default()
    };
    let sent: serde_json::Value = serde_json::from_slice(&to_json("a put", &request)?)?;
    ensure!(sent["snapshot"] == json!({"version": "3"}), "{sent}");

    // With this scope, an export of only one region keeps the other.
    let mut scoped = request.snapshot.take().unwrap_or_default();
    scoped.scope = Some("region = 'eu'".to_owned());
    let served = Served::start()?;
    let batches = Runtime::new()?.block_on(async {
        release_0_3::run(served.endpoint()).await?;
        let client = Client::new(ClientOptions::new(served.endpoint()))?;
        let export = r#"{"sku": "d", "region": "eu"}"#;
        release_0_3::apply(&client.with_snapshot(scoped), export).await?;
        release_0_3::read(&client).await
    })?;
    ensure!(strings(&batches) == ["b", "d"], "{batches:?}");
    Ok(())
}

/// Releases have accepted two types, so the compiler cannot infer one for a bare `Default::default()`.
#[tokio::test]
async fn with_snapshot_accepts_the_default_of_either_type() -> Result<()> {
    let client = Client::new(ClientOptions::new("http://127.0.0.1:1"))?;
    let _ = client.with_snapshot(Snapshot::default());
    let _ = client.with_snapshot(PutRequest::default().snapshot.unwrap_or_default());
    let _ = client.with_scoped_snapshot(Default::default(), None);
    Ok(())
}
