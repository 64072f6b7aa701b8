//! Random links stay cut: a connected majority commits meanwhile, and nothing that was acknowledged is lost.

use std::time::Duration;

use openraft::type_config::TypeConfigExt;

use super::support::{Group, grant, granted, insist, until};
use crate::links::tests::{LinkMatrix, Mesh};
use crate::links::{RoleChange, Roster};
use crate::metadata::consensus::Consensus;
use crate::metadata::replicated::Member;
use crate::metadata::replicated::transport::memory::LinkFault;
use crate::metadata::replicated::types::Types;
use crate::metadata::{Entry, NodeId};

fn member(group: &Group, node: NodeId) -> &Member {
    group
        .members()
        .find(|(_, member)| member.node() == node)
        .unwrap()
        .1
}

/// Exchanges reports and applies the changes, until it is dropped.
async fn follow_reports(group: &Group, mesh: &Mesh) {
    loop {
        let changes = mesh.round(|node| {
            let member = member(group, node);
            Roster::new(&member.status(), &member.state())
        });
        for (node, change) in changes {
            let leader = member(group, node);
            // A later round repeats a change that has failed.
            let _ = match change {
                RoleChange::Transfer(to) => leader.transfer_leadership(to).await,
                RoleChange::Presence(entry) => {
                    leader.propose(Entry::SetPresence(entry)).await.map(drop)
                }
            };
        }
        Types::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_majority_commits_while_random_links_stay_cut() {
    let group = Group::of(3, |options| options.timeout = Duration::from_secs(2)).await;
    let mut acknowledged: Vec<u64> = Vec::new();
    for seed in 0..7 {
        // The leader is outside the majority, so that the cuts affect it.
        let leader = group.leader().await;
        let voters = [0, 1, 2].map(|step| group.member((leader + step) % 3).node());
        let mut mesh = Mesh::new(LinkMatrix {
            voters: voters.to_vec(),
            workers: vec![NodeId(1), NodeId(2)],
            ..LinkMatrix::default()
        });
        mesh.matrix
            .cut_randomly(seed, &[voters[1], voters[2], NodeId(2)]);
        for (from, to) in &mesh.matrix.cuts {
            group.network.set_fault(*from, *to, Some(LinkFault::Cut));
        }
        let clients = async {
            for node in &voters[1..] {
                let coordinator = member(&group, *node);
                until(&format!("seed {seed}: a job can run"), || {
                    let leader = coordinator.status().leader?;
                    let holds = |verdict| mesh.records[node].holds(verdict);
                    let is_present = !coordinator.state().absent.contains_key(node);
                    (is_present && mesh.matrix.commits(*node, leader, holds)).then_some(())
                })
                .await;
                let entry = grant(1 + acknowledged.len() as u64);
                acknowledged.push(insist(coordinator, entry).await.index);
            }
        };
        tokio::select! {
            () = Box::pin(follow_reports(&group, &mesh)) => {}
            () = Box::pin(clients) => {}
        }
        group.network.heal();
        group.agree().await;
    }
    for (number, index) in (1..).zip(acknowledged) {
        // An earlier try with an unknown outcome may have been applied afterwards.
        assert!(granted(group.member(0), number) >= Some(index));
    }
}
