"""Restarts two proxies behind HAProxy with the example's configuration, and judges the ledger of their clients."""

import contextlib
import http.client
import json
import signal
import ssl
from typing import Any

from harness.errors import Failure, expect
from harness.programs import ROOT, output_of
from harness.web import Address, Refused, exchange
from harness.workspace import Process, Workspace, free_address, wait
from machines import TOOLS, Machines, run, say

# The delays that docs/operating/balancers.md recommends. The long one lets libSQL's client replace its WebSocket.
SHORT, LONG = "5s", "70s"
WRITERS, FEEDS = ("https", "wss", "values"), ("polls", "events")

# A line of clients.mjs.
Entry = dict[str, Any]


class Site:
    """A running cluster with TLS and tokens, behind HAProxy."""

    def __init__(self, workspace: Workspace) -> None:
        self.workspace, self.machines = workspace, Machines(workspace, {})
        tako, self.tls = workspace.programs.tako(), workspace.folder / "tls"
        self.tokens = workspace.folder / "tokens.yaml"
        output_of(tako, "tls", "create", self.tls, "--host", "127.0.0.1")
        scopes = ["--scope", "read", "--scope", "write"]
        self.token = output_of(tako, "token", "app", *scopes, "--file", self.tokens).stdout.strip()
        self.machines.start("c1", "--tls", self.tls, "--store", workspace.folder / "store")
        for node in "n1", "n2", "n3":
            self.start(node, "--store", workspace.folder / "store")
        for proxy in "p1", "p2":
            self.start(proxy, "--stop-delay", SHORT)
        for proxy in "p1", "p2":
            self.wait_for_all_replicas(proxy)
        self.entrances = {"http": free_address(), "tcp": free_address()}
        self.haproxy = self.start_haproxy()

    def start(self, name: str, *options: object) -> None:
        self.machines.start(name, "--tls", self.tls, "--tokens", self.tokens, *options)

    def wait_for_all_replicas(self, proxy: str) -> None:
        address = self.machines.http[proxy]
        self.machines.running[proxy].wait_until(
            "it is ready", lambda: self.ask(address, "/readyz?replicas=all")
        )

    def start_haproxy(self) -> Process:
        both = "".join((self.tls / name).read_text() for name in ("cert.pem", "key.pem"))
        variables = {
            "TAKO_HTTPS": self.entrances["http"],
            "TAKO_TCP": self.entrances["tcp"],
            "TAKO_P1": self.machines.http["p1"],
            "TAKO_P2": self.machines.http["p2"],
            "TAKO_CERTIFICATE": self.workspace.write("haproxy.pem", both),
            "TAKO_AUTHORITY": self.tls / "ca.pem",
            "LD_LIBRARY_PATH": ":".join(
                map(str, [*TOOLS.glob("haproxy/usr/lib/*-gnu"), TOOLS / "haproxy/usr/lib"])
            ),
        }
        # -dW makes each warning about the configuration an error.
        command = [
            TOOLS / "haproxy/usr/sbin/haproxy",
            "-db",
            "-dW",
            "-f",
            ROOT / "examples/haproxy/haproxy.cfg",
        ]
        process = self.workspace.start(
            "haproxy", *command, variables={k: str(v) for k, v in variables.items()}
        )
        for entrance in self.entrances.values():
            process.wait_for_port(entrance)
        return process

    def ask(self, address: Address, path: str) -> bytes:
        context = ssl.create_default_context(cafile=self.tls / "ca.pem")
        connection = http.client.HTTPSConnection(address.host, address.port, timeout=60, context=context)
        with contextlib.closing(connection):
            return exchange(connection, "GET", path, headers={"Authorization": f"Bearer {self.token}"})

    def verdict(self, proxy: str) -> str:
        """HAProxy's last word on a proxy, such as `DOWN, reason: …`."""
        _, has_spoken, rest = self.haproxy.said().rpartition(f"Server requests/{proxy} is ")
        return rest.partition("\n")[0] if has_spoken else "UP"

    def restart(self, proxy: str, delay: str) -> str:
        """Restarts a proxy as a supervisor does, and gives it this delay. Returns why HAProxy left it out."""
        self.machines.stop(proxy)
        self.haproxy.wait_until(f"it leaves {proxy} out", lambda: self.verdict(proxy).startswith("DOWN"))
        why = self.verdict(proxy)
        self.start(proxy, "--stop-delay", delay)
        self.haproxy.wait_until(f"it takes {proxy} back", lambda: self.verdict(proxy).startswith("UP"))
        return why


class Ledger:
    """The clients of both entrances, and all that they have noted."""

    def __init__(self, site: Site) -> None:
        self.site = site
        variables = {"TOKEN": site.token, "NODE_EXTRA_CA_CERTS": str(site.tls / "ca.pem")}
        variables["NODE_PATH"] = str(TOOLS / "node/node_modules")
        program = ROOT / "tests/front/clients.mjs"
        self.processes = {
            entrance: site.workspace.start(entrance, "node", program, entrance, address, variables=variables)
            for entrance, address in site.entrances.items()
        }

    def of(self, entrance: str, kind: str, having: str) -> list[Entry]:
        """The entries of a client that have this field."""
        process = self.processes[entrance]
        if not process.is_running():
            raise process.failure("the clients have ended")
        # The last line may be incomplete.
        entries = (json.loads(line) for line in process.said().split("\n")[:-1] if line.startswith("{"))
        return [it for it in entries if it["client"] == f"{entrance}-{kind}" and having in it]

    def succeeded(self, entrance: str, kind: str) -> list[int]:
        if kind in FEEDS:
            return [int(it["key"].rpartition("/")[2]) for it in self.of(entrance, kind, "key")]
        return [it["number"] for it in self.of(entrance, kind, "number") if "error" not in it]

    def errors(self) -> list[Entry]:
        return [it for at in self.processes for kind in WRITERS + FEEDS for it in self.of(at, kind, "error")]

    def wait_for_progress(self) -> None:
        before = {
            (at, kind): len(self.succeeded(at, kind)) for at in self.processes for kind in WRITERS + FEEDS
        }

        def all_went_on() -> bool:
            return all(count + 5 <= len(self.succeeded(*client)) for client, count in before.items())

        wait("each client to go on", all_went_on, seconds_max=180, every=1)

    def judge(self, entrance: str) -> None:
        """Ends the writers. All that was acknowledged must be stored once and be in the feeds, and nothing else."""
        self.processes[entrance].child.send_signal(signal.SIGUSR2)
        wait("the writers' end", lambda: all(self.of(entrance, kind, "ended") for kind in WRITERS), every=0.5)
        address = self.site.entrances[entrance]
        for kind in "https", "wss":
            path = f"/sql/{entrance}-{kind}?sql=SELECT+number+FROM+t+ORDER+BY+number"
            stored = [row[0] for row in json.loads(self.site.ask(address, path))["rows"]]
            expect(stored, sorted(2 * self.succeeded(entrance, kind)), f"the rows of {entrance}-{kind}")
        written = set(self.succeeded(entrance, "values"))

        def feeds_are_whole() -> bool:
            return all(set(self.succeeded(entrance, kind)) == written for kind in FEEDS)

        wait("the feeds to name exactly the written keys", feeds_are_whole, every=0.5)
        if len(streams := self.of(entrance, "events", "connected")) < 3:
            raise Failure(f"the restarts ended only {len(streams) - 1} streams of events")
        counts = ", ".join(f"{len(self.succeeded(entrance, kind))} {kind}" for kind in WRITERS)
        say(f"mode {entrance}: the data and both feeds agree with the ledger of {counts}")


def is_refused_socket(error: Entry) -> bool:
    """The one failure that the manual allows: a transaction on a WebSocket, at its first statement."""
    is_stop = "the server stops" in error["error"]
    return bool(error["client"].endswith("-wss") and error["stage"] == "first" and is_stop)


def without_quorum(site: Site) -> None:
    """While no proxy is ready, clients must still get Tako's answers, not HAProxy's."""
    for node in "n1", "n2":
        site.machines.running[node].kill()
    site.haproxy.wait_until(
        "no proxy is ready", lambda: all("DOWN" in site.verdict(it) for it in ("p1", "p2"))
    )
    for entrance, address in site.entrances.items():
        try:
            site.ask(address, "/readyz")
        except Refused as refusal:
            if "partition" in str(refusal):
                continue
        raise Failure(f"mode {entrance} does not pass on what the cluster lacks")
    say("without a quorum, both entrances still lead to the proxies")


def test(workspace: Workspace) -> None:
    site = Site(workspace)
    ledger = Ledger(site)
    ledger.wait_for_progress()
    # Each restart drives all WebSockets and streams to the other proxy, which is the next to stop.
    for proxy, delay, next_delay in ("p1", SHORT, LONG), ("p2", SHORT, SHORT), ("p1", LONG, SHORT):
        before = ledger.errors()
        why = site.restart(proxy, next_delay)
        ledger.wait_for_progress()
        errors = [it for it in ledger.errors() if it not in before]
        failed = [it for it in ledger.errors() if not is_refused_socket(it)] if delay == SHORT else errors
        expect(failed, [], f"the failures up to the restart of {proxy} with a delay of {delay}")
        if "code: 503" not in why:
            raise Failure(f"HAProxy did not learn of the stop from /readyz: {proxy} was {why}")
        say(f"{proxy} restarted with a delay of {delay}; WebSockets refused {len(errors)} transactions")
    for entrance in site.entrances:
        ledger.judge(entrance)
    without_quorum(site)


run(test)
