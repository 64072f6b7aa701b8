//! Metadata nodes whose own disk fails, as real processes with a stream of batches: the node ends with the
//! reason, the others go on, nothing is lost or doubled. The numbers are those of the fault matrix.
//!
//! The full disk is a small tmpfs.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tidegate_simulation::tier::reran_with_mount_permission;
use tidegate_tests::cluster::{Cluster, remove_node};
use tidegate_tests::harness::Harness;
use tidegate_tests::ledger::{self, Signals, wait_for_progress};
use tidegate_tests::workspace;

/// What a node ends with when its log cannot be written, so that a supervisor starts it again.
const LOG_FAILED: i32 = 70;
/// Bytes of the small disk: a log of some minutes fits.
const DISK_BYTES: u64 = 64 << 20;
/// The file that holds the log.
const LOG: &str = "raft/raft.redb";

/// A file system of its own in memory, until this value goes.
#[derive(Debug)]
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Result<Self> {
        let at = tempfile::tempdir()?;
        let size = format!("size={DISK_BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tidegate-test"]);
        let mounted = workspace::output_of(mount.arg(at.path()));
        mounted.context("failed to mount a tmpfs")?;
        Ok(Self(at))
    }

    fn ballast(&self) -> PathBuf {
        self.0.path().join("ballast")
    }

    fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    /// Leaves no byte free.
    fn fill(&self) -> Result<()> {
        let mut ballast = File::create(self.ballast())?;
        for size in [1 << 20, 1 << 12] {
            let block = vec![1_u8; size];
            while ballast.write_all(&block).is_ok() {}
        }
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Processes of a failed test may still hold it.
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// A full disk under a node's log, of a follower and of the leader.
fn fill_disks(cluster: &mut Cluster, signals: &Signals) -> Result<Vec<SmallDisk>> {
    let mut disks = Vec::new();
    for leads in [false, true] {
        wait_for_progress(signals, 2)?;
        let node = cluster.follower()?;
        let code = cluster.terminate(node)?;
        ensure!(code == Some(0), "node {node} ended with {code:?}");
        let disk = SmallDisk::mount()?;
        cluster.move_data(node, &disk.data())?;
        cluster.launch(node)?;
        cluster.wait_for_voters(3)?;
        if leads {
            lead(cluster, node)?;
        }
        disk.fill()?;
        let code = cluster.wait_for_end(node)?;
        ensure!(code == Some(LOG_FAILED), "a full disk: {code:?}");
        ensure!(cluster.logs().contains("STORAGE_FULL"), "no reason is told");
        wait_for_progress(signals, 3)?;
        // With room again the node goes on where it stood.
        fs::remove_file(disk.ballast())?;
        cluster.launch(node)?;
        cluster.wait_for_voters(3)?;
        disks.push(disk);
    }
    Ok(disks)
}

/// Has a node lead: the others are asked to stop until it does.
fn lead(cluster: &mut Cluster, node: usize) -> Result<()> {
    for _ in 0..20 {
        let leader = cluster.leader()?;
        if leader == node {
            return Ok(());
        }
        cluster.terminate(leader)?;
        cluster.launch(leader)?;
        cluster.wait_for_voters(3)?;
    }
    anyhow::bail!("node {node} never leads")
}

fn cut_short(path: &Path) -> Result<()> {
    let log = OpenOptions::new().write(true).open(path)?;
    let length = log.metadata()?.len();
    Ok(log.set_len(length / 3 + 1_234)?)
}

/// A log that lacks its end, which nobody may believe.
fn tear_log(cluster: &mut Cluster, signals: &Signals) -> Result<()> {
    let node = cluster.follower()?;
    let old = cluster.node_id(node)?;
    cluster.kill(node)?;
    cut_short(&cluster.data(node)?.join(LOG))?;
    cluster.launch(node)?;
    let code = cluster.wait_for_end(node)?;
    ensure!(code != Some(0), "a torn log was taken");
    ensure!(cluster.logs().contains("CORRUPT"), "no reason is told");
    wait_for_progress(signals, 3)?;
    // Whoever has no log comes back as another.
    cluster.forget_data(node)?;
    cluster.launch(node)?;
    cluster.node_id(node)?;
    remove_node(&cluster.client((node + 1) % 3)?, old)?;
    cluster.wait_for_voters(3)?;
    wait_for_progress(signals, 3).map(drop)
}

#[test]
fn faults_31_and_32_full_disks_and_a_torn_log() -> Result<()> {
    if reran_with_mount_permission(
        "cluster::node_disks::faults_31_and_32_full_disks_and_a_torn_log",
    )? {
        return Ok(());
    }
    // The processes end before their disks.
    let mut disks = Vec::new();
    let mut cluster = Cluster::start(3)?;
    cluster.client(0)?.create(&ledger::spec())?;
    let nodes: Vec<String> = (0..3).map(|n| cluster.endpoints_from(n)).collect();
    let directory = cluster.directory().to_owned();
    let streamed = ledger::beside(nodes, directory, |signals| {
        disks = fill_disks(&mut cluster, signals)?;
        tear_log(&mut cluster, signals)
    });
    let acknowledged = streamed.with_context(|| cluster.logs())?;
    ledger::check(&cluster.client(2)?, &acknowledged).with_context(|| cluster.logs())
}
