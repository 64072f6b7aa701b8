//! Members come and go; an id never comes back.

use std::collections::BTreeSet;

use openraft::ChangeMembers;
use tidegate_change::Code;

use super::support::{Group, PATIENCE, grant, granted, insist, settled, until};
use crate::metadata::NodeId;
use crate::metadata::replicated::transport::memory::LinkFault;
use crate::metadata::replicated::transport::{Address, Request};
use crate::metadata::replicated::{Member, NewDirectory, Peer};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_follows_and_gets_a_vote() {
    let mut group = Group::found(|_| {}).await;
    insist(group.member(0), grant(1)).await;
    let new = group.join().await;
    let node = group.member(new).node();
    assert_eq!(group.member(new).cluster(), None);
    let member = group.member(0);
    settled(async || member.add_learner(node, Peer::default()).await)
        .await
        .unwrap();
    group.agree().await;
    assert_eq!(group.member(new).cluster(), group.member(0).cluster());
    let learner = |group: &Group| {
        let status = group.member(0).status();
        let learner = status.members.iter().find(|m| m.node == node).unwrap();
        learner.is_voter
    };
    assert!(!learner(&group));
    group
        .change(async |leader| leader.promote(node, PATIENCE).await)
        .await
        .unwrap();
    assert!(learner(&group));
    // A learner that restarts is still of this group.
    group.end(new);
    group.start(new).await;
    assert_eq!(group.member(new).cluster(), group.member(0).cluster());
    group.agree().await;
    let error = group
        .change(async |leader| leader.promote(NodeId(7), PATIENCE).await)
        .await;
    assert_eq!(error.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_never_comes_back() {
    let mut group = Group::of(3, |_| {}).await;
    let leader = group.leader().await;
    let gone = (leader + 1) % 3;
    let id = group.member(gone).node();
    let remove = async |leader: &Member| leader.remove(id).await;
    group.change(remove).await.unwrap();
    assert!(group.member(leader).state().removed.contains(&id));
    let again = group
        .change(async |leader| leader.add_learner(id, Peer::default()).await)
        .await;
    assert_eq!(again.unwrap_err().code(), Code::Fenced);
    let twice = group.change(remove).await;
    assert_eq!(twice.unwrap_err().code(), Code::NotFound);
    let address = Address {
        cluster: group.member(leader).cluster().unwrap(),
        from: id,
        to: group.member(leader).node(),
        protocol: crate::format::PROTOCOL,
    };
    let entry = bytes::Bytes::from(serde_json::to_vec(&grant(9)).unwrap());
    for request in [Request::Propose(entry), Request::ReadIndex] {
        let refused = group.member(leader).inbox().answer(address, request).await;
        assert_eq!(refused.unwrap_err().error.code(), Code::Fenced);
    }
    assert_eq!(granted(group.member(leader), 9), None);
    group.end(gone);
    // Its place is taken by a new id, and the group goes on with two of three while that one comes.
    let new = group.join().await;
    let fresh = group.member(new).node();
    assert_ne!(fresh, id);
    group.add_voter(fresh).await;
    insist(group.member(leader), grant(2)).await;
    group.agree().await;
    assert!(group.member(new).state().removed.contains(&id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_removed_hands_over() {
    let mut group = Group::of(3, |_| {}).await;
    let leader = group.leader().await;
    let id = group.member(leader).node();
    let removing = async || group.member(leader).remove(id).await;
    settled(removing).await.unwrap();
    let heir = group.leader_but(Some(leader)).await;
    insist(group.member(heir), grant(1)).await;
    assert!(group.member(heir).state().removed.contains(&id));
    group.end(leader);
    group.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_cannot_be_removed() {
    let group = Group::found(|_| {}).await;
    let member = group.member(0);
    let removed = member.remove(member.node()).await;
    assert_eq!(removed.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_directory_is_a_new_node() {
    let mut group = Group::of(3, |_| {}).await;
    let leader = group.leader().await;
    let emptied = (leader + 1) % 3;
    let id = group.member(emptied).node();
    group.end(emptied);
    std::fs::remove_dir_all(group.path(emptied)).unwrap();
    group.start(emptied).await;
    assert_ne!(
        group.member(emptied).node(),
        id,
        "the old id is gone with the directory"
    );
    assert_eq!(group.member(emptied).cluster(), None);
    // Nobody calls it, so it takes no part; the others go on.
    insist(group.member(leader), grant(1)).await;
    assert_eq!(group.member(emptied).state().last_applied, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_replacement_the_group_survives_another_failure() {
    let mut group = Group::of(3, |_| {}).await;
    let lost = group.member(2).node();
    group.end(2);
    let new = group.join().await;
    let successor = group.member(new).node();
    // A node that lost its disk again while it was a learner.
    let stray = NodeId(7);
    for node in [stray, successor] {
        let add = async |leader: &Member| leader.add_learner(node, Peer::default()).await;
        group.change(add).await.unwrap();
    }
    let predecessors = BTreeSet::from([lost, stray]);
    let replace = async |leader: &Member| {
        leader.finish_change().await?;
        leader
            .replace(predecessors.clone(), successor, PATIENCE)
            .await
    };
    group.change(replace).await.unwrap();
    group.agree().await;
    group.end(0);
    insist(group.member(new), grant(1)).await;
    assert_eq!(group.member(new).status().voters_count(), 3);
    assert_eq!(group.member(new).state().removed, predecessors);
}

#[tokio::test]
async fn a_node_that_is_told_its_group_joins_no_other() {
    let mut group = Group::found(|_| {}).await;
    let other = Group::found(|_| {}).await;
    let cluster = other.member(0).cluster();
    group.options.new_directory = NewDirectory::Join { cluster };
    let dir = super::support::directory();
    let member = Member::open(dir.path(), &group.options).await.unwrap();
    let address = Address {
        cluster: group.member(0).cluster().unwrap(),
        from: group.member(0).node(),
        to: member.node(),
        protocol: crate::format::PROTOCOL,
    };
    let refused = member.inbox().answer(address, Request::ReadIndex).await;
    assert_eq!(refused.unwrap_err().error.code(), Code::InvalidArgument);
    assert_eq!(member.cluster(), cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_moves_to_another_address() {
    let group = Group::of(2, |_| {}).await;
    let moved = group.member(1).node();
    let peer = Peer::at("http://elsewhere:1");
    let move_to = async |node| {
        group
            .change(async |leader| leader.move_member(node, peer.clone()).await)
            .await
    };
    move_to(moved).await.unwrap();
    insist(group.member(0), grant(1)).await;
    group.agree().await;
    for (_, member) in group.members() {
        let status = member.status();
        let found = status.members.iter().find(|m| m.node == moved).unwrap();
        assert_eq!((&found.peer, found.is_voter), (&peer, true));
    }
    let nobody = move_to(NodeId(7)).await;
    assert_eq!(nobody.unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_its_leader_left_half_done_is_ended() {
    let mut group = Group::of(5, |_| {}).await;
    let leader = group.leader().await;
    // The removal of one voter would take a single step.
    let removed = [1, 2].map(|step| (leader + step) % 5);
    let gone = removed.map(|number| group.member(number).node());
    let node = group.member(leader).node();
    let others: Vec<usize> = (0..5).filter(|number| *number != leader).collect();
    // The others hear of the first step, and their leader does not hear that they did.
    for other in &others {
        let other = group.member(*other).node();
        let fault = Some(LinkFault::LoseAnswers);
        group.network.set_fault(node, other, fault);
    }
    let raft = group.member(leader).raft.clone();
    let removal = ChangeMembers::RemoveVoters(BTreeSet::from(gone));
    let change = tokio::spawn(async move { raft.change_membership(removal, false).await });
    until("the others hear of the change", || {
        let hears = |other: &usize| group.member(*other).status().is_changing;
        others.iter().all(hears).then_some(())
    })
    .await;
    group.end(leader);
    change.abort();
    group.network.heal();
    group
        .change(async |leader| leader.finish_change().await)
        .await
        .unwrap();
    for number in removed {
        group.end(number);
    }
    let heir = group.leader().await;
    let status = group.member(heir).status();
    assert!(!status.is_changing, "{status:?}");
    assert!(
        gone.iter().all(|node| status.member(*node).is_none()),
        "{status:?}"
    );
}
