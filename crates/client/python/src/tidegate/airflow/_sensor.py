"""The sensor that waits for a table."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

from . import _lineage
from ._failures import no_futile_retries
from ._hook import TidegateHook
from ._sdk import BaseSensorOperator, TaskDeferred
from ._settings import connect_with
from ._table_goal import TableGoal
from ._triggers import TidegateTableTrigger


class TidegateTableSensor(BaseSensorOperator):  # type: ignore[misc]
    """Waits until a table exists and meets every given condition, and pushes its version and watermark to XCom.

    `current` waits until a materialized view has all changes of its inputs. With `deferrable`, the triggerer waits.
    """

    template_fields: Sequence[str] = ("table", "min_version", "min_watermark", "conn_id")

    def __init__(
        self,
        *,
        table: str,
        min_version: int | str | None = None,
        min_watermark: float | Decimal | date | str | None = None,
        current: bool = False,
        conn_id: str = "tidegate_default",
        deferrable: bool = True,
        poke_interval: float | timedelta = 15,
        **kwargs: Any,
    ) -> None:
        super().__init__(poke_interval=poke_interval, **kwargs)
        self.table = table
        self.min_version = min_version
        self.min_watermark = min_watermark
        self.current = current
        self.conn_id = conn_id
        self.deferrable = deferrable
        self._xcom: dict[str, Any] | None = None

    def poke(self, context: Mapping[str, Any]) -> bool:
        with no_futile_retries(), connect_with(TidegateHook.get_connection(self.conn_id)) as connection:
            progress = self._goal().check(connection)

        if progress.missing is None:
            self._xcom = progress.as_xcom()
            return True
        self.log.info("table %s: %s", self.table, progress.missing)

        # Deferring here leaves the base class to handle the errors of the first poke, as `soft_fail` asks.
        if self.deferrable and not self.reschedule:
            trigger = TidegateTableTrigger(self.conn_id, asdict(self._goal()), self.poke_interval)
            raise TaskDeferred(trigger=trigger, method_name="execute_complete", timeout=timedelta(seconds=self.timeout))
        return False

    def execute(self, context: Mapping[str, Any]) -> dict[str, Any] | None:
        super().execute(context)
        return self._xcom

    def execute_complete(self, context: Mapping[str, Any], event: Mapping[str, Any]) -> dict[str, Any]:
        return dict(event)

    def get_openlineage_facets_on_start(self) -> Any:
        settings = TidegateHook.get_connection(self.conn_id)
        return _lineage.operator_lineage(_lineage.table_datasets(settings, [self.table]), [])

    def _goal(self) -> TableGoal:
        version = None if self.min_version is None else int(self.min_version)
        watermark = None if self.min_watermark is None else str(self.min_watermark)
        return TableGoal(self.table, version, watermark, self.current)
