"""Builds the image with Buildah, and runs its commands in a chroot whose only network is its own loopback."""

import json
import os
import re
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path


def output(*command):
    return subprocess.check_output(command, text=True).strip()


class Image:
    """The Dockerfile's last stage. `binary` replaces the build stage's result, and `base` Debian's image."""

    def __init__(self, repo, binary, base, scratch):
        self.buildah = ["buildah", "--storage-driver", "vfs", "--root", scratch / "root", "--runroot", scratch / "run"]
        dockerfile = repo / "deploy/docker/Dockerfile"
        empty = output(*self.buildah, "from", "scratch")
        output(*self.buildah, "add", "--quiet", empty, base, "/")
        base_name = re.findall(r"^FROM (\S+)", dockerfile.read_text(), re.MULTILINE)[-1]
        output(*self.buildah, "commit", "--quiet", "--rm", empty, f"docker.io/library/{base_name}")

        (built := scratch / "built").mkdir()
        output("strip", "-o", built / "tidegate", binary)
        self.name = "localhost/tidegate"
        options = ["--isolation", "chroot", "--pull-never", "--format", "docker", "--build-context", f"build={built}"]
        subprocess.run([*self.buildah, "build", *options, "--file", dockerfile, "--tag", self.name, repo], check=True)
        self.config = json.loads(output(*self.buildah, "inspect", "--type", "image", self.name))["Docker"]["config"]


class Network:
    """A network namespace, in which the image's fixed ports are free and unreachable from outside."""

    def __init__(self):
        self.name = f"tidegate-image-{os.getpid()}"
        self.enter = ["nsenter", f"--net=/run/netns/{self.name}"]
        output("ip", "netns", "add", self.name)
        output("ip", "-netns", self.name, "link", "set", "lo", "up")

    def processes(self):
        return [int(pid) for pid in output("ip", "netns", "pids", self.name).split()]

    def close(self):
        for pid in self.processes():
            os.kill(pid, signal.SIGKILL)
        output("ip", "netns", "delete", self.name)


class Container:
    """A new copy of the image's files, without capabilities. `volumes` maps paths in it to local directories."""

    def __init__(self, image, network, volumes, credentials, environment):
        self.image, self.network = image, network
        name = output(*image.buildah, "from", "--pull-never", image.name)
        self.root = Path(output(*image.buildah, "mount", name))
        # Buildah 1.28 chooses at random between a mount and its own copy of a volume that the image declares.
        output(*image.buildah, "config", *(f"--volume={path}-" for path in image.config["Volumes"]), name)
        options = ["--isolation", "chroot", "--cap-drop", "all", f"--volume={credentials}:/etc/tidegate/credentials:ro"]
        options += [f"--env={variable}={value}" for variable, value in environment.items()]
        for target, directory in volumes.items():
            # Docker gives a new volume the owner and the content that its path has in the image.
            if not directory.exists():
                output("cp", "--archive", self.root / target.lstrip("/"), directory)
            options.append(f"--volume={directory}:{target}")
        # Buildah applies the image's user, working directory and variables.
        self.command = [*network.enter, *image.buildah, "run", *options, name, "--"]

    def is_healthy(self):
        kind, *command = self.image.config["Healthcheck"]["Test"]
        assert kind == "CMD"
        return subprocess.run([*self.command, *command], stdin=subprocess.DEVNULL).returncode == 0

    @contextmanager
    def running(self, eventually):
        """Yields the `/proc` directory of the healthy entry point, and then stops it as `docker stop` does."""
        arguments = [*self.image.config["Entrypoint"], *self.image.config["Cmd"]]
        runner = subprocess.Popen([*self.command, *arguments], stdin=subprocess.DEVNULL)
        eventually(lambda: runner.poll() is not None or self.is_healthy())
        assert runner.poll() is None, "the entry point exited"
        programs = {pid: Path(f"/proc/{pid}/comm").read_text().strip() for pid in self.network.processes()}
        nodes = [pid for pid, program in programs.items() if program == Path(arguments[0]).name]
        assert len(nodes) == 1, programs
        yield Path(f"/proc/{nodes[0]}")
        os.kill(nodes[0], signal.SIGTERM)
        assert runner.wait(60) == 0
