"""HTTP requests, each on a connection of its own. They ignore the proxy variables of the environment."""

import contextlib
import http.client
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

LOOPBACK = "127.0.0.1"


class Refused(OSError):
    """An answer whose status is no success."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True)
class Address:
    port: int
    host: str = LOOPBACK

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"http://{self}"

    def connect(self, seconds_max: float = 3600) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self.host, self.port, timeout=seconds_max)

    def ask(
        self, method: str, path: str, body: str | bytes = b"", headers: Mapping[str, str] | None = None
    ) -> bytes:
        with contextlib.closing(self.connect()) as connection:
            return exchange(connection, method, path, body, headers)

    def get(self, path: str) -> str:
        with contextlib.closing(self.connect(seconds_max=15)) as connection:
            return exchange(connection, "GET", path).decode()

    def metric(self, name: str) -> float:
        """The sum over all series of a metric, or the one series if the name has labels."""
        series = (line.rpartition(" ") for line in self.get("/metrics").splitlines())
        return sum(
            float(value) for labelled, _, value in series if name in (labelled, labelled.split("{")[0])
        )


def exchange(
    connection: http.client.HTTPConnection,
    method: str,
    path: str,
    body: str | bytes = b"",
    headers: Mapping[str, str] | None = None,
) -> bytes:
    connection.request(method, path, body or None, headers or {})
    answer = connection.getresponse()
    content = answer.read()
    if not 200 <= answer.status < 300:
        raise Refused(answer.status, f"{method} {path}: {answer.status} {content.decode(errors='replace')}")
    return content


def metric_sum(servers: Iterable[Address], name: str) -> int:
    return round(sum(server.metric(name) for server in servers))
