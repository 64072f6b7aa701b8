"""The daily operations on pipelines and mirrors."""

import json
import warnings
from collections.abc import Sequence
from typing import Any

from ._client import Client, Spec, _names, _spec_text
from ._errors import TidegateWarning
from ._pipeline_results import (
    CleanResult,
    PipelineEvent,
    PipelineStatus,
    clean_from_message,
    error_of,
    event_from_message,
    status_from_message,
)


class PipelineClient(Client):
    """The calls behind `tidegate pipeline`."""

    def pipelines(self) -> list[str]:
        """Returns the names of the pipelines of the node or cluster, including paused ones and stopped mirrors."""
        return [pipeline.name for pipeline in self._pipeline_call("ListPipelines").pipelines]

    def create_pipeline(self, spec: Spec, *, replace: bool = False) -> PipelineStatus:
        """Stores and starts a pipeline from a dict, YAML text or a file. The node resolves its secrets and paths."""
        return status_from_message(self._pipeline_call("CreatePipeline", spec=_spec_text(spec), replace=replace))

    def pipeline_status(self, name: str) -> PipelineStatus:
        """Returns the state, lag, warnings and latest verification of each table."""
        return status_from_message(self._pipeline_call("GetPipeline", name=name))

    def pipeline_events(self, name: str) -> list[PipelineEvent]:
        """Returns the recent events, oldest first."""
        return [event_from_message(event) for event in self._pipeline_call("ListPipelineEvents", name=name).events]

    def pipeline_definition(self, name: str) -> dict[str, Any]:
        """Returns the pipeline file, without secrets."""
        return dict(json.loads(self._pipeline_call("GetPipelineDefinition", name=name).spec))

    def pause_pipeline(self, name: str) -> PipelineStatus:
        """Pauses a stored pipeline. PostgreSQL retains WAL for a paused mirror."""
        return status_from_message(self._pipeline_call("PausePipeline", name=name))

    def resume_pipeline(self, name: str) -> PipelineStatus:
        """Resumes a stored pipeline, and retries its failed tables now."""
        return status_from_message(self._pipeline_call("ResumePipeline", name=name))

    def select_tables(self, name: str, *, add: Sequence[str] = (), exclude: Sequence[str] = ()) -> None:
        """Adds source tables to a stored mirror or excludes them, each as `schema.table`. Targets keep their rows."""
        self._pipeline_call("SelectPipelineTables", name=name, add=_names(add), exclude=_names(exclude))

    def recopy_pipeline(self, name: str, *, table: str | None = None, source: str | None = None) -> list[str]:
        """Makes a mirror copy one target, one source table or all tables again. Returns the targets without waiting."""
        response = self._pipeline_call(
            "SeekPipeline", name=name, to="copy", table=table, topic=source, idempotent=False
        )
        _report_warnings([move.warning for move in response.moves])
        return sorted({move.table for move in response.moves})

    def request_verification(self, name: str, *, table: str | None = None) -> None:
        """Makes a running mirror compare one table or all with the source. `pipeline_status` later has the results."""
        self._pipeline_call("RequestPipelineVerification", name=name, table=table)

    def clean_pipeline(self, name: str, *, dry_run: bool = False, keep_files: bool = False) -> CleanResult:
        """Acknowledges the warnings of a pipeline and its tables, and drops its retired tables.

        Their files are deleted unless `keep_files` is set. If a table fails, the others are cleaned before it raises.
        """
        response = self._pipeline_call(
            "CleanPipeline", name=name, dry_run=dry_run, keep_files=keep_files, idempotent=dry_run
        )
        _report_warnings([table.dependents_warning for table in response.tables])
        for table in response.tables:
            if error := error_of(table):
                raise error
        return clean_from_message(response)

    def drop_pipeline(self, name: str, *, force: bool = False) -> None:
        """Removes a pipeline and its replication slot. Its tables are kept.

        `force` drops a mirror whose database is unreachable.
        """
        self._pipeline_call("DropPipeline", name=name, force=force, idempotent=False)

    def _pipeline_call(self, method: str, /, **fields: Any) -> Any:
        return self._cluster.call("PipelineService", method, **fields)


def _report_warnings(messages: Sequence[str]) -> None:
    for message in filter(None, messages):
        warnings.warn(message, TidegateWarning, stacklevel=3)
