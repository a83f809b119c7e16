"""Runs a pod's one container in namespaces of its own, with its real command, variables, files and user.

Its root has only the program, the C library and the public authorities, and is read-only. Limits of memory and the seccomp profile are not
applied. A field that this stand-in does not know fails the pod.
"""

import base64
import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

from harness.programs import ROOT
from machines.network import HOST

from kube.control_plane import ControlPlane

DOCKERFILE = (ROOT / "cmd/tako/package/image/Dockerfile").read_text()
ENTRYPOINT = json.loads(re.search(r"^ENTRYPOINT (.*)", DOCKERFILE, re.MULTILINE)[1])
WORKDIR = re.search(r"^WORKDIR (.*)", DOCKERFILE, re.MULTILINE)[1]
BASE_IMAGE = ["/lib", "/lib64", "/dev", "/etc/ssl/certs"]
KNOWN_FIELDS = """
name image imagePullPolicy command args env envFrom ports resources securityContext volumeMounts livenessProbe
readinessProbe terminationMessagePath terminationMessagePolicy
"""


class CannotStart(Exception):
    """The arguments are kubelet's reason, and a message."""


class Container:
    def __init__(self, api: ControlPlane, pod: dict, folder: Path, volumes: Path) -> None:
        self.api, self.pod, self.folder, self.volumes = api, pod, folder, volumes
        self.namespace = pod["metadata"]["namespace"]
        (self.spec,) = pod["spec"]["containers"]
        self.user = pod["spec"]["securityContext"]
        self.log = folder / "log"
        self.process: subprocess.Popen | None = None

    def fetch(self, kind: str, name: str) -> dict:
        try:
            return self.api.ask("GET", f"/api/v1/namespaces/{self.namespace}/{kind}s/{name}")
        except OSError:
            raise CannotStart("CreateContainerConfigError", f'{kind} "{name}" not found') from None

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(value) for key, value in self.fetch("secret", name)["data"].items()}

    def field(self, reference: dict) -> str:
        path = reference["fieldRef"]["fieldPath"]
        if annotation := re.fullmatch(r"metadata.annotations\['(.*)'\]", path):
            return self.pod["metadata"]["annotations"][annotation[1]]
        return self.pod["metadata"][path.removeprefix("metadata.")]

    def variables(self) -> dict[str, str]:
        found = {"PATH": "/usr/bin"}
        for source in self.spec.get("envFrom", []):
            found |= {key: value.decode() for key, value in self.secret(source["secretRef"]["name"]).items()}
        for it in self.spec.get("env", []):
            found[it["name"]] = self.field(it["valueFrom"]) if "valueFrom" in it else it["value"]
        return found

    def files_of(self, volume: dict) -> dict[str, bytes]:
        if "emptyDir" in volume:
            return {}
        if "configMap" in volume:
            data = self.fetch("configmap", volume["configMap"]["name"])["data"]
            return {key: text.encode() for key, text in data.items()}
        if "downwardAPI" in volume:
            return {it["path"]: self.field(it).encode() for it in volume["downwardAPI"]["items"]}
        data = self.secret(volume["secret"]["secretName"])
        items = volume["secret"].get("items") or [{"key": key, "path": key} for key in data]
        for key in {it["key"] for it in items} - data.keys():
            raise CannotStart("ContainerCreating", f"references non-existent secret key: {key}")
        return {it["path"]: data[it["key"]] for it in items}

    def update_volumes(self) -> dict[str, Path]:
        """Returns the folder of each. All belong to root and the pod's fsGroup."""
        folders = {}
        for volume in self.pod["spec"]["volumes"]:
            if claim := volume.get("persistentVolumeClaim"):
                name = self.fetch("persistentvolumeclaim", claim["claimName"])["spec"]["volumeName"]
                folder, files = self.volumes / name, {}
            else:
                folder, files = self.folder / "volumes" / volume["name"], self.files_of(volume)
            folder.mkdir(parents=True, exist_ok=True)
            os.chown(folder, 0, self.user["fsGroup"])
            folder.chmod(0o2775)
            for name, content in files.items():
                draft = folder / ".draft"
                draft.write_bytes(content)
                draft.chmod(volume.get("secret", {}).get("defaultMode", 0o644))
                draft.replace(folder / name)
            folders[volume["name"]] = folder
        return folders

    def start(self, program: Path, network: str, address: str) -> None:
        if unknown := self.spec.keys() - set(KNOWN_FIELDS.split()):
            raise CannotStart("CreateContainerError", f"the stand-in does not know {unknown}")
        folders, variables = self.update_volumes(), self.variables()
        root = self.folder / "root"
        mounts = [(Path(it), it, True) for it in BASE_IMAGE if Path(it).exists()]
        mounts += [(folders[it["name"]], it["mountPath"], it.get("readOnly")) for it in self.spec["volumeMounts"]]
        for place in ["/usr/bin", "/etc", "/proc", "/tmp", WORKDIR, *(place for _, place, _ in mounts)]:
            Path(f"{root}{place}").mkdir(parents=True, exist_ok=True)
        (root / "usr/bin/tako").touch()
        domains = f"{self.namespace}.svc.cluster.local svc.cluster.local cluster.local"
        (root / "etc/resolv.conf").write_text(f"search {domains}\nnameserver {HOST}\noptions ndots:5\n")
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{address} {self.pod['metadata']['name']}\n")
        script = [f"mount -o bind,ro {root} {root}", f"mount -t proc proc {root}/proc"]
        for source, place, is_read_only in [*mounts, (program, "/usr/bin/tako", True)]:
            script.append(f"mount -o bind{',ro' if is_read_only else ''} {source} {root}{place}")
        words = self.spec.get("command", ENTRYPOINT) + self.spec["args"]
        words = [re.sub(r"\$\((\w+)\)", lambda it: variables.get(it[1], it[0]), word) for word in words]
        user = [f"--setuid={self.user['runAsUser']}", f"--setgid={self.user['runAsGroup']}"]
        enter = ["/usr/bin/setpriv", "--no-new-privs", "/usr/bin/unshare", f"--root={root}", f"--wd={WORKDIR}"]
        settings = [f"{name}={value}" for name, value in variables.items()]
        script.append(shlex.join(["exec", "env", "-i", *settings, *enter, *user, *words]))
        namespaces = ["nsenter", f"--net=/run/netns/{network}", "unshare", "--mount", "--pid", "--kill-child"]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", "\n".join(script)], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def pid(self) -> int | None:
        """The container's first process, while it runs."""
        if not self.process or self.process.poll() is not None:
            return None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        return int(children[0]) if children else None

    def send(self, number: signal.Signals) -> None:
        if pid := self.pid():
            os.kill(pid, number)
