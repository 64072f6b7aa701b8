//! The Raft messages whose JSON differs from openraft's own. Nodes of different releases exchange them during an upgrade.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::metadata::replicated::types::{LogId, Types, Vote};

/// A follower's response to log entries.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// It has all entries of the request.
    Success,
    /// It has the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// It lacks the entry that precedes them.
    Conflict,
    /// It follows a later leader.
    HigherVote(Vote),
}

impl AppendResponse {
    /// The response to a request that ended with the entry `last`.
    pub(super) fn new(result: AppendResult<Types>, last: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted == last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// The result of a request with the entries after `previous` up to `last`. None for a conflict at the start of the
    /// log, which no follower can report.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<Types>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => Err(AppendError::Conflict {
                log_id: previous?,
                hint: None,
            }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VoteMessage {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The vote of the leader that has handed over to the candidate, so that voters need not wait for the end of its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leadership_transfer_from: Option<Vote>,
}

impl VoteMessage {
    pub(super) fn new(request: &VoteRequest<Types>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer_from: request.leadership_transfer_from,
        }
    }

    pub(super) fn into_request(self) -> VoteRequest<Types> {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: self.leadership_transfer_from,
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteResponse,
    };
    use serde::de::DeserializeOwned;
    use serde_json::{Value, from_value, json, to_value};

    use super::super::snapshot_stream::SnapshotHeader;
    use super::*;

    // The JSON in these tests is that of release 0.6.0, by the serde definitions of openraft 0.10.0-alpha.37.
    fn vote(term: u64) -> Value {
        json!({"leader_id": {"term": term, "node_id": 7}, "committed": true})
    }

    fn log_id(index: u64) -> Value {
        json!({"leader_id": {"term": 3, "node_id": 7}, "index": index})
    }

    fn assert_unchanged<T: Serialize + DeserializeOwned>(released: &Value) {
        let parsed: T = from_value(released.clone()).unwrap();
        assert_eq!(to_value(parsed).unwrap(), *released);
    }

    #[test]
    fn messages_and_entries_keep_their_released_json() {
        let membership =
            json!({"configs": [[7]], "nodes": {"7": {"endpoint": "a"}, "8": {"endpoint": "b"}}});
        assert_unchanged::<AppendEntriesRequest<Types>>(&json!({
            "vote": vote(3),
            "prev_log_id": log_id(4),
            "entries": [
                {"log_id": log_id(5), "payload": "Blank"},
                {"log_id": log_id(6), "payload": {"Membership": membership}},
            ],
            "leader_commit": log_id(4),
        }));
        for response in [
            json!("Success"),
            json!({"PartialSuccess": log_id(5)}),
            json!("Conflict"),
            json!({"HigherVote": vote(4)}),
        ] {
            assert_unchanged::<AppendResponse>(&response);
        }
        assert_unchanged::<VoteMessage>(&json!({"vote": vote(4), "last_log_id": log_id(6)}));
        assert_unchanged::<VoteResponse<Types>>(
            &json!({"vote": vote(4), "vote_granted": true, "last_log_id": null}),
        );
        assert_unchanged::<TransferLeaderRequest<Types>>(
            &json!({"from_leader": vote(3), "to_node_id": 8, "last_log_id": log_id(6)}),
        );
        for response in [
            json!({"Ok": null}),
            json!({"Err": {"VoteChanged": {"expected": vote(3), "actual": vote(4)}}}),
            json!({"Err": {"LogNotFlushed": {"expected": log_id(6), "actual": log_id(5)}}}),
        ] {
            assert_unchanged::<TransferLeaderResponse<Types>>(&response);
        }
        assert_unchanged::<SnapshotHeader>(&json!({
            "vote": vote(3),
            "meta": {
                "last_log_id": log_id(6),
                "last_membership": {"log_id": log_id(6), "membership": membership},
                "snapshot_id": "",
            },
        }));
        assert_unchanged::<SnapshotResponse<Types>>(&json!({"vote": vote(3)}));
    }

    #[test]
    fn a_handover_names_its_leader() {
        let message =
            json!({"vote": vote(4), "last_log_id": null, "leadership_transfer_from": vote(3)});
        let request = from_value::<VoteMessage>(message.clone())
            .unwrap()
            .into_request();

        assert_eq!(
            request.leadership_transfer_from,
            Some(from_value(vote(3)).unwrap())
        );
        assert_eq!(to_value(VoteMessage::new(&request)).unwrap(), message);
    }

    #[test]
    fn a_response_restores_the_result_from_its_request() {
        let [previous, middle, last] = [4, 5, 6].map(|index| from_value(log_id(index)).unwrap());
        let conflict = AppendError::Conflict {
            log_id: previous,
            hint: None,
        };
        let higher = AppendError::HigherVote(from_value(vote(4)).unwrap());
        for result in [Ok(Some(last)), Ok(Some(middle)), Err(conflict), Err(higher)] {
            let response = AppendResponse::new(result.clone(), Some(last));
            assert_eq!(
                response.into_result(Some(previous), Some(last)),
                Some(result)
            );
        }
        assert_eq!(AppendResponse::Conflict.into_result(None, None), None);
    }
}
