"""The Helm chart renders valid manifests, from which real nodes form a cluster."""

import json
import os
import subprocess

import pytest
import yaml
from helm_chart import parse_manifests, pods, render_chart, volume_directory
from rehearsal import Rehearsal, documented_credentials


@pytest.fixture
def render(repo, cli):
    """Returns the validated manifests by kind and name."""

    def run(values):
        text = render_chart(repo, values)
        subprocess.run(["kubernetes-validate", "--strict", cli.write("all.yaml", text)], check=True)
        return parse_manifests(text)

    return run


@pytest.mark.parametrize("size", [5, 1])
def test_the_pods_form_a_cluster(size, render, repo, cli, free_port, eventually):
    credentials = documented_credentials(repo, "Kubernetes", cli.cwd / "credentials")
    tokens = yaml.safe_load((credentials / "node/tokens.yaml").read_text())
    manifests = render({} if size == 5 else {"meta": {"replicas": 1}, "worker": {"replicas": 0}, "auth": tokens})
    machines = [*pods(manifests, "tidegate-meta", cli), *pods(manifests, "tidegate-worker", cli)]
    assert len(machines) == size
    assert sum(machine.is_compute_node() for machine in machines) == (2 if size == 5 else 0)
    Rehearsal(machines, credentials, cli, free_port, eventually).check()


@pytest.mark.parametrize("partition", [0, 3])
def test_an_upgrade_replaces_one_pod_at_a_time_and_does_not_finalize(partition, render):
    manifests = render({"meta": {"partition": partition}} if partition else {})
    for name, held in {"tidegate-meta": partition, "tidegate-worker": 0}.items():
        spec = manifests["StatefulSet", name]["spec"]
        assert spec["updateStrategy"] == {"type": "RollingUpdate", "rollingUpdate": {"partition": held}}
        assert spec["minReadySeconds"] > 0
        assert spec["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz"
        assert manifests["PodDisruptionBudget", name]["spec"]["maxUnavailable"] == 1
    hooks = [item for (kind, _), item in manifests.items() if kind in ("Job", "Pod")]
    assert len(hooks) == (0 if partition else 1)
    assert '"secret' not in json.dumps(hooks), "a hook with credentials could finalize the upgrade"


@pytest.mark.parametrize(("stopped", "is_allowed"), [(1, False), (2, True)])
def test_the_hook_rejects_a_rollout_that_takes_the_quorum(
    stopped, is_allowed, render, repo, cli, free_port, eventually
):
    credentials = documented_credentials(repo, "Kubernetes", cli.cwd / "credentials")
    manifests = render({"worker": {"replicas": 0}})
    rehearsal = Rehearsal([*pods(manifests, "tidegate-meta", cli)], credentials, cli, free_port, eventually)
    job = manifests["Job", "tidegate-quorum-check"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    [container] = job["spec"]["template"]["spec"]["containers"]
    [volume] = job["spec"]["template"]["spec"]["volumes"]
    [mount] = container["volumeMounts"]
    directory = str(volume_directory(volume, "hook", manifests, cli))
    command = container["command"] + [word.replace(mount["mountPath"], directory) for word in container["args"]]
    routes = [f"{host}:{port}:127.0.0.1:{local}" for (host, port), local in rehearsal.ports.items()]
    cli.write(".curlrc", "".join(f'connect-to = "{route}"\n' for route in routes))

    def check(ready):
        """Returns the hook's result if it saw this many ready pods, which it does not during an election."""
        env = {"PATH": os.environ["PATH"], "CURL_HOME": cli.cwd}
        done = subprocess.run(command, env=env, capture_output=True, text=True)
        return done if done.stdout.count(" is ready\n") == ready else None

    with rehearsal.running() as processes:
        assert eventually(lambda: check(3)).returncode == 0
        processes[stopped].terminate()
        processes[stopped].wait()
        done = eventually(lambda: check(2))
        assert f"tidegate-meta-{stopped} is not ready" in done.stdout
        assert (done.returncode == 0) == is_allowed
    assert check(0).returncode == 0


def test_an_autoscaler_owns_the_number_of_workers(render):
    manifests = render({"worker": {"autoscaled": True, "replicas": 0}})
    assert "replicas" not in manifests["StatefulSet", "tidegate-worker"]["spec"]
    meta = manifests["StatefulSet", "tidegate-meta"]["spec"]
    assert meta["replicas"] == 3
    assert "--roles=meta,coordinator" in meta["template"]["spec"]["containers"][0]["args"]


def test_values_reach_the_configuration(render, cli):
    manifests = render(
        {
            "lake": {"url": "s3://bucket/tables"},
            "config": {"limits": {"put_files": 2_000_000}, "auth": {"anonymous_roles": ["monitor"]}},
            "envFrom": [{"secretRef": {"name": "store"}}],
            "env": [{"name": "AWS_REGION", "value": "eu-west-1"}],
            "extraVolumes": [{"name": "landing", "emptyDir": {}}],
            "extraVolumeMounts": [{"name": "landing", "mountPath": "/landing"}],
            "podAnnotations": {"team": "data"},
            "meta": {"replicas": 5, "storage": {"storageClass": "fast"}, "affinity": {"nodeAffinity": {}}},
        }
    )
    assert ("PersistentVolumeClaim", "tidegate-lake") not in manifests
    config = yaml.safe_load(manifests["ConfigMap", "tidegate"]["data"]["tidegate.yaml"])
    assert (config["lake"], len(config["cluster"]["peers"])) == ("s3://bucket/tables", 5)
    assert repr(config["limits"]["put_files"]) == "2000000"
    assert sorted(config["auth"]) == ["anonymous_roles", "tokens_file"]


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [("meta", "replicas", 2), ("lake", "url", "/data"), ("auth", "secret", ""), ("config", "lake", "/data")],
)
def test_invalid_values_are_rejected(render, section, key, value):
    with pytest.raises(ValueError, match=f"{section}.{key} "):
        render({section: {key: value}})
