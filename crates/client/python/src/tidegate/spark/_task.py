"""What a task knows about its streaming query. Spark gives a Python writer the query id in no other way."""


def query_id() -> str:
    return _local_property("sql.streaming.queryId")


def micro_batch_number() -> int:
    return int(_local_property("streaming.sql.batchId"))


def run_id() -> str:
    """Changes each time that the query is started."""
    return _local_property("spark.jobGroup.id")


def _local_property(name: str) -> str:
    from pyspark import TaskContext

    context = TaskContext.get()
    value: str | None = context.getLocalProperty(name) if context else None
    if not value:
        raise RuntimeError(f"expected a task of a streaming query, found one without the property {name}")
    return value
