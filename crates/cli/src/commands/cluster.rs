//! `tidegate cluster …`

use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use tidegate_change::{Code, Error, Result};
use tidegate_client::v1;
use tidegate_query::output::{OutputFormat, align};

use super::apply::span;
use crate::context::Context;
use crate::render;

/// What can be done with a cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// List the nodes and the warnings about them. Exits with 4 if there is no quorum or the lake is unreachable.
    Status,
    /// Add a metadata node.
    Add(AddArguments),
    /// Permanently remove a metadata node, or forget a stopped worker or compute node.
    Remove(NodeArguments),
    /// Stop assigning work and pipelines to a node, so that it can be shut down.
    Drain(DrainArguments),
    /// Finish a rolling upgrade: activate the latest cluster protocol. No node can go back afterwards.
    Upgrade,
}

/// Arguments of `add`.
#[derive(Debug, Args)]
pub(crate) struct AddArguments {
    /// The node's id.
    node_id: u64,
    /// The node's URL, such as http://HOST:PORT.
    address: String,
}

/// Arguments of commands that take a node.
#[derive(Debug, Args)]
pub(crate) struct NodeArguments {
    /// The node's id.
    node_id: u64,
}

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArguments {
    /// The node's id.
    node_id: u64,
    /// Return when the jobs and tasks that are running on the node have finished.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, such as 30s or 5m; the node stays drained.
    #[arg(long, value_name = "DURATION", value_parser = span, requires = "wait")]
    timeout: Option<Duration>,
}

/// What `status` prints.
#[derive(Debug, Serialize)]
struct Status {
    cluster_id: String,
    node_id: u64,
    leader_node_id: Option<u64>,
    term: u64,
    applied_index: u64,
    placement_epoch: u64,
    program_version: String,
    protocol: u32,
    nodes: Vec<Node>,
    problems: Vec<String>,
    failure_tolerance: Option<u32>,
    warnings: Vec<ClusterWarning>,
}

#[derive(Debug, Serialize)]
struct ClusterWarning {
    code: String,
    endpoint: String,
    message: String,
    hint: String,
}

#[derive(Debug, Serialize)]
struct Node {
    node_id: u64,
    endpoint: String,
    roles: Vec<String>,
    state: String,
    epoch: u64,
    program_version: String,
    protocol: u32,
    jobs: Option<u32>,
    fault: Option<String>,
}

/// What `upgrade` prints.
#[derive(Debug, Serialize)]
struct Upgraded {
    previous_protocol: u32,
    protocol: u32,
}

impl Status {
    fn of(answer: v1::GetClusterStatusResponse) -> Self {
        let node = |node: v1::Node| Node {
            node_id: node.node_id,
            endpoint: node.endpoint,
            roles: node.roles,
            state: node.state,
            epoch: node.epoch,
            program_version: node.program_version,
            protocol: node.protocol,
            jobs: node.jobs_count,
            fault: Some(node.fault).filter(|fault| !fault.is_empty()),
        };
        let warning = |warning: v1::ClusterWarning| ClusterWarning {
            code: warning.code,
            endpoint: warning.endpoint,
            message: warning.message,
            hint: warning.hint,
        };
        Self {
            cluster_id: answer.cluster_id,
            node_id: answer.node_id,
            leader_node_id: answer.leader_node_id,
            term: answer.term,
            applied_index: answer.applied_index,
            placement_epoch: answer.placement_epoch,
            program_version: answer.program_version,
            protocol: answer.protocol,
            nodes: answer.nodes.into_iter().map(node).collect(),
            problems: answer.problems,
            failure_tolerance: answer.failure_tolerance,
            warnings: answer.warnings.into_iter().map(warning).collect(),
        }
    }

    fn table(&self) -> String {
        let row = |node: &Node| {
            let leader = if self.leader_node_id == Some(node.node_id) {
                "leader, "
            } else {
                ""
            };
            let roles = format!("{leader}{}", node.roles.join(", "));
            vec![
                node.node_id.to_string(),
                node.endpoint.clone(),
                node.state.clone(),
                roles,
                node.program_version.clone(),
            ]
        };
        let header = ["node_id", "endpoint", "state", "roles", "version"].map(str::to_owned);
        let rows: Vec<_> = self.nodes.iter().map(row).collect();
        let health = if self.problems.is_empty() {
            "ready"
        } else {
            "not ready"
        };
        let upgrade = match self.nodes.iter().map(|node| node.protocol).min() {
            Some(latest) if latest > self.protocol => {
                format!(
                    "every node supports protocol {latest}; activate it with `tidegate cluster upgrade`\n"
                )
            }
            _ => String::new(),
        };
        let faults = self.nodes.iter().filter_map(|node| {
            let fault = node.fault.as_ref()?;
            Some(format!("tasks fail on node {}: {fault}\n", node.node_id))
        });
        let tolerance = self
            .failure_tolerance
            .filter(|_| self.nodes.len() > 1)
            .map(|count| match count {
                0 => "the quorum survives no further failure of a voter\n".to_owned(),
                1 => "the quorum survives the failure of 1 more voter\n".to_owned(),
                _ => format!("the quorum survives the failure of {count} more voters\n"),
            });
        let warnings = self.warnings.iter().map(|warning| {
            format!(
                "warning[{}]: {}\n  hint: {}\n",
                warning.code, warning.message, warning.hint
            )
        });
        let notes: String = faults.chain([upgrade]).collect();
        let mut footer: String = tolerance.into_iter().chain(warnings).collect();
        if !footer.is_empty() {
            footer.insert(0, '\n');
        }
        format!(
            "cluster {}: {health} (term {}, applied index {}, version {}, protocol {})\n{}\n{}{footer}",
            self.cluster_id,
            self.term,
            self.applied_index,
            self.program_version,
            self.protocol,
            notes,
            align(&header, &rows, &[])
        )
    }
}

/// Prints the status, and then fails if the node is not ready.
fn report(context: &Context, status: &Status) -> Result<()> {
    if context.format == OutputFormat::Table {
        let mut output = context.output();
        let written = output
            .write_all(status.table().as_bytes())
            .and_then(|()| output.flush());
        written.map_err(|e| Error::io("output", e))?;
    } else {
        render::object(context, status)?;
    }
    if status.problems.is_empty() {
        return Ok(());
    }
    let message = format!(
        "node {} is not ready: {}",
        status.node_id,
        status.problems.join("; ")
    );
    Err(Error::new(Code::Unavailable, message))
}

pub(crate) async fn run(context: &Context, noun: Noun) -> Result<()> {
    let client = context.require_cluster("cluster")?;
    match noun {
        Noun::Status => {
            let status = client.cluster_status().await?;
            report(context, &Status::of(status))
        }
        Noun::Add(arguments) => {
            client
                .add_node(arguments.node_id, &arguments.address)
                .await?;
            context.say(&format!("added {}", arguments.node_id));
            Ok(())
        }
        Noun::Remove(arguments) => {
            client.remove_node(arguments.node_id).await?;
            context.say(&format!("removed {}", arguments.node_id));
            Ok(())
        }
        Noun::Upgrade => {
            let done = client.upgrade_cluster().await?;
            render::object(
                context,
                &Upgraded {
                    previous_protocol: done.previous_protocol,
                    protocol: done.protocol,
                },
            )
        }
        Noun::Drain(arguments) => {
            client.drain_node(arguments.node_id).await?;
            if arguments.wait {
                client
                    .wait_until_idle(arguments.node_id, arguments.timeout)
                    .await?;
            }
            context.say(&format!("drained {}", arguments.node_id));
            Ok(())
        }
    }
}
