//! Batch ids beyond those that the metadata holds.

use tidegate_change::{BatchId, Code, TableVersion};

use super::races::lake;
use super::support::{TABLE, objects, request};

#[tokio::test]
async fn ids_are_honoured_while_their_commits_exist() {
    let lake = lake().await;
    let mut results = Vec::new();
    for n in 0..520 {
        results.push(lake.submit(&format!("b{n}"), "x").await.unwrap());
    }
    lake.coordinator.retention.checkpoint(TABLE).await.unwrap();
    for (n, result) in results.iter().enumerate() {
        assert_eq!(lake.submit(&format!("b{n}"), "x").await.unwrap(), *result);
    }
    assert_eq!(
        lake.submit("b0", "y").await.unwrap_err().code(),
        Code::BatchContentMismatch
    );

    lake.coordinator
        .reconciler
        .restore(TABLE, TableVersion(519))
        .await
        .unwrap();
    let runs = async || {
        let mut paths = objects(&lake.store).await;
        paths.retain(|path| path.contains("/batches/"));
        paths
    };
    for path in runs().await {
        lake.log()
            .root()
            .delete(path.split_once('/').unwrap().1)
            .await
            .unwrap();
    }
    // Without an archive, as in a table of an older release, the log is the source.
    let other = lake.another(1).await;
    assert_eq!(other.submit(&request("b1", "x")).await.unwrap(), results[1]);
    assert_eq!(
        other.submit(&request("b519", "y")).await.unwrap().version,
        TableVersion(522)
    );
    assert_eq!(runs().await.len(), 1);
    let found = lake
        .another(2)
        .await
        .result_of(TABLE, &BatchId("b2".into()))
        .await;
    assert_eq!(found.unwrap().as_ref(), results.get(2));
}
