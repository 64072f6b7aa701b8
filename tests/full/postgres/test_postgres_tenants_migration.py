"""One hundred tenant schemas in one table, through a staggered migration under writes and kills."""

import random
import threading
import time

from postgres_server import Database, Server
from support.mirror import writers
from support.sample_seed import SEED

TENANTS = [f"tenant_{n}" for n in range(100)]
MIGRATION = [
    "ALTER TABLE {t} ADD paid boolean DEFAULT false",
    "ALTER TABLE {t} RENAME note TO remark",
    "ALTER TABLE {t} ALTER total TYPE numeric(12, 3)",
    "ALTER TABLE {t} DROP legacy",
]


def change(rng):
    t, key, other = f"{rng.choice(TENANTS)}.orders", rng.randrange(40), rng.randrange(40)
    return rng.choice(
        [
            f"INSERT INTO {t} (id, total) VALUES ({key}, {other}) ON CONFLICT DO NOTHING",
            f"UPDATE {t} SET total = total + 1 WHERE id BETWEEN {key} AND {key + 5}",
            f"UPDATE {t} SET id = {other} WHERE id = {key} AND NOT EXISTS (SELECT FROM {t} WHERE id = {other})",
            f"DELETE FROM {t} WHERE id = {key}",
        ]
    )


def truncate(rng):
    return f"TRUNCATE {rng.choice(TENANTS[:10])}.orders"


def migrate(db, steps):
    """Each tenant takes its steps in order, so the tenants are at all stages at once."""
    done = dict.fromkeys(TENANTS, 0)
    for tenant in steps:
        db.sql(MIGRATION[done[tenant]].format(t=f"{tenant}.orders"))
        done[tenant] += 1
        time.sleep(0.1)


def test_a_staggered_migration_of_a_hundred_tenants(tmp_path, cli, request):
    db = Database(Server(tmp_path), "shop", cli)
    request.addfinalizer(db.server.close)
    create = """CREATE SCHEMA {s};
        CREATE TABLE {s}.orders (id int PRIMARY KEY, total numeric(8, 2), note text, legacy int);
        INSERT INTO {s}.orders SELECT n, n, '{s}', n FROM generate_series(1, 30) n;"""
    db.sql("".join(create.format(s=tenant) for tenant in TENANTS))
    db.pipeline("[{match: 'tenant_*.orders', name: shop.orders}]", "{interval: 500ms}")
    rng, sources = random.Random(SEED), [f"{tenant}.orders" for tenant in TENANTS]
    migration = threading.Thread(target=migrate, args=[db, rng.sample(TENANTS * len(MIGRATION), 400)])

    def run(script):
        db.sql("\n\\set ON_ERROR_STOP off\n" + script)

    with writers(run, change, "SELECT pg_sleep(0.01)", truncate):
        migration.start()
        while migration.is_alive():
            with db.running() as diagnostics:
                time.sleep(rng.uniform(5, 20))
                diagnostics()
    db.sync()
    assert sorted(db.read("orders").column_names) == ["_source_table", "id", "paid", "remark", "total"]
    db.assert_merged("orders", *sources)
    assert [own["status"] for own in cli.json("pipeline", "verify", "shop")] == ["equal"] * len(TENANTS)
