"""A stand-in for kube-proxy: it passes each connection to a Service's address on to one of its ready pods."""

import contextlib
import random
import socket
import threading
from collections.abc import Callable

from machines.cluster import say
from machines.network import SWITCH, ip

from kube.control_plane import ControlPlane
from kube.kubelet import in_background

Place = tuple[str, int]


def copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def forward(listener: socket.socket, targets: Callable[[], list[Place]]) -> None:
    """Runs without end. As with kube-proxy, a connection to a dead pod is not tried again."""

    def pass_on(client: socket.socket) -> None:
        with (
            client,
            contextlib.suppress(OSError, IndexError),
            socket.create_connection(random.choice(targets())) as server,
        ):
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=copy, args=(client, server), daemon=True).start()
            copy(server, client)

    while True:
        threading.Thread(target=pass_on, args=(listener.accept()[0],), daemon=True).start()


class Services:
    def __init__(self, api: ControlPlane) -> None:
        self.api = api
        self.targets: dict[Place, list[Place]] = {}
        in_background(self.follow, every=1)

    def follow(self) -> None:
        slices = self.api.items("/apis/discovery.k8s.io/v1/endpointslices")
        for service in self.api.items("/api/v1/services"):
            spec, uid = service["spec"], service["metadata"]["uid"]
            if spec["clusterIP"] == "None" or "selector" not in spec:
                continue
            own = [it for it in slices if any(by["uid"] == uid for by in it["metadata"].get("ownerReferences", []))]
            for port in spec["ports"]:
                place = (spec["clusterIP"], port["port"])
                is_new, had_pods = place not in self.targets, bool(self.targets.get(place))
                self.targets[place] = [
                    (endpoint["addresses"][0], target["port"])
                    for it in own
                    for target in it["ports"] or []
                    for endpoint in it["endpoints"] or []
                    if target["name"] == port["name"] and endpoint["conditions"]["ready"]
                ]
                if had_pods and not self.targets[place]:
                    say(f"the Service {service['metadata']['name']} has no ready pod, and closes new connections")
                if is_new:
                    ip(f"address replace {place[0]}/32 dev {SWITCH}")
                    arguments = (socket.create_server(place), lambda place=place: self.targets[place])
                    threading.Thread(target=forward, args=arguments, daemon=True).start()
