"""The tarball works outside the checkout."""

import subprocess
import tarfile


def test_packaged_binary_runs_the_demo_and_applies_a_capture(cli, repo, tmp_path):
    command = [repo / "deploy/package", "--binary", cli.binary, "--output", tmp_path]
    with tarfile.open(subprocess.check_output(command, text=True).strip()) as archive:
        archive.extractall(tmp_path / "installed")
    (root,) = (tmp_path / "installed").iterdir()
    assert (root / "LICENSE").is_file()
    assert "apply" in (root / "completions/tidegate.bash").read_text()

    cli.binary = root / "bin/tidegate"
    assert "customer" in cli.run("demo").stdout
    captures = repo / "tests/captures"
    cli.run("table", "create", "-f", captures / "specs/small-pg/orders.yaml")
    result = cli.apply("orders", captures / "small-pg/pg_default/events.sch.jsonl.zst")
    assert len(cli.rows("orders")) == result["inserted"] > 0
