import os
import subprocess
from pathlib import Path


def test_the_driver_binds_parameters_and_reads_metadata(cli, serve):
    token = cli.run("token", "create", "--file", "tokens", "--role", "admin", "admin").stdout.strip()
    node = serve("--config", cli.write("node.yaml", "auth: {tokens_file: tokens}"))
    node.env["TIDEGATE_TOKEN"] = token
    options = ["-XX:TieredStopAtLevel=1", "-Duser.timezone=UTC", "--add-opens=java.base/java.nio=ALL-UNNAMED"]
    program = ["-cp", os.environ["JDBC_DRIVER"], Path(__file__).with_name("Client.java"), str(node.port), token]
    done = subprocess.run(["java", *options, *program], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-6000:]
    assert node.rows("items", "--columns", "id,price") == [dict(id=1, price="3.75"), dict(id=2, price=None)]
