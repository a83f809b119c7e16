"""A stand-in for a driver of volumes. Each is a folder, and is bound to the zone of its first pod."""

import shutil
from collections.abc import Callable

from kube.control_plane import ControlPlane
from kube.kubelet import MACHINES, in_background

DRIVER = "test.invalid/folder"


def provide(api: ControlPlane, make_folder: Callable[[str], object] = lambda _: None) -> None:
    """The real kubelet needs `make_folder`, which gets a volume's path on its machine."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {"provisioner": DRIVER, "volumeBindingMode": "WaitForFirstConsumer"}
    storage_class["metadata"] = {"name": "folder", "annotations": default}
    api.ask("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    in_background(lambda: follow(api, make_folder), every=1)


def follow(api: ControlPlane, make_folder: Callable[[str], object]) -> None:
    volumes = {it["metadata"]["name"]: it for it in api.items("/api/v1/persistentvolumes")}
    for claim in api.items("/api/v1/persistentvolumeclaims"):
        meta = claim["metadata"]
        machine = meta.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        if not machine or meta["uid"] in volumes:
            continue
        zone = {"key": "topology.kubernetes.io/zone", "operator": "In", "values": [MACHINES[machine]]}
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {key: meta[key] for key in ("namespace", "name", "uid")},
            "storageClassName": claim["spec"]["storageClassName"],
            "local": {"path": f"/{meta['uid']}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [zone]}]}},
        }
        make_folder(spec["local"]["path"])
        api.ask("POST", "/api/v1/persistentvolumes", {"metadata": {"name": meta["uid"]}, "spec": spec})
    for name, volume in volumes.items():
        if volume["status"]["phase"] == "Released":
            shutil.rmtree(api.workspace.folder / "volumes" / name, ignore_errors=True)
            api.ask("DELETE", f"/api/v1/persistentvolumes/{name}")
