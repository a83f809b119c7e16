"""Has OpenTelemetry's collector receive the traces and metrics of a cluster, with the example's configuration."""

import json
import re
import secrets
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from harness.cluster import HURRIED, wait_for_steps
from harness.errors import Failure, expect
from harness.peers import Minio
from harness.programs import ROOT, output_of
from harness.workspace import Process, Workspace, free_address, wait
from machines import TOOLS, Machines, run, say

EXAMPLE = ROOT / "examples/compose/collector.yaml"
NODES = ("n1", "n2", "n3")
# The id of the caller's own span.
CALLER = "00f067aa0ba902b7"
KEY, VALUE = "whose-key", "whose-value"
# The protocol of each process, and whether it uses gzip and mutual TLS. So a whole trace needs all four ways.
WAYS = {
    "c1": ("http/protobuf", False),
    "p1": ("http/protobuf", False),
    "n1": ("grpc", False),
    "n2": ("http/protobuf", True),
    "n3": ("grpc", True),
}
ROLES = {"c": "tako-coordinator", "n": "tako-node", "p": "tako-proxy"}


def attributes(holder: dict[str, Any]) -> dict[str, str]:
    return {it["key"]: str(*it["value"].values()) for it in holder.get("attributes", [])}


@dataclass(frozen=True)
class Span:
    id: str
    parent: str
    name: str
    resource: dict[str, str]

    @property
    def process(self) -> str:
        return self.resource["service.instance.id"]


class Collector:
    """The collector with the example's pipelines on loopback. Further pipelines write all of OTLP into files."""

    process: Process

    def __init__(self, workspace: Workspace) -> None:
        self.workspace, self.tls, self.exposed = workspace, workspace.folder / "tls", free_address()
        output_of(workspace.programs.tako(), "tls", "create", self.tls, "--host", "127.0.0.1")
        self.ports = {way: free_address() for way in sorted(set(WAYS.values()))}
        places = {
            "0.0.0.0:4317": self.ports["grpc", False],
            "0.0.0.0:4318": self.ports["http/protobuf", False],
            "0.0.0.0:9464": self.exposed,
        }
        # This build has no receiver for Prometheus.
        example = re.sub(r"(?m)^  prometheus:\n(    .*\n)+", "", EXAMPLE.read_text())
        example = example.replace("[prometheus, otlp]", "[otlp]")
        # An address that is new in the example fails here, before the collector could use it.
        example = re.sub(r'"([\w.]+:\d+)"', lambda found: f'"{places[found[1]]}"', example)
        workspace.write("example.yaml", example)
        workspace.write("more.yaml", json.dumps(self.additions()))

    def additions(self) -> dict[str, object]:
        files = {"cert_file": "tls/cert.pem", "key_file": "tls/key.pem", "client_ca_file": "tls/ca.pem"}
        plain = {"include_metadata": True}
        secure = {
            name: {**plain, "endpoint": str(self.ports[protocol, True]), "tls": files}
            for name, protocol in (("grpc", "grpc"), ("http", "http/protobuf"))
        }
        signals = ("traces", "metrics")
        pipeline = {"receivers": ["otlp", "otlp/tls"], "processors": ["resource"]}
        header = {"key": "header", "from_context": "metadata.x-of", "action": "upsert"}
        return {
            "receivers": {
                "otlp": {"protocols": {"grpc": plain, "http": plain}},
                "otlp/tls": {"protocols": secure},
            },
            "processors": {"resource": {"attributes": [header]}},
            "exporters": {f"file/{it}": {"path": f"{it}.json", "append": True} for it in signals},
            "service": {
                # Otherwise it serves its own metrics at a fixed port.
                "telemetry": {"metrics": {"level": "none"}},
                "pipelines": {f"{it}/file": {**pipeline, "exporters": [f"file/{it}"]} for it in signals},
            },
        }

    def start(self) -> None:
        files = ["--config", "example.yaml", "--config", "more.yaml"]
        self.process = self.workspace.start("collector", TOOLS / "collector", *files)
        self.process.wait_until("it is ready", lambda: "Everything is ready" in self.process.said())

    def variables(self, process: str) -> dict[str, str]:
        protocol, is_secure = WAYS[process]
        exporter = {
            "ENDPOINT": f"{'https' if is_secure else 'http'}://{self.ports[protocol, is_secure]}",
            "PROTOCOL": protocol,
            "HEADERS": "x-of=variable",
        }
        if is_secure:
            files = {"CERTIFICATE": "ca.pem", "CLIENT_CERTIFICATE": "cert.pem", "CLIENT_KEY": "key.pem"}
            exporter |= {name: str(self.tls / file) for name, file in files.items()} | {"COMPRESSION": "gzip"}
        return {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in exporter.items()} | {
            "OTEL_METRIC_EXPORT_INTERVAL": "5000",
            "OTEL_RESOURCE_ATTRIBUTES": "service.namespace=shop",
            "OTEL_TRACES_SAMPLER": "parentbased_always_off",
            "NO_PROXY": "127.0.0.1",
        }

    def received(self, file: str, kind: str) -> Iterator[tuple[dict[str, str], dict[str, Any]]]:
        """All `Spans` or `Metrics`, each with the attributes of its resource."""
        # The last line may be incomplete.
        for line in (self.workspace.folder / file).read_text().split("\n")[:-1]:
            for part in json.loads(line)[f"resource{kind}"]:
                for scope in part[f"scope{kind}"]:
                    yield from ((attributes(part["resource"]), it) for it in scope[kind.lower()])

    def trace(self, trace: str) -> list[Span]:
        return [
            Span(it["spanId"], it.get("parentSpanId", ""), it["name"], resource)
            for resource, it in self.received("traces.json", "Spans")
            if it["traceId"] == trace
        ]

    def wait_for_paths(self, trace: str, *patterns: str) -> list[Span]:
        """Waits until each pattern matches a path from the caller's span, and all spans have their parents."""

        def is_whole() -> bool:
            found = paths(self.trace(trace))
            has_all = all(any(re.fullmatch(pattern, it) for it in found) for pattern in patterns)
            return has_all and all(it.startswith("caller") for it in found)

        try:
            wait(f"the paths {patterns}", is_whole, every=0.5)
        except Failure as failure:
            raise Failure("\n".join([f"{failure}; the trace has:", *paths(self.trace(trace))])) from None
        return self.trace(trace)


def paths(spans: list[Span]) -> list[str]:
    """The ways to all spans, such as `caller > p1 GET /values/{key} > p1 read`."""
    by_id = {span.id: span for span in spans}

    def path(to: str) -> str:
        if span := by_id.get(to):
            return f"{path(span.parent)} > {span.process} {span.name}"
        return "caller" if to == CALLER else "MISSING"

    return sorted({path(span.id) for span in spans})


def expect_resource(resource: dict[str, str], version: str) -> None:
    process = resource["service.instance.id"]
    wanted = {"service.name": ROLES[process[0]], "service.instance.id": process, "service.version": version}
    wanted |= {"service.namespace": "shop", "header": "argument" if WAYS[process][1] else "variable"}
    expect(resource, wanted, f"the resource and the header of {process}")


class Site:
    """A running cluster over MinIO that tells a collector."""

    def __init__(self, workspace: Workspace) -> None:
        self.minio = Minio(workspace, [workspace.folder / "drive"])
        # Without copies on the disk, a read after a restart must go to the store.
        self.machines = Machines(workspace, {**HURRIED, "store": "s3://tako/cluster", "cache": {"disk": 0}})
        self.collector, self.proxy = Collector(workspace), self.machines.http["p1"]
        self.version = output_of(workspace.programs.tako(), "--version").stdout.split()[1]
        self.collector.start()
        self.start(*WAYS)

    def start(self, *names: str) -> None:
        for name in names:
            options = ["--otlp-headers", "x-of=argument"] if WAYS[name][1] else []
            self.machines.start(
                name, *options, variables=self.minio.variables() | self.collector.variables(name)
            )
        for name in *NODES, "p1":
            self.machines.running[name].wait_for_answer(self.machines.http[name], "/readyz?replicas=all")

    def ask(self, trace: str, method: str, path: str, body: str = "", flags: str = "01") -> bytes:
        return self.proxy.ask(method, path, body, {"traceparent": f"00-{trace}-{CALLER}-{flags}"})

    def write_is_traced(self, trace: str) -> None:
        self.ask(trace, "PUT", f"/values/{KEY}", VALUE)
        start = "caller > p1 PUT /values/{key} > p1 write > p1 Replica/Put"
        self.collector.wait_for_paths(
            trace, *(f"{start} > {n} Replica/Put > {n} journal commit" for n in NODES)
        )


def one_trace(site: Site) -> None:
    trace, unsampled = secrets.token_hex(16), secrets.token_hex(16)
    # A node reads one block of a partition when it starts, so there must be more.
    cold = {f"/values/{KEY}-{number}": secrets.token_hex(16 << 10) for number in range(8)}
    for path, value in cold.items():
        site.ask(unsampled, "PUT", path, value, flags="00")
    wait_for_steps([site.machines.http[node] for node in NODES])
    for node in NODES:
        site.machines.running[node].kill()
    site.start(*NODES)
    for path, value in cold.items():
        expect(site.ask(trace, "GET", path), value.encode(), "the value from the store")
    site.write_is_traced(trace)
    read = r"caller > p1 GET /values/{key} > p1 read > p1 Replica/Get > (n\d) Replica/Get"
    spans = site.collector.wait_for_paths(trace, rf"{read} > \1 snapshot read > \1 store read")
    say("\n".join(["one trace spans proxy, replicas and store:", *paths(spans)]))
    for span in spans:
        expect_resource(span.resource, site.version)
    expect(site.collector.trace(unsampled), [], "the trace that its caller does not sample")


def other_requests(site: Site) -> None:
    put = json.dumps({"op": "put", "key": KEY, "value": VALUE})
    for path, body, pattern in (
        ("/batch", put, r".* > p1 write > .* journal commit"),
        (f"/sql/{KEY}", f"CREATE TABLE t AS SELECT '{VALUE}'", r".* > n\d sql commit > .* journal commit"),
        (f"/sql/{KEY}?read", "SELECT * FROM t", r".* > n\d sql read > .* Replica/\w+"),
    ):
        trace = secrets.token_hex(16)
        site.ask(trace, "POST", path, body)
        site.collector.wait_for_paths(trace, pattern)
    if "whose" in (site.machines.workspace.folder / "traces.json").read_text():
        raise Failure("a span has a key or a value")
    say("traces of batches and SQL reach the replicas, and no span has a key or a value")


def series_names(text: str, having: str = "") -> set[str]:
    """The names in Prometheus's format, of the series with this text in their labels."""
    return {re.split("[{ ]", it)[0] for it in text.splitlines() if it.startswith("tako_") and having in it}


def wait_for_none(what: str, lacking: Callable[[], object]) -> None:
    try:
        wait(f"all {what}", lambda: not lacking(), every=1)
    except Failure as failure:
        raise Failure(f"{failure}: {lacking()}") from None


def metrics(site: Site) -> None:
    """Alarms and dashboards rely on the names, so they must pass the collector unchanged."""
    addresses = {name: site.machines.http.get(name, site.machines.coordinator) for name in WAYS}
    own = {name: series_names(address.get("/metrics")) for name, address in addresses.items()}

    def not_pushed() -> dict[str, set[str]]:
        lacking = {name: set(names) for name, names in own.items()}
        for resource, metric in site.collector.received("metrics.json", "Metrics"):
            expect_resource(resource, site.version)
            endings = ["_bucket", "_sum", "_count"] if "histogram" in metric else [""]
            lacking[resource["service.instance.id"]] -= {metric["name"] + ending for ending in endings}
        return {name: names for name, names in lacking.items() if names}

    def not_exposed() -> dict[str, set[str]]:
        exposed = site.collector.exposed.get("/metrics")
        # The example's pipeline has no receiver with TLS.
        plain = [name for name, (_, is_secure) in WAYS.items() if not is_secure]
        lacking = {name: own[name] - series_names(exposed, f'instance="{name}"') for name in plain}
        return {name: names for name, names in lacking.items() if names}

    def wrong_counts() -> dict[str, tuple[float, float]]:
        exposed, counts = site.collector.exposed.get("/metrics"), {}
        for name in "tako_spans_sent_total", "tako_request_seconds_count":
            values = re.findall(rf'^{name}{{.*instance="p1".*}} (\S+)$', exposed, re.MULTILINE)
            counts[name] = (sum(map(float, values)), site.proxy.metric(name))
        return {name: (told, real) for name, (told, real) in counts.items() if not 0 < told == real}

    wait_for_none("metrics by OTLP", not_pushed)
    wait_for_none("metrics in the collector's exposition", not_exposed)
    wait_for_none("counts to be those of /metrics", wrong_counts)
    say(f"the collector has all {len(set().union(*own.values()))} names of /metrics")


def collector_away(site: Site) -> None:
    """Any failed request raises an error."""

    def serve_until_all_drop_spans() -> None:
        addresses = [site.machines.http[name] for name in (*NODES, "p1")]
        before = {it: it.metric("tako_spans_dropped_total") for it in addresses}

        def have_dropped() -> bool:
            trace = secrets.token_hex(16)
            try:
                site.ask(trace, "PUT", "/values/away", trace)
                expect(site.ask(trace, "GET", "/values/away"), trace.encode(), "the value")
            except OSError as error:
                raise Failure(f"a request failed while the collector was away: {error}") from None
            return all(count < it.metric("tako_spans_dropped_total") for it, count in before.items())

        wait("each process to drop spans", have_dropped, seconds_max=120, every=0.2)

    site.collector.process.child.send_signal(signal.SIGSTOP)
    serve_until_all_drop_spans()
    site.collector.process.kill()
    serve_until_all_drop_spans()
    site.collector.start()
    site.write_is_traced(secrets.token_hex(16))
    say("no request failed while the collector was frozen or gone, and traces came again afterwards")


def test(workspace: Workspace) -> None:
    site = Site(workspace)
    for check in one_trace, other_requests, metrics, collector_away:
        check(site)


run(test)
