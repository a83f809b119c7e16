"""Clients for an emulated machine, in which a healthy node can be silent for seconds.

A proxy then ends a script with `outcome unknown`. These clients repeat such a script, but only if Kubernetes has left
the node alone. So a pod that is stopped or replaced still may not fail a request.
"""

import http.client
import re
from datetime import UTC, datetime

from harness.errors import expect
from harness.web import Refused

from kube.clients import PAUSE_SECONDS, Clients
from kube.site import Site

PODS = "/api/v1/namespaces/tako/pods"
SILENT = re.compile(r"outcome unknown: (tako-node-\d+) stopped answering")
REPEATS_MAX = 5
PAUSE_SECONDS_MAX = 2


class PatientClients(Clients):
    def __init__(self, site: Site) -> None:
        self.api, self.repeats = site.api, 0
        super().__init__(site)

    def pause_after(self, round_seconds: float) -> float:
        """Pods have priority, so on a slow host a steady load would leave kubelet no time to start one."""
        return min(max(PAUSE_SECONDS, 4 * round_seconds), PAUSE_SECONDS_MAX)

    def insert(self, connection: http.client.HTTPSConnection, number: int) -> None:
        began = datetime.now(UTC)
        for repeat in range(REPEATS_MAX + 1):
            try:
                self.sql(connection, f"INSERT {'OR IGNORE ' if repeat else ''}INTO ledger VALUES ({number})")
                return
            except Refused as error:
                silent = SILENT.search(str(error))
                if repeat == REPEATS_MAX or not silent or not self.is_left_alone(silent[1], began):
                    raise
                self.repeats += 1

    def is_left_alone(self, name: str, since: datetime) -> bool:
        return any(
            pod["name"] == name
            and "deletionTimestamp" not in pod
            and datetime.fromisoformat(pod["creationTimestamp"]) < since
            for pod in (pod["metadata"] for pod in self.api.items(PODS))
        )

    def demand_no_failure(self, during: str) -> None:
        """A node that has crashed is silent too, but its container restarts."""
        super().demand_no_failure(during)
        restarted = [
            pod["metadata"]["name"]
            for pod in self.api.items(PODS)
            if any(container["restartCount"] for container in pod["status"].get("containerStatuses", []))
        ]
        expect(restarted, [], f"pods that restarted during {during}")
