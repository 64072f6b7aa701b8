//! The driver against a fake log and real tables.

mod fake;
mod rig;
mod seeded;

use std::collections::BTreeSet;

use serde_json::json;

use fake::partition;
use rig::Rig;

use crate::spec::Start;

const STOPPED: &[(&str, &str)] = &[("a", "TABLE_WOULD_DIFFER")];

/// Tables `a` and `b` with one row each, from these topics.
async fn loaded(topics: [&str; 2]) -> Rig {
    let rig = Rig::new().await;
    rig.log.append(&partition(topics[0], 0), "a");
    rig.log.append(&partition(topics[1], 0), "b");
    rig.expect(&[]).await;
    rig
}

fn expire(rig: &Rig, topic: &str) {
    let place = partition(topic, 0);
    rig.log
        .change(&place, |segment| segment.start = segment.end);
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_offsets_stop_one_table_until_a_seek() {
    let (rig, x) = (loaded(["x", "y"]).await, partition("x", 0));
    rig.log
        .change(&x, |segment| (segment.end, segment.epoch) = (0, 1));
    let ids = [rig.log.append(&x, "a"), rig.log.append(&x, "a")];
    let other = rig.log.append(&partition("y", 0), "b");
    rig.expect(&[("a", "SOURCE_RESET")]).await;
    rig.expect(&[("a", "SOURCE_RESET")]).await;
    assert!(rig.ids("b").await.contains(&other));
    let moves = rig.seek(Some("a"), "earliest").await;
    assert_eq!((moves[0].from_offset, moves[0].to_offset), (None, Some(0)));
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, ids[0], ids[1]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_topic_outlives_the_checkpoint_but_not_a_restore() {
    let rig = loaded(["x", "y"]).await;
    let before = rig.version("a").await.unwrap();
    rig.log.delete("x");
    rig.expect(&[]).await;
    assert_eq!(rig.warnings("a").await, ["TOPIC_MISSING"]);
    let id = rig.log.append(&partition("x", 0), "a");
    rig.expect(&[("a", "SOURCE_RESET")]).await;
    rig.seek(Some("a"), "earliest").await;
    rig.lose_checkpoint().await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, id]));
    rig.restore("a", before).await;
    rig.expect(&[("a", "SOURCE_RESET")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_was_lost_with_the_checkpoint_needs_a_start_after_records_expired() {
    let rig = loaded(["x", "y"]).await;
    Box::pin(rig.tables().drop_table("a", false)).await.unwrap();
    rig.lose_checkpoint().await;
    expire(&rig, "x");
    let id = rig.log.append(&partition("x", 0), "a");
    rig.expect(STOPPED).await;
    rig.expect(STOPPED).await;
    rig.log.state().start = Some(Start::Earliest);
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([id]));
    assert_eq!(rig.warnings("a").await, ["INCOMPLETE_HISTORY"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_table_needs_no_expired_records_unless_one_was_restored() {
    let rig = loaded(["x", "x"]).await;
    let before = rig.version("b").await.unwrap();
    rig.log.append(&partition("x", 0), "b");
    rig.expect(&[]).await;
    expire(&rig, "x");
    rig.lose_checkpoint().await;
    rig.expect(&[]).await;
    let after = rig.version("b").await.unwrap();
    rig.restore("b", before).await;
    rig.expect(&[("b", "EXPIRED")]).await;
    rig.restore("b", after).await;
    rig.expect(&[]).await;
    rig.lose_checkpoint().await;
    rig.restore("b", before).await;
    assert_eq!(rig.run().await.unwrap()["b"], "EXPIRED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_added_after_retention_fails_only_if_it_had_records_there() {
    let (mut rig, x) = (Rig::new().await, partition("x", 0));
    rig.rules = json!([{"match": "a"}]);
    rig.log.append(&x, "a");
    rig.log.append(&x, "b");
    rig.expect(&[]).await;
    expire(&rig, "x");
    let ids = [rig.log.append(&x, "b"), rig.log.append(&x, "c")];
    rig.expect(&[]).await;
    rig.rules = json!([{}]);
    rig.expect(&[("b", "EXPIRED")]).await;
    rig.seek(Some("b"), "earliest").await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("b").await, BTreeSet::from([ids[0]]));
    assert_eq!(rig.ids("c").await, BTreeSet::from([ids[1]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seek_to_a_time_skips_earlier_records() {
    let (rig, x) = (loaded(["x", "x"]).await, partition("x", 0));
    let ids = [(); 3].map(|()| rig.log.append(&x, "a"));
    rig.seek(None, &format!("1970-01-01T00:00:00.00{}Z", ids[1]))
        .await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, ids[1], ids[2]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_topic_holds_back_only_itself() {
    let rig = loaded(["x", "y"]).await;
    let held = rig.log.append(&partition("x", 0), "a");
    let other = rig.log.append(&partition("y", 0), "b");
    rig.log.state().unreadable.insert("x".to_owned());
    rig.expect(&[("a", "UNAVAILABLE")]).await;
    assert!(rig.ids("b").await.contains(&other));
    rig.log.state().unreadable.clear();
    rig.expect(&[]).await;
    assert!(rig.ids("a").await.contains(&held));
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_stop_tables_that_are_sequenced_by_offset() {
    let mut rig = Rig::new().await;
    rig.rules = json!([{}, {"match": "a", "sequence_by": "_source_offset"}]);
    rig.log.append(&partition("x", 0), "a");
    rig.log.append(&partition("x", 0), "b");
    rig.expect(&[]).await;
    assert!(rig.warnings("a").await.is_empty());
    let id = rig.log.append(&partition("x", 1), "a");
    rig.expect(STOPPED).await;
    // Acknowledging all warnings accepts no cause.
    assert_eq!(rig.warnings("a").await, ["OFFSET_ORDER"]);
    assert!(rig.warnings("b").await.is_empty());
    rig.expect(STOPPED).await;
    rig.accept("a", "OFFSET_ORDER").await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, id]));
    rig.log.append(&partition("x", 2), "a");
    rig.expect(STOPPED).await;
}

/// Tables `a` and `b` before a hole, where only the topic of `a` has stopped retaining deletes. Also returns the next key of `a`.
async fn compacted() -> (Rig, i64) {
    let rig = loaded(["x", "y"]).await;
    let [id, _] = [("x", "a", -1), ("y", "b", 86_400_000)].map(|(topic, table, retention_ms)| {
        let place = partition(topic, 0);
        let retentions = [(topic.to_owned(), retention_ms)];
        rig.log.state().delete_retention_ms.extend(retentions);
        rig.log.change(&place, |segment| segment.end += 1);
        rig.log.append(&place, table)
    });
    (rig, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hole_beyond_the_retention_of_deletes_stops_its_table_until_a_seek() {
    let (rig, id) = compacted().await;
    rig.expect(STOPPED).await;
    rig.expect(STOPPED).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1]));
    rig.seek(Some("a"), "earliest").await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, id]));
    assert_eq!(rig.warnings("a").await, ["COMPACTED_DELETES"]);
    assert!(rig.warnings("b").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_with_a_hole_is_loaded_again_after_a_drop() {
    let (rig, id) = compacted().await;
    rig.expect(STOPPED).await;
    Box::pin(rig.tables().drop_table("a", false)).await.unwrap();
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, id]));
    assert!(rig.warnings("a").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_hole_does_not_cover_the_next_one() {
    let ((rig, id), place) = (compacted().await, partition("x", 0));
    rig.expect(STOPPED).await;
    rig.accept("a", "COMPACTED_DELETES").await;
    rig.expect(&[]).await;
    assert_eq!(rig.ids("a").await, BTreeSet::from([1, id]));
    rig.log.change(&place, |segment| segment.end += 1);
    rig.log.append(&place, "a");
    rig.expect(STOPPED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hole_only_warns_if_compaction_is_assumed() {
    let (rig, _) = compacted().await;
    rig.log.state().assumed_compacted.insert("x".to_owned());
    rig.expect(&[]).await;
    assert_eq!(rig.warnings("a").await, ["COMPACTED_DELETES"]);
}
