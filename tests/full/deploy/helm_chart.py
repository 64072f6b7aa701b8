"""Renders the Helm chart, and turns its StatefulSets into machines with local volumes."""

import base64
import json
import subprocess

import yaml
from rehearsal import Machine


def render_chart(repo, values):
    command = ["helm", "template", "-n", "lake", "tidegate", repo / "deploy/helm/tidegate", "-f", "-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    if done.returncode:
        raise ValueError(done.stderr)
    return done.stdout


def parse_manifests(text):
    """Returns the manifests by kind and name."""
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}


def volume_directory(volume, pod, manifests, cli):
    match volume:
        case {"secret": {"secretName": "tidegate-credentials"}}:
            return cli.cwd / "credentials/node"
        case {"secret": {"secretName": name}}:
            files = {key: base64.b64decode(value) for key, value in manifests["Secret", name]["data"].items()}
        case {"configMap": {"name": name}}:
            files = manifests["ConfigMap", name]["data"]
        case {"persistentVolumeClaim": {"claimName": name}}:
            assert manifests["PersistentVolumeClaim", name]["spec"]["accessModes"] == ["ReadWriteMany"]
            files = {}
        case _:
            name, files = f"{volume['name']}-{pod}", {}
    (cli.cwd / name).mkdir(exist_ok=True)
    for key, content in files.items():
        cli.write(f"{name}/{key}", content)
    return cli.cwd / name


def pods(manifests, name, cli):
    spec = manifests["StatefulSet", name]["spec"]
    template, service = spec["template"], manifests["Service", spec["serviceName"]]["spec"]
    for selector in service["selector"], manifests["PodDisruptionBudget", name]["spec"]["selector"]["matchLabels"]:
        assert selector.items() <= template["metadata"]["labels"].items()
    [container] = template["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    assert {(probe["scheme"], ports[probe["port"]]) for probe in probes} == {("HTTPS", 7480)}
    volumes = template["spec"]["volumes"] + [claim["metadata"] for claim in spec["volumeClaimTemplates"]]
    for pod in (f"{name}-{ordinal}" for ordinal in range(spec["replicas"])):
        directories = {volume["name"]: volume_directory(volume, pod, manifests, cli) for volume in volumes}
        yield Machine(
            host=f"{pod}.{spec['serviceName']}.lake.svc.cluster.local",
            arguments=[argument.replace("$(POD_NAME)", pod) for argument in container["args"]],
            mounts={mount["mountPath"]: directories[mount["name"]] for mount in container["volumeMounts"]},
            environment={variable["name"]: variable.get("value", pod) for variable in container["env"]},
            probes=tuple(probe["path"] for probe in probes),
        )
