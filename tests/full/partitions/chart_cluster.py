"""Runs the pods of the rendered Helm chart, each with its own network and root directory, and with unchanged paths."""

import http.client
import json
import os
import shlex
import shutil
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from helm_chart import parse_manifests, pods, render_chart, volume_directory
from pod_network import POD_ADDRESSES, ROUTER, Network, entered
from rehearsal import Machine

SYSTEM_DIRECTORIES = ["/bin", "/dev", "/etc/ssl", "/lib", "/lib64", "/proc", "/sys", "/usr"]
# Each pod has the mock of S3 on its own loopback interface.
STORE_PORT = 9000


def in_container(root: Path, mounts: dict[str, Path], command: list[str]) -> list[str]:
    """Wraps a command so that it sees only the system's programs and `mounts`, in a private mount namespace."""
    (root / "etc").mkdir(parents=True, exist_ok=True)
    # By default, the C library gives up on a query after exactly five seconds.
    (root / "etc/resolv.conf").write_text(f"nameserver {ROUTER}\noptions timeout:10\n")
    (root / "etc/nsswitch.conf").write_text("hosts: dns\n")
    system = {path: Path(path) for path in SYSTEM_DIRECTORIES if Path(path).exists()}
    steps = []
    for path, source in (system | mounts).items():
        target = root / path.lstrip("/")
        if source.is_dir():
            target.mkdir(parents=True, exist_ok=True)
        else:
            target.touch()
        steps.append(["mount", "--no-mtab", "--rbind", str(source), str(target)])
    steps.append(["exec", "chroot", str(root), *command])
    return ["unshare", "--mount", "--propagation", "private", "sh", "-ec", "\n".join(map(shlex.join, steps))]


class Pod:
    def __init__(self, machine: Machine, network: Network, directory: Path, binary: str) -> None:
        self.machine = machine
        self.binary = binary
        self.name = machine.host.partition(".")[0]
        self.endpoint = f"https://{machine.host}:7420"
        self.root = directory / f"root-{self.name}"
        self.log = directory / f"{self.name}.log"
        self.reaches_store = threading.Event()
        self.reaches_store.set()
        self.host = network.add_host()
        network.names[machine.host] = self.host.address

    def start(self) -> None:
        mounts = self.machine.mounts | {"/tidegate": Path(self.binary)}
        command = in_container(self.root, mounts, ["/tidegate", *self.machine.arguments])
        environment = {"PATH": os.environ["PATH"]} | self.machine.environment
        with self.log.open("a") as log, entered(self.host.namespace):
            self.process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart_with_empty_volume(self) -> None:
        self.kill()
        shutil.rmtree(self.machine.mounts["/var/lib/tidegate"] / "node")
        self.start()

    def passes(self, probe: str) -> bool:
        """Like the kubelet, this verifies no certificate."""
        assert self.process.poll() is None, self.log.read_text()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with closing(http.client.HTTPSConnection(self.host.address, 7480, timeout=5, context=context)) as connection:
            try:
                connection.request("GET", probe)
                return connection.getresponse().status == 200
            except OSError:
                return False

    def is_ready(self) -> bool:
        return all(map(self.passes, set(self.machine.probes)))


class ChartCluster:
    """Three metadata nodes and two workers. Clients run on the router, so cuts between pods do not affect them."""

    def __init__(self, stack: ExitStack, repo: Path, cli: Any, eventually: Callable[..., Any]) -> None:
        self.stack = stack
        self.repo = repo
        self.cli = cli
        self.eventually = eventually
        self.network = Network(stack)
        self.aws: Any = None
        self.landing = cli.cwd / "landing"
        self.landing.mkdir()
        hosts = ["*.tidegate-nodes.lake.svc.cluster.local", *POD_ADDRESSES]
        subprocess.run([repo / "deploy/credentials", cli.cwd / "credentials", *hosts], check=True, capture_output=True)

    def start(self, *, on_s3: bool = False, binary: str | None = None, **settings: str) -> None:
        # Both workers take part in a batch of a few hundred rows.
        config = {"cluster": {"bytes_per_worker": "128KiB"} | settings, "sources": {"directories": ["/landing"]}}
        values: dict[str, Any] = {"config": config}
        if on_s3:
            from support.mock_aws import MockAws

            self.aws = MockAws()
            self.stack.callback(self.aws.server.shutdown)
            self.aws.reset()
            variables = self.aws.env | {"AWS_ENDPOINT": f"http://127.0.0.1:{STORE_PORT}"}
            values["env"] = [{"name": name, "value": value} for name, value in variables.items()]
            values["lake"] = {"url": "s3://lake/tables"}
        self.manifests = parse_manifests(render_chart(self.repo, values))
        self.metas = self.create_pods("tidegate-meta", binary or self.cli.binary)
        self.workers = self.create_pods("tidegate-worker", binary or self.cli.binary)
        self.pods = self.metas + self.workers
        # Creating a pod rewrites the configuration file, which all pods share.
        for pod in self.pods:
            pod.start()
            self.stack.callback(pod.kill)
        self.wait_until_ready()

    def create_pods(self, stateful_set: str, binary: str) -> list[Pod]:
        created = []
        for machine in pods(self.manifests, stateful_set, self.cli):
            machine.mounts["/landing"] = self.landing
            pod = Pod(machine, self.network, self.cli.cwd, binary)
            if self.aws:
                self.serve_store(pod)
            created.append(pod)
        return created

    def serve_store(self, pod: Pod) -> None:
        from werkzeug.serving import make_server

        def handle(environ: Any, start_response: Any) -> Any:
            pod.reaches_store.wait()
            return self.aws.handle(environ, start_response)

        with entered(pod.host.namespace):
            self.network.serve(make_server("127.0.0.1", STORE_PORT, handle, threaded=True))
        self.stack.callback(pod.reaches_store.set)

    def wait_until_ready(self) -> None:
        self.eventually(lambda: all(pod.is_ready() for pod in self.pods))
        self.eventually(lambda: self.states("worker") == ["live", "live"])

    def cut(self, pod: Pod, others: Iterable[Pod]) -> None:
        for other in others:
            self.network.drop(f"from {pod.host.address} to {other.host.address}")
            self.network.drop(f"from {other.host.address} to {pod.host.address}")

    def run(self, at: list[Pod], *arguments: str, timeout: float = 90) -> subprocess.CompletedProcess[str]:
        environment = {
            "PATH": os.environ["PATH"],
            "TIDEGATE_ENDPOINT": ",".join(f"https://{pod.host.address}:7420" for pod in at),
            "TIDEGATE_CA_CERT": "/credentials/node/ca.crt",
            "TIDEGATE_TOKEN_FILE": "/credentials/admin.token",
        }
        mounts = {
            "/tidegate": Path(self.cli.binary),
            "/credentials": self.cli.cwd / "credentials",
            "/landing": self.landing,
        }
        command = in_container(self.cli.cwd / "root-client", mounts, ["/tidegate", *arguments, "-o", "json"])
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=timeout)

    def result(self, at: list[Pod], *arguments: str) -> Any:
        done = self.run(at, *arguments)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout or "null")

    def status(self, at: list[Pod] | None = None) -> Any:
        return json.loads(self.eventually(lambda: self.run(at or self.metas, "cluster", "status").stdout))

    def states(self, role: str) -> list[str]:
        return sorted(node["state"] for node in self.status()["nodes"] if role in node["roles"])

    def wait_for_warning(self, code: str, *about: Pod) -> Any:
        def find() -> Any:
            warnings = (warning for warning in self.status()["warnings"] if warning["code"] == code)
            return next((found for found in warnings if all(pod.endpoint in found["message"] for pod in about)), None)

        return self.eventually(find)

    def leader_first(self) -> list[Pod]:
        def leaders() -> list[str]:
            status = self.status()
            return [node["endpoint"] for node in status["nodes"] if node["node_id"] == status["leader_node_id"]]

        [endpoint] = self.eventually(leaders)
        return sorted(self.metas, key=lambda pod: pod.endpoint != endpoint)

    def run_hook(self) -> subprocess.CompletedProcess[str]:
        spec = self.manifests["Job", "tidegate-quorum-check"]["spec"]["template"]["spec"]
        [container] = spec["containers"]
        [mount] = container["volumeMounts"]
        mounts = {mount["mountPath"]: volume_directory(spec["volumes"][0], "hook", self.manifests, self.cli)}
        command = in_container(self.cli.cwd / "root-hook", mounts, container["command"] + container["args"])
        return subprocess.run(command, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)

    def local_copy(self, location: str) -> Path:
        """Returns a directory with the table's files."""
        if not self.aws:
            return Path(self.cli.cwd, "tidegate-lake", location.partition("/mnt/lake/")[2])
        for item in self.aws.bucket.objects.all():
            self.cli.write(f"bucket/{item.key}", item.get()["Body"].read())
        return Path(self.cli.cwd, "bucket", location.removeprefix("s3://lake/"))
