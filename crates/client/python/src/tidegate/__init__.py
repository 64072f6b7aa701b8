"""Apply change events to Delta Lake tables through Tidegate. Start with `connect`."""

from . import spark as spark
from ._connection import Connection, connect
from ._cursor import Cursor
from ._dbapi import *  # noqa: F403 (not in __all__, where Warning would hide the built-in class)
from ._errors import TidegateError, TidegateWarning
from ._job_results import AlterResult, BatchProgress, ExportResult, OptimizeResult, VacuumResult, VerifyResult
from ._jobs import Job
from ._keys import KeyRows
from ._parameters import sql_literal
from ._pipeline_results import CleanResult, PipelineEvent, PipelineStatus, PipelineTable, SourceTable, Verification
from ._results import (
    Batch,
    BatchResult,
    BatchWarning,
    ExpectationCounts,
    KeyRangeInfo,
    PipelineVersions,
    StorageUsage,
    TableInfo,
    TableSource,
    TableVersion,
    ViewStatus,
)
from ._statements import col, expr, struct
from ._status import ClusterStatus, ClusterUpgrade, ClusterWarning, NodeStatus

__all__ = [
    "AlterResult",
    "Batch",
    "BatchProgress",
    "BatchResult",
    "BatchWarning",
    "CleanResult",
    "ClusterStatus",
    "ClusterUpgrade",
    "ClusterWarning",
    "Connection",
    "Cursor",
    "ExpectationCounts",
    "ExportResult",
    "Job",
    "KeyRangeInfo",
    "KeyRows",
    "NodeStatus",
    "OptimizeResult",
    "PipelineEvent",
    "PipelineStatus",
    "PipelineTable",
    "PipelineVersions",
    "SourceTable",
    "StorageUsage",
    "TableInfo",
    "TableSource",
    "TableVersion",
    "TidegateError",
    "TidegateWarning",
    "VacuumResult",
    "Verification",
    "VerifyResult",
    "ViewStatus",
    "col",
    "connect",
    "expr",
    "sql_literal",
    "struct",
]
