//! Written for release 0.2.0: snapshots.

use std::io::Cursor;

use anyhow::{Context, Result};
use arrow_59::array::RecordBatch;
use futures::TryStreamExt;
use tidegate_client::flight::{PutRequest, ReadTicket, Ticket, from_json};
use tidegate_client::{Client, ClientOptions, SentFile, SentInput, Snapshot, SubmitOptions};

const SPEC: &str = "{name: prices, mode: snapshot, keys: [sku]}";

pub(super) async fn run(endpoint: &str) -> Result<Vec<RecordBatch>> {
    let client = Client::new(ClientOptions::new(endpoint))?;
    client.create_table(SPEC).await?;
    let first = Snapshot {
        version: Some("1".to_owned()),
        position: None,
    };
    apply(&client.with_snapshot(first), r#"{"sku": "a"}"#).await?;

    // The snapshot of a put is also one for the client.
    let put: PutRequest = from_json("a put", br#"{"snapshot": {"version": "2"}}"#)?;
    let second = put.snapshot.context("the put has no snapshot")?;
    apply(&client.with_snapshot(second), r#"{"sku": "b"}"#).await?;

    let ticket = Ticket::Read(ReadTicket {
        table: "prices".to_owned(),
        ..ReadTicket::default()
    });
    Ok(client.rows(&ticket).await?.batches.try_collect().await?)
}

async fn apply(client: &Client, export: &'static str) -> Result<()> {
    let file = SentFile {
        name: "export.jsonl".to_owned(),
        input: SentInput::Stream(Box::new(Cursor::new(export))),
    };
    let options = SubmitOptions::default();
    let id = client.send("prices", vec![file], &options).await?;
    client.wait_for_batch("prices", &id, None, |_| {}).await?;
    Ok(())
}
