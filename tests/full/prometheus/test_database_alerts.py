"""The alerts about a source database fire for a real PostgreSQL, and end once the cause is removed."""

import contextlib

from operations_rig import Rig
from postgres_server import Server
from prometheus_rig import hastened, prometheus


def test_retained_wal_and_verification_fire_alerts(request, repo, tmp_path):
    rig = Rig(request)
    node = rig.node(auth=rig.auth, tls=rig.tls)
    with contextlib.closing(Server(tmp_path, max_slot_wal_keep_size="'128MB'")) as database:
        database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
        source = f"{{postgres: {{url: '{database.url('postgres')}'}}}}"
        text = f"name: shop\nsource: {source}\nverify: {{interval: 1s, repair: false}}\ntables: [{{match: t}}]\n"
        node.run("pipeline", "create", "-f", node.write("shop.yaml", text))
        with prometheus(rig, repo / "deploy/monitoring", [node], hastened) as server:
            rig.eventually(lambda: server.query("tidegate_pipeline_verify_differences") == [0])
            node.run("sql", "DELETE FROM t")
            server.expect("TableDiffers", pipeline="shop", table="t")
            node.run("pipeline", "verify", "shop", "--repair")
            server.expect_end("TableDiffers")

            assert not server.firing("WalRetained")
            node.run("pipeline", "pause", "shop")
            database.sql("UPDATE t SET id = id + 1; SELECT pg_switch_wal();" * 6)
            server.expect("WalRetained", pipeline="shop")
            node.run("pipeline", "resume", "shop")
            rig.eventually(lambda: database.sql("CHECKPOINT") or not server.firing("WalRetained"), 90)

            # The stream keeps its connections, and each verification needs a new one.
            database.sql("ALTER DATABASE postgres ALLOW_CONNECTIONS false", "template1")
            server.expect("VerifyFailing", pipeline="shop", table="t")
