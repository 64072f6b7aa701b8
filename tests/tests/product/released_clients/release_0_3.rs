//! Written for release 0.3.0: scoped snapshots and lasting warnings.

use std::io::Cursor;

use anyhow::{Result, ensure};
use arrow_59::array::RecordBatch;
use futures::TryStreamExt;
use tidegate_client::flight::{PutRequest, ReadTicket, Ticket, to_json};
use tidegate_client::{Client, ClientOptions, SentFile, SentInput, Snapshot, SubmitOptions};

const SPEC: &str = "{name: stock, mode: snapshot, keys: [sku]}";
const EVERYTHING: &str = r#"{"sku": "a", "region": "eu"}
{"sku": "b", "region": "us"}"#;
const EUROPE: &str = r#"{"sku": "c", "region": "eu"}"#;

pub(super) async fn run(endpoint: &str) -> Result<Vec<RecordBatch>> {
    let client = Client::new(ClientOptions::new(endpoint))?;
    client.create_table(SPEC).await?;
    let snapshot = |version: &str| Snapshot {
        version: Some(version.to_owned()),
        position: None,
    };
    apply(&client.with_snapshot(snapshot("1")), EVERYTHING).await?;
    let scope = Some("region = 'eu'".to_owned());
    apply(&client.with_scoped_snapshot(snapshot("2"), scope), EUROPE).await?;
    let warnings = client.acknowledge_table_warnings("stock", &[]).await?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    read(&client).await
}

pub(super) async fn apply(client: &Client, export: &'static str) -> Result<()> {
    let file = SentFile {
        name: "export.jsonl".to_owned(),
        input: SentInput::Stream(Box::new(Cursor::new(export))),
    };
    let options = SubmitOptions::default();
    let id = client.send("stock", vec![file], &options).await?;
    client.wait_for_batch("stock", &id, None, |_| {}).await?;
    Ok(())
}

pub(super) async fn read(client: &Client) -> Result<Vec<RecordBatch>> {
    let ticket = Ticket::Read(ReadTicket {
        table: "stock".to_owned(),
        columns: Some(vec!["sku".to_owned()]),
        order: true,
        ..ReadTicket::default()
    });
    Ok(client.rows(&ticket).await?.batches.try_collect().await?)
}

/// The metadata for a `DoPut` of another Flight client.
pub(super) fn put_metadata() -> Result<String> {
    let request = PutRequest {
        snapshot: Some(tidegate_change::Snapshot {
            version: Some("3".to_owned()),
            position: None,
            scope: Some("region = 'eu'".to_owned()),
        }),
        ..PutRequest::default()
    };
    Ok(String::from_utf8(to_json("a put", &request)?)?)
}
