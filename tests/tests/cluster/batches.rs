//! One batch at several nodes of a cluster of processes: it is run once, and everybody hears the same.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tidegate_tests::binary::Binary;
use tidegate_tests::cluster::Cluster;
use tidegate_tests::harness::{EventFile, Harness};
use tidegate_tests::ledger::{self, TABLE};
use tidegate_tests::served::is_same_commit;
use tidegate_tests::workspace;

/// Events of a batch that takes long enough for others to meet it.
const LONG_EVENTS: u64 = 150_000;
/// Looks at a batch before it is given up, and the pause between them.
const LOOKS_MAX: u32 = 3_000;
const LOOK: Duration = Duration::from_millis(20);

/// Events that say which batch they are of.
fn file(events: u64, n: u64) -> EventFile {
    let lines = (0..events).map(|id| json!({"id": id, "seq": n, "n": n}).to_string());
    let lines: Vec<String> = lines.collect();
    EventFile::json_lines("a.jsonl", lines.iter().map(String::as_str))
}

#[test]
fn one_batch_at_all_nodes_at_once_is_one_version_with_one_answer() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    for round in 0..4_u64 {
        let id = format!("b{round}");
        let file = [file(500, round)];
        let answers = std::thread::scope(|scope| {
            let submitters: Vec<_> = (0..3)
                .map(|n| {
                    let (cluster, id, file) = (&cluster, &id, &file);
                    scope.spawn(move || Ok(cluster.client(n)?.apply(TABLE, id, file)?))
                })
                .collect();
            let answers = submitters
                .into_iter()
                .map(|submitter| match submitter.join() {
                    Ok(answer) => answer,
                    Err(_) => Err(anyhow::anyhow!("a submitter panicked")),
                });
            answers.collect::<Result<Vec<Value>>>()
        })?;
        let first = answers.first().context("no answer")?;
        ensure!(first.get("version") == Some(&json!(round + 1)), "{first}");
        ensure!(
            answers.iter().all(|answer| is_same_commit(answer, first)),
            "{answers:?}"
        );
    }
    Ok(())
}

/// Whether a batch is in the table with this result, whichever node is asked, and other content is refused.
fn check_answers(
    cluster: &Cluster,
    id: &str,
    files: [&EventFile; 2],
    expected: &Value,
) -> Result<()> {
    let [own, other] = files;
    for node in 0..3 {
        let client = cluster.client(node)?;
        let again = client.apply(TABLE, id, std::slice::from_ref(own))?;
        ensure!(
            is_same_commit(&again, expected),
            "{id} at node {node}: {again}"
        );
        let other = client.apply(TABLE, id, std::slice::from_ref(other));
        let code = other.err().map(|refusal| refusal.code);
        ensure!(
            code.as_deref() == Some("BATCH_CONTENT_MISMATCH"),
            "{id} at node {node}: {code:?}"
        );
    }
    Ok(())
}

#[test]
fn a_batch_has_one_answer_during_a_failover_and_after_a_restart_of_everything() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    let (own, other) = (file(2_000, 1), file(2_000, 2));
    // Two clients at the two nodes that stay, while the leader dies under them.
    let leader = cluster.leader()?;
    let shared = cluster.same_endpoints();
    let staying = (0..3).filter(|node| *node != leader);
    let answers = std::thread::scope(|scope| {
        let submitters: Vec<_> = staying
            .map(|node| {
                let (shared, own) = (&shared, std::slice::from_ref(&own));
                scope.spawn(move || Ok(shared.client(node)?.apply(TABLE, "b1", own)?))
            })
            .collect();
        std::thread::sleep(Duration::from_millis(30));
        cluster.kill(leader)?;
        let answers = submitters.into_iter().map(|one| {
            let joined = one.join();
            joined.map_err(|_| anyhow::anyhow!("a submitter panicked"))?
        });
        answers.collect::<Result<Vec<Value>>>()
    });
    let answers = answers.with_context(|| cluster.logs())?;
    let first = answers.first().context("no answer")?;
    ensure!(first.get("version") == Some(&json!(1)), "{first}");
    ensure!(
        answers.iter().all(|answer| is_same_commit(answer, first)),
        "{answers:?}"
    );
    cluster.launch(leader)?;
    cluster.wait_for_voters(3)?;
    check_answers(&cluster, "b1", [&own, &other], first)?;
    for node in 0..3 {
        cluster.kill(node)?;
    }
    for node in 0..3 {
        cluster.launch(node)?;
    }
    cluster.wait_for_voters(3)?;
    check_answers(&cluster, "b1", [&own, &other], first)?;
    let rows = cluster.client(0)?.read(TABLE, None)?;
    let is_own = |row: &Value| row.get("n") == Some(&json!(1));
    ensure!(rows.len() == 2_000 && rows.iter().all(is_own), "other rows");
    Ok(())
}

#[test]
fn a_client_that_knows_only_what_reflection_tells_works_with_any_node_of_three() -> Result<()> {
    let cluster = Cluster::start_with_workers(3, 1)?;
    let leader = cluster.leader()?;
    let address = |node: usize| {
        cluster
            .endpoint(node)
            .trim_start_matches("http://")
            .to_owned()
    };
    // The leader comes last: whoever knows none begins anywhere.
    let nodes: Vec<String> = (1..=3).map(|n| address((leader + n) % 3)).collect();
    let mut client = Command::new(workspace::python()?);
    client
        .arg(workspace::tests_dir("interop/reflect.py"))
        .arg(nodes.join(","))
        .arg(cluster.directory())
        .arg(address(3));
    workspace::output_of(&mut client).map(drop)
}

/// Submits a file under an id without waiting; the refusal's code where it is refused.
fn submit(client: &Binary, address: &str, id: &str) -> Result<Option<String>> {
    let taken = client.run(&["apply", TABLE, address, "--batch-id", id, "--no-wait"]);
    Ok(taken.err().map(|refusal| refusal.code))
}

/// How a batch stands by a node; none where the node does not know it.
fn standing(client: &Binary, id: &str) -> Result<Option<Value>> {
    match client.run(&["batch", "show", TABLE, id, "-o", "json"]) {
        Ok(printed) => Ok(Some(serde_json::from_slice(&printed)?)),
        Err(refusal) if refusal.code == "NOT_FOUND" => Ok(None),
        Err(refusal) => Err(refusal.into()),
    }
}

fn member<'v>(standing: &'v Value, name: &str) -> &'v str {
    standing
        .get(name)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

#[test]
fn a_batch_that_one_node_runs_is_waited_for_by_the_others() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    let address = |n: u64| {
        let path = cluster.directory().join(format!("long-{n}.jsonl"));
        std::fs::write(&path, file(LONG_EVENTS, n).bytes)?;
        anyhow::Ok(format!("file://{}", path.display()))
    };
    let (own, other) = (address(1)?, address(2)?);
    let [first, second, third] = [cluster.client(0)?, cluster.client(1)?, cluster.client(2)?];
    ensure!(submit(&first, &own, "b")?.is_none(), "it is not taken");
    let mut looks_left = LOOKS_MAX;
    while standing(&second, "b")?.is_none() {
        ensure!(looks_left > 0, "the others never hear of it");
        looks_left -= 1;
        std::thread::sleep(LOOK);
    }
    ensure!(
        submit(&second, &own, "b")?.is_none(),
        "it is not taken again"
    );
    let code = submit(&third, &other, "b")?;
    ensure!(
        code.as_deref() == Some("BATCH_CONTENT_MISMATCH"),
        "{code:?}"
    );
    // Every node reports the one job.
    for _ in 0..LOOKS_MAX {
        let told = standing(&second, "b")?.context("it is forgotten")?;
        if member(&told, "state") != "running" {
            let known = standing(&first, "b")?.context("the first node forgot it")?;
            ensure!(told == known, "{told} instead of {known}");
            ensure!(told.get("version") == Some(&json!(1)), "{told}");
            return Ok(());
        }
        std::thread::sleep(LOOK);
    }
    bail!("it does not end\n{}", cluster.logs())
}

/// A node that dies and is back at once is never missed, but its job is taken over without a new submission.
#[test]
fn a_batch_of_a_node_that_started_anew_does_not_run_for_ever() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    let path = cluster.directory().join("long.jsonl");
    std::fs::write(&path, file(LONG_EVENTS, 1).bytes)?;
    let address = format!("file://{}", path.display());
    let [first, second] = [cluster.client(0)?, cluster.client(1)?];
    ensure!(submit(&first, &address, "b")?.is_none(), "it is not taken");
    let mut looks_left = LOOKS_MAX;
    while standing(&second, "b")?.is_none() {
        ensure!(looks_left > 0, "the others never hear of it");
        looks_left -= 1;
        std::thread::sleep(LOOK);
    }
    cluster.kill(0)?;
    cluster.launch(0)?;
    second.run(&["batch", "wait", TABLE, "b"])?;
    let told = standing(&second, "b")?.context("it is forgotten")?;
    ensure!(told.get("version") == Some(&json!(1)), "{told}");
    Ok(())
}

#[test]
fn a_cancel_at_a_node_that_waits_stops_the_one_that_runs() -> Result<()> {
    let cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    let path = cluster.directory().join("long.jsonl");
    std::fs::write(&path, file(LONG_EVENTS, 1).bytes)?;
    let address = format!("file://{}", path.display());
    let [first, second] = [cluster.client(0)?, cluster.client(1)?];
    ensure!(submit(&first, &address, "b")?.is_none(), "it is not taken");
    let mut looks_left = LOOKS_MAX;
    while standing(&second, "b")?.is_none() {
        ensure!(looks_left > 0, "the others never hear of it");
        looks_left -= 1;
        std::thread::sleep(LOOK);
    }
    ensure!(submit(&second, &address, "b")?.is_none(), "it is not taken");
    second.run(&["batch", "cancel", TABLE, "b"])?;
    // What reads a file stops behind it.
    let mut looks_left = LOOKS_MAX;
    for client in [&first, &second] {
        let state = loop {
            let told = standing(client, "b")?.context("it is forgotten")?;
            let state = member(&told, "state").to_owned();
            if state != "running" || looks_left == 0 {
                break state;
            }
            looks_left -= 1;
            std::thread::sleep(LOOK);
        };
        ensure!(state == "cancelled", "{state}");
    }
    ensure!(first.read(TABLE, None)?.is_empty(), "it went on");
    Ok(())
}
