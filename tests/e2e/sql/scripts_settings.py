"""Settings and table properties that change rows."""

EVOLVES = "SET spark.databricks.delta.schema.autoMerge.enabled = true"
MERGE = "MERGE WITH SCHEMA EVOLUTION INTO t USING ({}) s ON t.id = s.id WHEN NOT MATCHED THEN INSERT *"
WIDER = "SELECT 2 AS id, CAST(2.755 AS DECIMAL(12, 3)) AS price, named_struct('n', CAST(2.75 AS DOUBLE)) AS part"


def table(widens: str) -> str:
    return (
        f"CREATE TABLE t USING delta TBLPROPERTIES (delta.enableTypeWidening = {widens}) AS "
        "SELECT 1 AS id, CAST(1.5 AS DECIMAL(5, 2)) AS price, named_struct('n', 1) AS part"
    )


SCRIPTS = {
    "merge_widens": [table("true"), MERGE.format(WIDER)],
    "merge_without_the_property": [table("false"), MERGE.format(WIDER)],
    "insert_widens": [table("true"), EVOLVES, f"INSERT INTO t {WIDER}"],
    "insert_without_evolution": [table("true"), f"INSERT INTO t {WIDER}"],
    "comma_before_a_join": [
        """CREATE TABLE t USING delta AS SELECT
            (SELECT count(*) FROM range(2) a, range(1) b RIGHT JOIN range(3) c ON b.id = c.id) AS right_join,
            (SELECT count(*) FROM range(2) a, range(1, 4) b FULL JOIN range(3) c ON b.id = c.id) AS full_join,
            (SELECT count(*) FROM range(2) a, range(3) b LEFT JOIN range(1) c ON a.id = c.id) AS earlier_column,
            (SELECT count(*) FROM range(2) a, (range(1) b RIGHT JOIN range(3) c ON b.id = c.id)) AS parenthesized,
            (SELECT count(*) FROM range(2) a, range(1) b RIGHT JOIN range(3) c ON b.id = c.id, range(2) d) AS later,
            (SELECT count(*) FROM (SELECT 1 x) a, (SELECT 2 y) b NATURAL JOIN (SELECT 2 x, 2 y) c) AS natural_join"""
    ],
    "accepted_values": [
        "SET spark.sql.ansi.relationPrecedence = false",
        "SET spark.sql.json.enableExactStringParsing = true",
        "SET spark.sql.legacy.charVarcharAsString = true",
        "SET spark.sql.legacy.timeParserPolicy = CORRECTED",
        "SET spark.sql.chunkBase64String.enabled = true",
        "SET spark.sql.decimalOperations.allowPrecisionLoss = true",
        """CREATE TABLE t USING delta AS SELECT
            (SELECT count(*) FROM range(2) a, range(1) b RIGHT JOIN range(3) c ON b.id = c.id) AS joined,
            from_json('{"a": 1.10}', 'a STRING').a AS parsed,
            CAST('a' AS CHAR(3)) = 'a  ' AS padded,
            to_date('03/01/87', 'MM/dd/yy') AS day,
            length(base64(CAST(repeat('a', 100) AS BINARY))) AS encoded,
            CAST(1 AS DECIMAL(38, 18)) / CAST(3 AS DECIMAL(38, 18)) AS third""",
    ],
}
