//! What the nodes of a cluster say of it, and waiting until they say what a test needs.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tidegate_change::clock::{Clock, SystemClock};

use super::{Cluster, LOOK, PATIENCE};

impl Cluster {
    /// What a node says of the cluster; none while it does not answer.
    #[must_use]
    pub fn status(&self, number: usize) -> Option<Value> {
        let client = self.client(number).ok()?;
        // A node that is not ready prints its status too, with a non-zero exit code.
        let printed = client
            .output(&["cluster", "status", "-o", "json"])
            .ok()?
            .stdout;
        serde_json::from_slice(&printed).ok()
    }

    /// The number of the node that leads.
    ///
    /// # Errors
    /// When nobody does for too long.
    pub fn leader(&self) -> Result<usize> {
        let all: Vec<usize> = (0..self.processes.len()).collect();
        self.leader_among(&all)
    }

    /// The number of the node that leads, as one of these nodes sees it, and which is one of them: whoever is
    /// cut off from the others may go on to believe in an older one.
    ///
    /// # Errors
    /// When none of them does for too long.
    pub fn leader_among(&self, numbers: &[usize]) -> Result<usize> {
        self.wait_for_among(numbers, "a leader", |status| {
            let leader = status.get("leader_node_id")?.as_u64()?;
            let nodes = status.get("nodes")?.as_array()?;
            let found = nodes
                .iter()
                .find(|node| node.get("node_id").and_then(Value::as_u64) == Some(leader))?;
            let endpoint = found.get("endpoint")?.as_str()?.to_owned();
            let mut numbers = numbers.iter().copied();
            let number = numbers.find(|number| self.endpoint(*number) == endpoint)?;
            // What is told may be old.
            self.runs(number).then_some(number)
        })
    }

    /// The number of a metadata node that does not lead.
    ///
    /// # Errors
    /// When nobody leads, or there is no other node.
    pub fn follower(&self) -> Result<usize> {
        let leader = self.leader()?;
        let mut others = (0..self.peers.len()).filter(|number| *number != leader);
        others.next_back().context("there is no other node")
    }

    /// The greatest term that a node knows.
    ///
    /// # Errors
    /// When none answers for too long.
    pub fn term(&self) -> Result<u64> {
        let all = (0..self.peers.len()).filter(|number| self.runs(*number));
        let terms = all.filter_map(|number| self.status(number)?.get("term")?.as_u64());
        terms.max().context("no node tells its term")
    }

    /// The id that a node says it has.
    ///
    /// # Errors
    /// When it does not answer for too long.
    pub fn node_id(&self, number: usize) -> Result<u64> {
        self.wait_for("its id", |_| {
            let status = self.status(number)?;
            status.get("node_id")?.as_u64()
        })
    }

    /// Waits until so many nodes vote and live, and one of them leads.
    ///
    /// # Errors
    /// When it does not come to that; with what the nodes said.
    pub fn wait_for_voters(&self, voters_count: usize) -> Result<()> {
        self.wait_for("all voters", |status| {
            status.get("leader_node_id")?.as_u64()?;
            let nodes = status.get("nodes")?.as_array()?;
            let votes = |node: &&Value| {
                let roles = node.get("roles").and_then(Value::as_array);
                let is_voter = roles.is_some_and(|roles| roles.iter().any(|role| role == "voter"));
                is_voter && node.get("state").and_then(Value::as_str) == Some("live")
            };
            (nodes.iter().filter(votes).count() == voters_count).then_some(())
        })
    }

    /// The id of a worker.
    ///
    /// # Errors
    /// When it is not placed.
    pub fn worker_id(&self, number: usize) -> Result<u64> {
        let endpoint = self.endpoint(number).to_owned();
        self.wait_for("a worker", |status| {
            let mut nodes = status.get("nodes")?.as_array()?.iter();
            let is_it = |node: &&Value| {
                node.get("endpoint").and_then(Value::as_str) == Some(endpoint.as_str())
            };
            nodes.find(is_it)?.get("node_id")?.as_u64()
        })
    }

    /// Waits until so many workers take work.
    ///
    /// # Errors
    /// When it does not come to that; with what the nodes said.
    pub fn wait_for_workers(&self, workers_count: usize) -> Result<()> {
        self.wait_for("workers", |status| {
            let nodes = status.get("nodes")?.as_array()?;
            let works = |node: &&Value| {
                let roles = node.get("roles").and_then(Value::as_array);
                let is_worker =
                    roles.is_some_and(|roles| roles.iter().any(|role| role == "worker"));
                is_worker && node.get("state").and_then(Value::as_str) == Some("live")
            };
            (nodes.iter().filter(works).count() == workers_count).then_some(())
        })
    }

    pub(super) fn wait_for<T>(&self, what: &str, look: impl Fn(&Value) -> Option<T>) -> Result<T> {
        let all: Vec<usize> = (0..self.processes.len()).collect();
        self.wait_for_among(&all, what, look)
    }

    /// Asks these nodes in turn until one tells what is looked for.
    fn wait_for_among<T>(
        &self,
        numbers: &[usize],
        what: &str,
        look: impl Fn(&Value) -> Option<T>,
    ) -> Result<T> {
        let started_ns = SystemClock.monotonic_ns();
        for number in numbers.iter().copied().cycle() {
            if Duration::from_nanos(SystemClock.monotonic_ns() - started_ns) > PATIENCE {
                break;
            }
            let found = self
                .runs(number)
                .then(|| self.status(number))
                .flatten()
                .and_then(|status| look(&status));
            if let Some(found) = found {
                return Ok(found);
            }
            std::thread::sleep(LOOK);
        }
        bail!("in vain: {what}\n{}", self.logs())
    }
}
