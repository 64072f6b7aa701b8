//! Topics that fail, on librdkafka's mock cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use serde_json::json;
use tidegate_engine::{OpenOptions, TableEngine};

use crate::{Host, PipelineSpec, run_once};

/// Each table's committed events or error code. The empty name stands for the source.
async fn run(host: &Host, spec: &PipelineSpec) -> String {
    let report = run_once(host, spec).await.unwrap();
    let mut outcomes = BTreeMap::from_iter(report.error.map(|own| (String::new(), own.code)));
    for table in report.tables {
        let events = table.result.counters.events.to_string();
        outcomes.insert(
            table.result.table,
            table.error.map_or(events, |own| own.code),
        );
    }
    let outcomes: Vec<_> = outcomes
        .iter()
        .map(|(table, own)| format!("{table}={own}"))
        .collect();
    outcomes.join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_leader_or_permission_stops_only_its_table() {
    let cluster = MockCluster::new(1).unwrap();
    let address = cluster.bootstrap_servers();
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", &address)
        .create()
        .unwrap();
    let send = |topics: &[&str], id: u32| {
        for topic in topics {
            let row = json!({"id": id}).to_string();
            producer
                .send(BaseRecord::<(), _>::to(topic).payload(&row))
                .unwrap();
        }
        producer.flush(Duration::from_secs(60)).unwrap();
    };
    for topic in ["a", "b"] {
        cluster.create_topic(topic, 1, 1).unwrap();
    }
    let directory = tempfile::TempDir::new().unwrap();
    let embedded = Box::pin(TableEngine::open(directory.path(), OpenOptions::default())).await;
    let host = Host::embedded(Arc::new(embedded.unwrap()));
    let file = json!({
        "name": "p", "source": {"kafka": {"brokers": [address], "topics": ["a", "b"]}},
        "tables": [{"mode": "append"}],
    });
    let spec = PipelineSpec::from_yaml(&file.to_string()).unwrap();
    let lead = |broker| cluster.partition_leader("a", 0, broker).unwrap();

    send(&["a", "b"], 1);
    lead(None);
    assert_eq!(run(&host, &spec).await, "=UNAVAILABLE b=1");
    lead(Some(1));
    assert_eq!(run(&host, &spec).await, "a=1 b=0");

    send(&["a", "b"], 2);
    lead(None);
    assert_eq!(run(&host, &spec).await, "a=UNAVAILABLE b=1");
    lead(Some(1));
    assert_eq!(run(&host, &spec).await, "a=1 b=0");

    // The mock denies whole requests, so only one topic is selected.
    send(&["a"], 3);
    let only = file.to_string().replace(r#"["a","b"]"#, r#"["a"]"#);
    let denied = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED; 100];
    cluster.request_errors(RDKafkaApiKey::Fetch, &denied);
    let only = PipelineSpec::from_yaml(&only).unwrap();
    assert_eq!(run(&host, &only).await, "a=PERMISSION_DENIED b=0");
    cluster.clear_request_errors(RDKafkaApiKey::Fetch);
    assert_eq!(run(&host, &only).await, "a=1 b=0");
}
