use std::error::Error;
use std::io::Cursor;

use futures::TryStreamExt;
use tidegate_client::arrow::array::RecordBatch;
use tidegate_client::flight::{ReadTicket, Ticket};
use tidegate_client::{Client, ClientOptions, SentFile, SentInput, SubmitOptions};

const SPEC: &str = "
name: towns
keys: [id]
sequence_by: seq
schema: [{name: id, type: long}, {name: seq, type: long}]";

pub(crate) async fn load_and_read(endpoint: &str) -> Result<Vec<RecordBatch>, Box<dyn Error>> {
    let client = Client::new(ClientOptions::new(endpoint))?;
    let (table, _version) = client.create_table(SPEC).await?;

    // `SentInput::Path` uploads a file, and can be retried after a failover.
    let events = r#"{"id": 1, "seq": 1, "town": "Pune"}"#;
    let file = SentFile {
        name: "day-1.jsonl".to_owned(),
        input: SentInput::Stream(Box::new(Cursor::new(events))),
    };
    let options = SubmitOptions {
        batch_id: Some("day-1".to_owned()),
        ..SubmitOptions::default()
    };
    let id = client.send(&table, vec![file], &options).await?;
    client.wait_for_batch(&table, &id, None, |_| {}).await?;

    let ticket = Ticket::Read(ReadTicket {
        table,
        ..ReadTicket::default()
    });
    let rows = client.fetch_rows(&ticket).await?;
    Ok(rows.batches.try_collect().await?)
}
