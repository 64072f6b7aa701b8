"""Large statements run on compute nodes, with their caller's session and rights, under TLS and authentication."""

import json

import adbc_driver_flightsql.dbapi
import pytest
from operations_rig import TOKENS, Rig, acting_as, status

ROWS = 260_000


class SecuredCluster:
    def __init__(self, rig):
        self.rig = rig
        [self.meta] = rig.cluster(voters=1)
        self.audit_log = rig.directory / "compute-audit.jsonl"
        config = self.meta.config | {"roles": ["coordinator", "worker"]}
        self.compute = rig.node(**config | {"auth": rig.auth | {"audit_log": self.audit_log}})
        rig.eventually(lambda: ["coordinator", "worker"] in [node["roles"] for node in status(self.meta)["nodes"]])
        rig.eventually(lambda: rig.is_ready(self.compute))
        self.sql(f"CREATE TABLE shop.big AS SELECT id FROM range({ROWS}); CREATE TABLE hr.pay AS SELECT 1 AS id")

    def sql(self, text, role="admin"):
        """The rows of the last statement."""
        output = self.meta.run("sql", text, "-o", "jsonl", env=acting_as(role)).stdout
        return [json.loads(line) for line in output.splitlines()]

    def delegated(self):
        return sum(count for series, count in self.rig.metrics(self.compute).items() if "RunStatement" in series)

    def moves(self, text):
        before = self.delegated()
        self.sql(text)
        return self.delegated() > before


@pytest.fixture
def rig(request):
    return Rig(request)


@pytest.fixture
def cluster(rig):
    return SecuredCluster(rig)


@pytest.mark.core
def test_a_statement_keeps_its_session_and_its_rights(cluster, rig):
    script = """USE shop; DECLARE least_id = 10; CREATE TEMPORARY VIEW later AS SELECT id FROM big WHERE id >= 5;
        SELECT count(*) AS n, current_user() AS who FROM later WHERE id >= least_id"""
    assert cluster.sql(script, "reader") == [{"n": ROWS - 10, "who": "token:reader"}]
    assert cluster.delegated() == 1
    tables = "SELECT DISTINCT table_name FROM information_schema.tables, shop.big WHERE id % 99999 = 1"
    listed = cluster.sql(tables, "reader")
    assert ({"table_name": "big"} in listed, {"table_name": "pay"} in listed, cluster.delegated()) == (True, False, 2)
    for denied in "SELECT count(*) FROM shop.big, hr.pay", "CREATE TABLE shop.leak AS SELECT id FROM shop.big":
        assert "PERMISSION_DENIED" in cluster.meta.fails("sql", denied, env=acting_as("reader"))

    cluster.sql("CREATE TABLE shop.few AS SELECT id FROM shop.big WHERE id % 99999 = 0", "writer")
    records = [json.loads(line) for line in cluster.audit_log.read_text().splitlines()]
    assert [(record["principal"], record["object"], record["event"]) for record in records] == [
        ("token:writer", "shop.few", event) for event in ("allowed", "finished")
    ]
    assert {record["request"] for record in rig.audit() if record["object"] == "shop.few"} == {records[0]["request"]}


def test_only_large_statements_move(cluster):
    cluster.sql("CREATE TABLE shop.keyed (id BIGINT PRIMARY KEY, n INT)")
    flow = "INSERT INTO ONCE shop.log BY NAME SELECT max(id) AS id FROM shop.big"
    expected = {
        "INSERT INTO shop.keyed SELECT id, 0 FROM shop.big": True,
        "SELECT * FROM shop.keyed WHERE id = 7": False,
        "SELECT sum(n) FROM shop.keyed": True,
        "EXPLAIN SELECT sum(n) FROM shop.keyed": False,
        "UPDATE shop.keyed SET n = 1 WHERE id = 7": False,
        "UPDATE shop.keyed k SET n = 2 WHERE k.id % 99999 = 7": True,
        "UPDATE hr.pay SET id = (SELECT count(*) FROM shop.big WHERE id % 2 = 0)": True,
        "MERGE INTO shop.keyed t USING hr.pay s ON t.id = s.id WHEN MATCHED THEN UPDATE SET n = 3": False,
        "MERGE INTO shop.keyed t USING hr.pay s ON t.n = s.id WHEN MATCHED THEN DELETE": True,
        "INSERT INTO hr.pay VALUES (2)": False,
        "CREATE MATERIALIZED VIEW shop.total AS SELECT sum(n) AS n FROM shop.keyed": True,
        "REFRESH MATERIALIZED VIEW shop.total": True,
        f"CREATE STREAMING TABLE shop.log; CREATE FLOW f AS {flow}": True,
    }
    assert {text: cluster.moves(text) for text in expected} == expected
    assert cluster.sql("SELECT n, id FROM shop.total, shop.log") == [{"n": 9, "id": ROWS - 1}]


def test_parameters_errors_and_empty_results_are_relayed(cluster, rig):
    options = {
        "adbc.flight.sql.authorization_header": f"Bearer {TOKENS['reader']}",
        "adbc.flight.sql.client_option.tls_root_certs": rig.authority.path.read_text(),
    }
    address = cluster.meta.endpoint.replace("https", "grpc+tls")
    connection = adbc_driver_flightsql.dbapi.connect(address, options, autocommit=True)
    with connection, connection.cursor() as cursor:
        cursor.execute("SELECT count(*), ? FROM shop.big WHERE id % 2 = ?", ("it's", 1))
        assert cursor.fetchall() == [(ROWS // 2, "it's")]
        cursor.execute("SELECT id FROM shop.big WHERE id % 2 = 3")
        assert cursor.fetch_arrow_table().to_pydict() == {"id": []}
        cursor.execute("SELECT id FROM shop.big")
        assert cursor.fetch_arrow_table().num_rows == ROWS
    assert "divide by zero" in cluster.meta.fails("sql", "SELECT sum(1 / (id % 2)) FROM shop.big").lower()
    assert cluster.delegated() == 4
