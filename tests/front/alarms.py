"""Has Prometheus watch a cluster with TLS and tokens, with the example's configuration and alarms."""

import json
import shutil

from harness.programs import ROOT, output_of
from harness.workspace import Workspace, free_address
from machines import Machines, run, say

EXAMPLE = ROOT / "examples/prometheus"
PROMETHEUS = shutil.which("prometheus") or ROOT / "target/tools/prometheus/usr/bin/prometheus"
SERVERS = ("n1", "n2", "n3", "p1")


class Site:
    def __init__(self, workspace: Workspace) -> None:
        folder, tako = workspace.folder, workspace.programs.tako()
        output_of(tako, "tls", "create", folder / "tls", "--host", "127.0.0.1")
        token = ["--file", folder / "tokens.yaml", "--out", folder / "prometheus.token"]
        output_of(tako, "token", "prometheus", "--scope", "monitor", *token)
        self.tokens = (folder / "tokens.yaml").read_text()
        self.machines = Machines(workspace, {})
        self.machines.start("c1", "--tls", "tls")
        for name in SERVERS:
            tokens = workspace.write(f"{name}.tokens", self.tokens)
            self.machines.start(name, "--tls", "tls", "--tokens", tokens)

        addresses = {"c1": self.machines.coordinator} | {name: self.machines.http[name] for name in SERVERS}
        self.names = {str(address): name for name, address in addresses.items()}
        text = (EXAMPLE / "prometheus.yaml").read_text().replace("15s", "1s")
        text = text.replace("c1.internal:4710", f"'{addresses['c1']}'")
        servers = ", ".join(f"'{addresses[name]}'" for name in SERVERS)
        text = text.replace("n1.internal:5711, n2.internal:5711, n3.internal:5711", servers)
        assert ".internal" not in text, "all targets must be on loopback"
        shutil.copy(EXAMPLE / "rules.yaml", folder)
        self.api = free_address()
        options = ["--config.file", workspace.write("prometheus.yaml", text), "--web.listen-address", self.api]
        self.prometheus = workspace.start("prometheus", PROMETHEUS, *options)

    def ask(self, path: str):
        return json.loads(self.api.get(f"/api/v1/{path}"))["data"]

    def alarms(self) -> set[tuple[str, str]]:
        """Those that fire or are pending, each with its process."""
        labels = [alert["labels"] for alert in self.ask("alerts")["alerts"]]
        return {(it["alertname"], self.names.get(it.get("instance"), "")) for it in labels}

    def shows(self, what: str, expected: set[tuple[str, str]]) -> None:
        self.prometheus.wait_until(what, lambda: self.alarms() == expected, every=0.2)
        say(what)

    def has_judged_all(self) -> bool:
        """True once each process has given metrics for so long that the rules have seen them."""
        query = "query?query=count_over_time(tako_epoch[1m])>3"
        return len(self.ask(query)["result"]) == len(self.names)


def test(workspace: Workspace) -> None:
    site = Site(workspace)
    site.prometheus.wait_until("the metrics of all processes", site.has_judged_all, every=0.2)
    site.shows("a healthy cluster has no alarm", set())
    workspace.write("p1.tokens", site.tokens + "typo: nothing\n")
    site.shows("a typo in a proxy's tokens has one", {("TakoCredentialsFaulty", "p1")})
    workspace.write("p1.tokens", "")
    site.shows("so has a file that locks Prometheus out", {("TakoUnreachable", "p1")})
    workspace.write("p1.tokens", site.tokens)
    site.shows("the cure ends it", set())
    for process in site.machines.running.values():
        process.kill()
    site.shows("a dead cluster has alarms", {("TakoUnreachable", name) for name in site.names.values()})


run(test)
