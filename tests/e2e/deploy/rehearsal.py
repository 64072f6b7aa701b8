"""Runs the nodes that a deployment template describes as local processes."""

import http.client
import re
import shlex
import ssl
import subprocess
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import tidegate


@dataclass
class Machine:
    """A container or host. `mounts` maps each path that the template provides to a local file or directory."""

    host: str
    arguments: list
    mounts: dict
    environment: dict = field(default_factory=dict)
    probes: tuple = ("/readyz",)

    def is_compute_node(self):
        roles = "coordinator,worker"
        return f"--roles={roles}" in self.arguments or self.environment.get("TIDEGATE_ROLES") == roles


def documented_credentials(repo, section, directory):
    """Runs the `deploy/credentials` command of a section of the manual."""
    text = (repo / "docs/deployment.md").read_text().partition(f"## {section}\n")[2]
    hosts = shlex.split(re.search(r'\$\(deploy/credentials (.*)\)"', text)[1])[1:]
    subprocess.run([repo / "deploy/credentials", directory, *hosts], check=True)
    return directory


def compute_nodes(client):
    return [node["roles"] for node in client.json("cluster", "status")["nodes"]].count(["coordinator", "worker"])


class Rehearsal:
    def __init__(self, machines, credentials, cli, free_port, eventually):
        self.machines, self.credentials, self.cli, self.eventually = machines, credentials, cli, eventually
        self.ports = {(machine.host, port): free_port() for machine in machines for port in ("7420", "7480")}
        self.ca = credentials / "node/ca.crt"

    def localize(self, machine, text):
        """Maps addresses and paths. One that the template does not provide is an error."""

        def address(match):
            return f"127.0.0.1:{self.ports[machine.host if match[1] == '0.0.0.0' else match[1], match[2]]}"

        def path(match):
            [mount] = [mount for mount in machine.mounts if Path(match[0]).is_relative_to(mount)]
            local = machine.mounts[mount] / Path(match[0]).relative_to(mount)
            if local.name == "tidegate.yaml":
                return str(self.cli.write(f"{machine.host}.yaml", self.localize(machine, local.read_text())))
            return str(local)

        text = re.sub(r"([\w.-]+):(\d+)\b", address, re.sub(r"#.*", "", text))
        return re.sub(r"(?<![\w:/])/[\w./-]+", path, text)

    def responds(self, machine, path, process):
        assert process.poll() is None, f"{machine.host} exited"
        port, context = self.ports[machine.host, "7480"], ssl.create_default_context(cafile=self.ca)
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context)) as connection:
            try:
                connection.request("GET", path)
            except ConnectionRefusedError:
                return False
            return connection.getresponse().status == 200

    @contextmanager
    def running(self):
        with ExitStack() as stack:
            processes = []
            for machine in self.machines:
                command = [self.cli.binary, *(self.localize(machine, word) for word in machine.arguments)]
                env = {name: self.localize(machine, value) for name, value in machine.environment.items()}
                processes.append(stack.enter_context(subprocess.Popen(command, env=env, cwd=self.cli.cwd)))
                stack.callback(processes[-1].kill)
            nodes = list(zip(self.machines, processes, strict=True))
            self.eventually(lambda: all(self.responds(m, path, process) for m, process in nodes for path in m.probes))
            yield processes
            for process in processes:
                process.terminate()
            assert [process.wait() for process in processes] == [0] * len(processes)

    def check(self):
        """The nodes form one cluster, deny anonymous calls, apply a batch, stop cleanly and keep their data."""
        for machine in self.machines:
            verify = ["openssl", "verify", "-CAfile", self.ca, "-verify_hostname", machine.host]
            subprocess.run([*verify, self.credentials / "node/tls.crt"], check=True)
        endpoint = f"https://localhost:{self.ports[self.machines[0].host, '7420']}"
        client = type(self.cli)(self.cli.binary, self.cli.cwd, TIDEGATE_ENDPOINT=endpoint, TIDEGATE_CA_CERT=self.ca)
        token = self.credentials / "admin.token"
        with self.running(), tidegate.connect(endpoint, ca_cert=self.ca, token_file=token) as lake:
            assert "PERMISSION_DENIED" in client.fails("table", "list")
            client.env["TIDEGATE_TOKEN_FILE"] = token
            self.eventually(lambda: len(client.json("cluster", "status")["nodes"]) == len(self.machines))
            compute = sum(machine.is_compute_node() for machine in self.machines)
            self.eventually(lambda: compute_nodes(client) == compute)
            lake.create_table({"name": "t", "keys": ["id"], "sequence_by": "seq"})
            assert lake.apply("t", [{"id": 1, "seq": 2}]).inserted == lake.read("t").num_rows == 1
        with self.running():
            assert client.rows("t") == [{"id": 1, "seq": 2}]
