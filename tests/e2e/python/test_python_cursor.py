"""The cursor follows PEP 249, and its parameters stay data."""

from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import numpy
import pandas
import pytest
import tidegate

pytestmark = pytest.mark.core

TEXTS = ["", "it's", "''", '"`', "\\", "\\'", "\\%\\u0041", "${name}", " :name", "?", "%s", "\0é😀", "*/ --;"]
TEXTS += ["a\r\n-- COMMAND ----------\n-- MAGIC %sql"]


@pytest.fixture
def connection(serve):
    with tidegate.connect(serve().endpoint) as connection:
        yield connection


def test_parameters_return_unchanged(connection):
    cursor = connection.cursor().execute("SET name = substituted")
    moment = datetime(2024, 2, 29, 1, 2, 3, 456789)
    values = [*TEXTS, None, True, 7, -(2**63), 2**70, 0.1, 1e-300, float("-inf"), b"\0'\xff", b"", [1, None]]
    values += [Decimal("-1.50"), Decimal("1E+3"), date(1, 1, 1), moment]
    values += [moment.replace(tzinfo=timezone(timedelta(hours=2)))]
    assert list(cursor.execute(f"SELECT {', '.join('?' * len(values))}", values).fetchone()) == values
    cursor.execute("SELECT ?, ?, ?, ?", [numpy.True_, pandas.NaT, pandas.NA, numpy.datetime64(moment, "ns")])
    assert cursor.fetchall() == [(True, None, None, moment)]
    step = timedelta(seconds=-1.5)
    cursor.execute("SELECT 1-?, ? + ?, ?['k'] LIMIT ?", (-1, moment, step, {"k": "'"}, 1))
    assert cursor.fetchall() == [(2, moment + step, "'")]
    cursor.execute("SELECT '\\'?' AS `?`, \"?\", r'\\d?', /* ' /* ? */ ? */ ? -- '?", ["x"])
    assert cursor.fetchall() == [("'?", "?", "\\d?", "x")]


def test_results_and_errors(connection):
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (id INT PRIMARY KEY, price DECIMAL(5, 2), note STRING)")
        assert (cursor.description, cursor.rowcount) == (None, -1)
        assert cursor.executemany("INSERT INTO t (id) VALUES (?)", ([n] for n in range(4))).rowcount == 4
        cursor.execute("SELECT * FROM t LIMIT 0")
        assert [column[1] for column in cursor.description] == [tidegate.NUMBER, tidegate.NUMBER, tidegate.STRING]
        assert cursor.description[1][4:6] == (5, 2)
        cursor.execute("SELECT id FROM t ORDER BY id")
        assert (cursor.fetchmany(), cursor.fetchmany(2), list(cursor)) == ([(0,)], [(1,), (2,)], [(3,)])
        assert cursor.fetchone() is None

        with pytest.raises(tidegate.IntegrityError, match="DUPLICATE_KEY"):
            cursor.execute("INSERT INTO t (id) VALUES (?)", [1])
        with pytest.raises(tidegate.ProgrammingError, match="no rows to fetch"):
            cursor.fetchall()
        for parameters in [(), (1, 2), "x", {"x": 1}, [object()]]:
            with pytest.raises(tidegate.ProgrammingError):
                cursor.execute("SELECT ?", parameters)
    with pytest.raises(tidegate.InterfaceError):
        cursor.execute("SELECT 1")


def test_a_session_keeps_its_views_and_warnings_to_itself(connection):
    warnings = []
    with connection.session(on_warning=warnings.append) as session:
        session.cursor().execute("CREATE TEMPORARY VIEW v AS SELECT 1").execute("SET spark.unknown = 1")
        assert session.cursor().execute("SELECT * FROM v").fetchall() == [(1,)]
    assert warnings == ["warning: the setting spark.unknown has no effect"]
    with pytest.raises(tidegate.TidegateError, match="TABLE_NOT_FOUND"):
        connection.cursor().execute("SELECT * FROM v")
