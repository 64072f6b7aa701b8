//! Written for release 0.1.0: tables, batches and reads.

use std::collections::BTreeMap;
use std::io::Cursor;

use anyhow::{Result, ensure};
use arrow_59::array::RecordBatch;
use futures::TryStreamExt;
use tidegate_client::flight::{PutRequest, ReadTicket, Ticket, to_json};
use tidegate_client::{Client, ClientOptions, SentFile, SentInput, SubmitOptions};

const SPEC: &str = r#"
name: towns
schema:
  - {name: id, type: long}
  - {name: seq, type: long}
  - {name: town, type: string}
  - {name: Op, type: string}
keys: [id]
sequence_by: seq
apply_as_deletes: "\"Op\" = 'D'""#;

const EVENTS: &str = r#"{"id": 1, "seq": 2, "town": "Goa", "Op": "U"}
{"id": 1, "seq": 1, "town": "Pune", "Op": "I"}
{"id": 2, "seq": 1, "town": "Agra", "Op": "I"}
{"id": 2, "seq": 2, "town": "Agra", "Op": "D"}"#;

pub(super) async fn run(endpoint: &str) -> Result<Vec<RecordBatch>> {
    let client = Client::new(ClientOptions::new(endpoint))?;
    let (table, _version) = client.create_table(SPEC).await?;
    let file = SentFile {
        name: "day-1.jsonl".to_owned(),
        input: SentInput::Stream(Box::new(Cursor::new(EVENTS))),
    };
    let options = SubmitOptions {
        batch_id: Some("day-1".to_owned()),
        sequence: None,
        logical_time_ms: None,
        offsets: BTreeMap::new(),
        format: Some("jsonl".to_owned()),
        force: false,
        dry_run: false,
    };
    let id = client.send(&table, vec![file], &options).await?;
    let result = client.wait_for_batch(&table, &id, None, |_| {}).await?;
    ensure!(result.batch_id.0 == "day-1");
    ensure!(client.batch(&table, &id).await?.batch_id == "day-1");
    ensure!(client.describe_table(&table).await?.version == 1);
    ensure!(client.list_tables(10, "").await?.tables.len() == 1);

    let ticket = Ticket::Read(ReadTicket {
        table,
        columns: Some(vec!["town".to_owned()]),
        order: true,
        ..ReadTicket::default()
    });
    Ok(client.rows(&ticket).await?.batches.try_collect().await?)
}

/// The metadata for a `DoPut` of another Flight client.
pub(super) fn put_metadata() -> Result<String> {
    let request = PutRequest {
        batch_id: Some("day-2".to_owned()),
        ..PutRequest::default()
    };
    Ok(String::from_utf8(to_json("a put", &request)?)?)
}
