"""Further SQL statements on TPC-H's tables. Each returns few rows, or has a query that checks its table."""

from dataclasses import dataclass


@dataclass
class TimedStatement:
    sql: str
    # DuckDB's spelling, if it differs.
    peer_sql: str = ""
    # What prepares each round, and the query that checks the result of a write.
    before: str = "SELECT 1"
    check: str = ""


COPY = """DROP TABLE IF EXISTS copy;
    CREATE TABLE copy (id BIGINT PRIMARY KEY, buyer BIGINT, price DECIMAL(25, 2), note STRING);
    INSERT INTO copy SELECT o_orderkey, o_custkey, o_totalprice, o_comment FROM orders WHERE o_orderkey % 10 > 0"""
COPY_CHECK = "SELECT count(*), sum(price), max(note) FROM copy"
DOCUMENTS = """(SELECT concat('{"id":', o_orderkey,
    ',"order":{"clerk":"', o_clerk, '","price":', o_totalprice, '}}') AS doc
    FROM orders)"""
ITEMS = "lineitem JOIN orders ON l_orderkey = o_orderkey"

WRITES = {
    "`CREATE TABLE AS` of a join": TimedStatement(
        f"""CREATE TABLE items AS SELECT l_orderkey, o_custkey, o_orderdate, l_comment,
            l_extendedprice * (1 - l_discount) AS price FROM {ITEMS}""",
        before="DROP TABLE IF EXISTS items",
        check="SELECT count(*), sum(price), max(l_comment) FROM items",
    ),
    "`MERGE` of an aggregate": TimedStatement(
        """MERGE INTO copy t USING (SELECT l_orderkey, sum(l_extendedprice) AS total FROM lineitem
            WHERE l_orderkey % 2 = 0 GROUP BY l_orderkey) s ON t.id = s.l_orderkey
        WHEN MATCHED THEN UPDATE SET price = s.total
        WHEN NOT MATCHED THEN INSERT (id, price) VALUES (s.l_orderkey, s.total)""",
        before=COPY,
        check=COPY_CHECK,
    ),
    "`UPDATE` of a fifth of the rows": TimedStatement(
        "UPDATE copy SET price = price + 1 WHERE buyer % 5 = 0", before=COPY, check=COPY_CHECK
    ),
}

FUNCTIONS = {
    "Windows: the latest row of each key": TimedStatement(
        """SELECT count(*), sum(o_totalprice) FROM (SELECT o_totalprice,
            row_number() OVER (PARTITION BY o_custkey ORDER BY o_orderdate DESC, o_orderkey) AS n
            FROM orders) WHERE n = 1"""
    ),
    "Windows: running sums": TimedStatement(
        """SELECT sum(total), sum(earlier) FROM (
            SELECT sum(o_totalprice) OVER w AS total, lag(o_totalprice) OVER w AS earlier
            FROM orders WINDOW w AS (PARTITION BY o_custkey ORDER BY o_orderkey))"""
    ),
    "Strings: case, parts and concatenation": TimedStatement(
        """SELECT max(concat(upper(left(o_comment, 10)), '-', lpad(split_part(o_clerk, '#', 2), 12, '0'))),
            sum(length(replace(trim(o_comment), 'the', ''))) FROM orders"""
    ),
    "Strings: regular expressions": TimedStatement(
        "SELECT max(regexp_extract(o_comment, '([a-z]+) ([a-z]+)', 2)), count_if(o_comment RLIKE 'fu.*ly') FROM orders",
        """SELECT max(regexp_extract(o_comment, '([a-z]+) ([a-z]+)', 2)), count_if(regexp_matches(o_comment, 'fu.*ly'))
            FROM orders""",
    ),
    "Dates: parts and differences": TimedStatement(
        """SELECT year(l_shipdate), month(l_shipdate), sum(datediff(l_receiptdate, l_shipdate)),
            max(date_add(l_commitdate, 30)) FROM lineitem GROUP BY ALL""",
        """SELECT year(l_shipdate), month(l_shipdate), sum(l_receiptdate - l_shipdate),
            max(l_commitdate + 30) FROM lineitem GROUP BY ALL""",
    ),
    "Dates: truncation and formats": TimedStatement(
        """SELECT CAST(date_trunc('month', o_orderdate) AS DATE), max(date_format(o_orderdate, 'yyyy-MM-dd'))
            FROM orders GROUP BY ALL""",
        """SELECT CAST(date_trunc('month', o_orderdate) AS DATE), max(strftime(o_orderdate, '%Y-%m-%d'))
            FROM orders GROUP BY ALL""",
    ),
    "JSON: two paths": TimedStatement(
        f"""SELECT max(get_json_object(doc, '$.order.clerk')), sum(CAST(get_json_object(doc, '$.id') AS BIGINT))
            FROM {DOCUMENTS}""",
        f"SELECT max(doc ->> '$.order.clerk'), sum(CAST(doc ->> '$.id' AS BIGINT)) FROM {DOCUMENTS}",
    ),
}
