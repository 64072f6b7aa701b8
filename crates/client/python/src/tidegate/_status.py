"""The cluster's members and its protocol."""

from dataclasses import dataclass, field
from typing import Any

from ._client import Client
from ._errors import TidegateError
from ._job_results import optional


@dataclass(frozen=True)
class NodeStatus:
    """A member. `protocol` is the latest that it supports; it and `program_version` are None if they are unknown."""

    node_id: int
    endpoint: str
    roles: list[str]
    state: str
    program_version: str | None
    protocol: int | None


@dataclass(frozen=True)
class ClusterWarning:
    """A fault of the node at `endpoint`, such as a `BROKEN_LINK` to it."""

    code: str
    endpoint: str
    message: str
    hint: str


@dataclass(frozen=True)
class ClusterStatus:
    """The cluster as node `node_id` sees it. `protocol` is the active one.

    `failure_tolerance` is how many more voters may fail, or None if the leader does not report it.
    """

    cluster_id: str
    node_id: int
    leader_node_id: int | None
    program_version: str
    protocol: int
    nodes: list[NodeStatus]
    problems: list[str]
    failure_tolerance: int | None = None
    warnings: list[ClusterWarning] = field(default_factory=list)


@dataclass(frozen=True)
class ClusterUpgrade:
    """The active cluster protocol before and after an upgrade."""

    previous_protocol: int
    protocol: int


class StatusClient(Client):
    """The calls that a rolling upgrade needs."""

    def cluster_status(self) -> ClusterStatus:
        """Returns the members with their releases, and the active cluster protocol."""
        status = self._first_ready_status()
        nodes = [
            NodeStatus(
                node_id=node.node_id,
                endpoint=node.endpoint,
                roles=list(node.roles),
                state=node.state,
                program_version=node.program_version or None,
                protocol=node.protocol or None,
            )
            for node in status.nodes
        ]
        return ClusterStatus(
            cluster_id=status.cluster_id,
            node_id=status.node_id,
            leader_node_id=optional(status, "leader_node_id"),
            program_version=status.program_version,
            protocol=status.protocol,
            nodes=nodes,
            problems=list(status.problems),
            failure_tolerance=optional(status, "failure_tolerance"),
            warnings=[
                ClusterWarning(warning.code, warning.endpoint, warning.message, warning.hint)
                for warning in status.warnings
            ],
        )

    def _first_ready_status(self) -> Any:
        """If no node is ready, the first response says why."""
        first = self._cluster.call("ClusterService", "GetClusterStatus")
        for node in self._cluster.other_nodes() if first.problems else []:
            try:
                status = node.call("ClusterService", "GetClusterStatus")
            except TidegateError:
                continue
            if not status.problems:
                return status
        return first

    def upgrade_cluster(self) -> ClusterUpgrade:
        """Activates the latest cluster protocol, once every node supports it. No node can go back afterwards."""
        response = self._cluster.call("ClusterService", "UpgradeCluster")
        return ClusterUpgrade(response.previous_protocol, response.protocol)
