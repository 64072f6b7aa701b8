"""The identity of a write, which stays the same when Spark repeats it."""

from dataclasses import dataclass


@dataclass(frozen=True)
class WriteId:
    """A batch write, or the micro-batch `number` of the query `source`."""

    source: str
    number: int | None = None

    @classmethod
    def of_query(cls, query_id: str, name: str | None, number: int) -> "WriteId":
        """Spark stores the query id in the checkpoint, so the id changes when the batch numbers restart."""
        return cls(f"spark-{query_id}-{name}" if name else f"spark-{query_id}", number)

    @property
    def batch_id(self) -> str:
        return self.source if self.number is None else f"{self.source}-{self.number}"

    def distance_to(self, batch_id: str) -> int | None:
        """How many micro-batches later another batch is, or None if it belongs to another writer."""
        if self.number is None:
            return 0 if batch_id == self.source else None
        source, _, number = batch_id.rpartition("-")
        return int(number) - self.number if source == self.source and number.isdecimal() else None
