"""A table that a cluster of release 0.6.0 divided into key ranges opens and continues. Never regenerate it.

`automatic` got the keys -600 to 599 at sequence 1, in 12 ranges. Sequence 5 then deleted every fourth key, and its
three tombstone files record their key spans. `views` has the view state of that release.
"""

import tarfile
from pathlib import Path

KEYS = range(-600, 600)


def test_ranges_and_tombstones_still_apply(cli, upgrade):
    with tarfile.open(Path(__file__).parent / "format-4/key-ranges.tar.xz") as archive:
        archive.extractall(cli.cwd / "data")
    cli.run("recover")
    cli = upgrade()
    ranges = cli.json("table", "describe", "automatic")["key_ranges"]
    assert [own["last_key"] for own in ranges] == [[key] for key in KEYS[99:-1:100]] + [None]

    late = cli.apply("automatic", [{"id": key, "seq": 3, "v": "at 3"} for key in KEYS[::2]])
    assert (late["updated"], late["late"]) == (300, 300)
    cli.apply("automatic", [{"id": 0, "seq": 6, "v": "at 6"}])
    expected = {key: 1 for key in KEYS[1::2]} | {key: 3 for key in KEYS[2::4]} | {0: 6}
    assert {row["id"]: row["seq"] for row in cli.rows("automatic")} == expected
    assert cli.json("get", "automatic", "0")[0]["v"] == "at 6"
    cli.run("verify", "automatic", "--index")
