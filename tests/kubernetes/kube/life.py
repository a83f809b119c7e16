"""The run `life`: a cluster is installed by the manual, changed under load by helm alone, and hurt."""

import json
import re
import signal
import time
from pathlib import Path

from harness.errors import expect
from harness.programs import ROOT
from harness.workspace import wait
from machines.cluster import manual, say

from kube.clients import Clients
from kube.kubelet import MACHINES, Kubelet
from kube.site import CHART, PAGE, VERSION, Site

# CoreDNS keeps an address for 5 s here.
QUICK = "nodes: {minReadySeconds: 8}\nproxies: {stopDelaySeconds: 5}"
PODS = "/api/v1/namespaces/tako/pods"
WAIT_SECONDS = 180


class Life:
    def __init__(self, site: Site, kubelet: Kubelet) -> None:
        self.site, self.kubelet = site, kubelet
        self.values: dict[str, str] = {}

    def run(self) -> None:
        self.site.make_secrets()
        self.refuse_wrong_values()
        self.refuse_wrong_stores()
        self.install()
        self.scrape()
        clients = Clients(self.site)
        for change in (self.change_settings, self.refuse_wrong_changes, self.upgrade, self.grow, self.shrink):
            change()
            clients.demand_no_failure(change.__name__)
            say(f"{change.__name__}: no request has failed in {len(clients.written)} rounds")
        self.lose_volume()
        self.refuse_unsafe_restart()
        self.lose_master_and_node()
        clients.stop()
        clients.check_ledger()
        say(f"all {len(clients.written)} rounds are stored; failed requests: {clients.failures}")

    def pods(self, role: str) -> list[dict]:
        return self.site.api.items(f"{PODS}?labelSelector=app.kubernetes.io/component={role}")

    def status(self) -> dict:
        coordinators = (self.kubelet.pod(f"tako/tako-coordinator-{n}") for n in (0, 1))
        pod = next(it for it in coordinators if it.container.pid()).name.removeprefix("tako/")
        command = f"kubectl exec -i {pod} -- tako ctl status --output json --token-file /dev/stdin"
        said = self.site.attempt(f"cat operator.token | {command}")[1]
        return json.loads(said) if said.startswith("{") else {}

    def wait_until_ready(self, count: int) -> None:
        def are_ready() -> bool:
            pods = self.pods("node")
            ready = [it for it in pods if self.kubelet.pod(f"tako/{it['metadata']['name']}").was_ready]
            return len(pods) == len(ready) == count and self.status().get("well")

        wait(f"{count} ready nodes", are_ready, WAIT_SECONDS, every=2)

    def upgrade_command(self, changes: dict[str, str]) -> str:
        options = "".join(f" --set-json '{key}={value}'" for key, value in (self.values | changes).items())
        return manual(PAGE, "helm upgrade").strip() + options

    def helm_upgrade(self, changes: dict[str, str]) -> str:
        said = self.site.run(self.upgrade_command(changes))
        self.values |= changes
        return said

    def refuse_wrong_values(self) -> None:
        site = self.site
        site.run(site.install_commands(QUICK).replace("helm install", "helm template"))
        cases = {
            "node.count=5": "'node' not allowed",
            "settings.histroy=7d": "'histroy' not allowed",
            "partitions=30": "partitions",
            "nodes.count=2": "each partition needs 3 nodes",
            "store.secret=": "credentials for the bucket are missing",
            "store.url=bucket": "store/url",
        }
        for wrong, cause in cases.items():
            site.refused(f"helm template tako {CHART} --values values.yaml --set {wrong}", cause)
        rules = (ROOT / "examples/prometheus/rules.yaml").read_text()
        expect((ROOT / CHART / "rules.yaml").read_text() == rules, True, "the chart's copy of the alarms is current")
        options = "--set prometheus.enabled=true --set serviceAccount.annotations.role=tako"
        rendered = site.run(f"helm lint --strict {CHART} -f values.yaml; helm template tako {CHART} -f values.yaml {options}")
        for part in ("kind: PodMonitor", "alert: TakoNoMaster", '{"role":"tako"}', "serviceAccountName: tako"):
            expect(part in rendered, True, f"the rendered chart has `{part}`")
        say("wrong values are refused")

    def refuse_wrong_stores(self) -> None:
        site = self.site
        site.run("kubectl create secret generic wrong --from-literal AWS_ACCESS_KEY_ID=a --from-literal AWS_SECRET_ACCESS_KEY=b")
        install = f"helm install tako {CHART} --values values.yaml --set applyTimeout=2s"
        site.refused(f"{install} --set settings.history=soon", "history: line")
        site.run("helm uninstall tako")
        cases = {
            "store.url=s3://typo/prefix": "bucket does not exist",
            "store.secret=wrong": "Access Key Id",
            "store.secret=absent": 'secret "absent" not found',
        }
        for wrong, cause in cases.items():
            site.refused(f"{install} --set {wrong}", "not done after 2s")
            describe = manual(PAGE, "kubectl describe pod")
            wait(f"`{cause}` at the pod", lambda: cause in site.attempt(describe)[1], WAIT_SECONDS, every=2)  # noqa: B023
            site.run("helm uninstall tako --wait --cascade foreground")
        expect(list(site.bucket.iterdir()), [], "objects in the bucket")
        say("the pods name a wrong bucket, wrong keys and a missing secret")

    def install(self) -> None:
        self.site.run(self.site.install_commands(QUICK))
        said = self.site.run(manual(PAGE, "kubectl port-forward"))
        expect("hello" in said and "healthy: one node may be lost" in said, True, f"the first value in:\n{said}")
        expect({MACHINES[it["spec"]["nodeName"]] for it in self.pods("node")}, set("abc"), "the nodes' zones")
        expect([it["lag_seconds"] for it in self.status()["nodes"]], [0, 0, 0], "the nodes' lags")
        evict = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "tako-node-0"}}
        self.site.api.ask("POST", f"{PODS}/tako-node-0/eviction", evict)
        second = json.dumps(evict).replace("node-0", "node-1")
        self.site.refused(f"echo '{second}' | kubectl create --raw {PODS}/tako-node-1/eviction -f -", "disruption budget")
        wait("the evicted pod to stop", lambda: not self.kubelet.pod("tako/tako-node-0").was_ready, WAIT_SECONDS)
        self.wait_until_ready(3)
        say("the manual leads to a first value; only one node at a time is evicted")

    def scrape(self) -> None:
        """Asks each pod for its metrics, with the port, name and credentials that the PodMonitor gives Prometheus."""
        render = f"helm template tako {CHART} -f values.yaml --set prometheus.enabled=true -s templates/prometheus.yaml"
        monitor = self.site.run(render).split("---")[1]
        endpoints = dict(re.findall(r"- port: (\w+)(.*?)(?=- port:|\Z)", monitor, re.DOTALL))
        for pod in self.pods("node") + self.pods("proxy") + self.pods("coordinator"):
            (port,) = [it for it in pod["spec"]["containers"][0]["ports"] if it["name"] in endpoints]
            settings = endpoints[port["name"]]
            name = re.search(r"serverName: (.*)", settings)[1] + f":{port['containerPort']}"
            command = f"curl -sSf --cacert tls/ca.pem --resolve {name}:{pod['status']['podIP']} https://{name}/metrics"
            command += ' --oauth2-bearer "$(cat operator.token)"' * ("authorization:" in settings)
            command += " --cert tls/cert.pem --key tls/key.pem" * ("keySecret:" in settings)
            expect("\ntako_epoch 1" in self.site.run(command), True, f"the metrics of {pod['metadata']['name']}")
        say("the settings of the PodMonitor reach the metrics of all pods")

    def uids(self) -> set[str]:
        return {it["metadata"]["uid"] for role in ("node", "proxy", "coordinator") for it in self.pods(role)}

    def published(self) -> dict:
        coordinator = self.kubelet.pod("tako/tako-coordinator-0").address
        name = "tako-coordinator-0.tako-peers.tako.svc:4710"
        tls = "--cacert tls/ca.pem --cert tls/cert.pem --key tls/key.pem"
        return json.loads(self.site.run(f"curl -sSf {tls} --resolve {name}:{coordinator} https://{name}/configuration"))

    def change_settings(self) -> None:
        before = self.uids()
        self.site.run(self.upgrade_command({"settings.history": "false"}) + "; helm rollback tako --wait")
        expect(self.published()["added"]["history"], "1d", "the history after a rollback")
        self.helm_upgrade({"settings.history": '"7d"', "settings.backups": '[{"every": "1m", "keep": 2}]'})
        expect(self.published()["added"]["history"], "7d", "the published history")
        expect(self.uids(), before, "the pods after a change that needs no restart")

    def refuse_wrong_changes(self) -> None:
        pods, epoch = self.uids(), self.published()["epoch"]
        self.site.refused(self.upgrade_command({"partitions": "64"}), "the cluster has 32, the file says 64")
        self.site.refused(self.upgrade_command({"store.url": '"s3://bucket/other"'}), "store.url: the data are in")
        larger = {"nodes.volumeSize": '"30Gi"', "settings.history": '"3d"'}
        self.site.refused(self.upgrade_command(larger), "nodes.volumeSize and nodes.storageClass cannot change")
        expect((self.uids(), self.published()["epoch"]), (pods, epoch), "the pods and the configuration")

    def upgrade(self) -> None:
        before = self.uids()
        self.helm_upgrade({"image.tag": '"next"', "settings.journal.disk": '"2GiB"'})
        self.wait_until_ready(3)
        wait("all old pods to end", lambda: not self.uids() & before, WAIT_SECONDS, every=1)
        expect(self.published()["configuration"]["journal"]["disk"], "2GiB", "the published size of journals")

    def partitions(self) -> dict[str, int]:
        return {it["id"]: it["partitions"] for it in self.status()["nodes"]}

    def grow(self) -> None:
        said = self.helm_upgrade({"nodes.count": "5"})
        expect("Set nodes.zones" in said, True, "the warning about zones")
        self.wait_until_ready(5)
        zones = [MACHINES[it["spec"]["nodeName"]] for it in self.pods("node")]
        self.helm_upgrade({"nodes.zones": json.dumps(zones)})
        held = self.partitions()
        expect((len(held), sum(held.values()), 0 in held.values()), (5, 96, False), f"the partitions of {held}")

    def shrink(self) -> None:
        self.helm_upgrade({"nodes.count": "3"})
        self.wait_until_ready(3)
        expect(list(self.partitions().values()), [32] * 3, "the partitions of the nodes")
        # The two nodes return with their old volumes.
        self.site.run("helm rollback tako --wait")
        self.values["nodes.count"] = "5"
        self.wait_until_ready(5)
        expect(len(self.partitions()), 5, "the nodes after the rollback")

    def volume_of(self, name: str) -> Path:
        return self.kubelet.pod(f"tako/{name}").container.update_volumes()["data"]

    def lose_volume(self) -> None:
        before = self.volume_of("tako-node-1")
        self.kubelet.pod("tako/tako-node-1").container.send(signal.SIGKILL)
        self.site.run(manual(PAGE, "kubectl delete persistentvolumeclaim"))
        wait("the volume to go", lambda: not before.exists(), WAIT_SECONDS)
        self.wait_until_ready(5)
        say("a node has returned with an empty volume")

    def hold_down(self, name: str):
        pod = self.kubelet.pod(f"tako/{name}")
        pod.is_held = True
        pod.container.send(signal.SIGKILL)
        return pod

    def refuse_unsafe_restart(self) -> None:
        """The first node that a rolling update stops shares partitions with the dead one."""
        rows = self.published()["table"].popitem()[1]
        victim = next(node for row in rows if "tako-node-4" in row for node in row if node != "tako-node-4")
        dead, before = self.hold_down(victim), self.uids()
        self.site.refused(self.upgrade_command({"image.tag": f'"{VERSION}"'}), f"{victim} does not answer")
        expect(self.uids(), before, "the pods after the refused upgrade")

        def lags() -> bool:
            return any(it["id"] == victim and (it["lag_seconds"] or 0) > 2 for it in self.status()["nodes"])

        wait("the lag of the dead node", lags, WAIT_SECONDS, every=1)
        dead.is_held = False
        self.wait_until_ready(5)
        say("an upgrade is refused while a node is down, and that node's lag shows")

    def lose_master_and_node(self) -> None:
        self.helm_upgrade({"settings.auto_replace": "true"})
        master, begun = self.status()["coordinator"]["master"], time.monotonic()
        lost = [self.hold_down(master), self.hold_down("tako-node-2")]

        def is_healed() -> bool:
            status = self.status()
            coordinator = status.get("coordinator", {})
            is_replaced = coordinator.get("replaced") == ["tako-node-2"] and not coordinator["migration"]
            return is_replaced and all(it["health"]["state"] == "whole" for it in status["nodes"])

        wait("the master to end", lambda: not lost[0].container.pid())
        wait("a whole cluster", is_healed, WAIT_SECONDS, every=1)
        say(f"the master and a node were killed; the cluster was whole after {time.monotonic() - begun:.0f} s")
        heir = self.kubelet.pod(f"tako/{self.status()['coordinator']['master']}").container
        wait("a backup of the new master", lambda: "backup made" in heir.log.read_text().partition("takes over")[2], WAIT_SECONDS)
        for pod in lost:
            pod.is_held = False
        self.wait_until_ready(5)
        expect(self.status()["coordinator"]["master"] != master, True, "the old master follows")
