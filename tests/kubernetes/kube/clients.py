"""Clients that write and read through the Service, without retries, and keep a ledger of what was acknowledged."""

import contextlib
import http.client
import json
import socket
import ssl
import threading
import time

from harness.errors import Failure, expect
from harness.web import exchange

from kube.site import Site

PAUSE_SECONDS = 0.1
# So that clients meet new proxies too.
REQUESTS_OF_A_CONNECTION = 30


class Clients:
    def __init__(self, site: Site) -> None:
        self.address = site.api.ask("GET", "/api/v1/namespaces/tako/services/tako")["spec"]["clusterIP"]
        self.trust = ssl.create_default_context(cafile=site.home / "tls/ca.pem")
        self.headers = {"Authorization": "Bearer " + (site.home / "operator.token").read_text().strip()}
        self.written: list[int] = []
        self.failures: list[str] = []
        self.is_over = threading.Event()
        with contextlib.closing(self.connect()) as connection:
            self.sql(connection, "CREATE TABLE ledger (n INTEGER PRIMARY KEY)")
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def connect(self) -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection("tako.tako.svc", context=self.trust, timeout=30)
        plain = socket.create_connection((self.address, 8080), timeout=30)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sock = self.trust.wrap_socket(plain, server_hostname="tako.tako.svc")
        return connection

    def ask(self, connection: http.client.HTTPSConnection, method: str, path: str, body: str = "") -> bytes:
        if not connection.sock:
            # The proxy has closed it in good order.
            connection.sock = self.connect().sock
        return exchange(connection, method, path, body, self.headers)

    def sql(self, connection: http.client.HTTPSConnection, script: str) -> bytes:
        return self.ask(connection, "POST", "/sql/ledger", script)

    def insert(self, connection: http.client.HTTPSConnection, number: int) -> None:
        self.sql(connection, f"INSERT INTO ledger VALUES ({number})")

    def pause_after(self, round_seconds: float) -> float:
        return PAUSE_SECONDS

    def work(self) -> None:
        number = 0
        while not self.is_over.is_set():
            try:
                with contextlib.closing(self.connect()) as connection:
                    for _ in range(REQUESTS_OF_A_CONNECTION):
                        number, began = number + 1, time.monotonic()
                        self.ask(connection, "PUT", f"/values/ledger/{number}", str(number))
                        self.insert(connection, number)
                        self.written.append(number)
                        found = self.ask(connection, "GET", f"/values/ledger/{self.written[number // 2 % len(self.written)]}")
                        expect(found.isdigit(), True, "an earlier value")
                        time.sleep(self.pause_after(time.monotonic() - began))
            except (OSError, http.client.HTTPException, Failure) as error:
                self.failures.append(f"{time.strftime('%H:%M:%S')} {error!r}")
                time.sleep(PAUSE_SECONDS)

    def demand_no_failure(self, during: str) -> None:
        expect(self.failures[:10], [], f"failed requests during {during}")

    def stop(self) -> None:
        self.is_over.set()
        self.thread.join()

    def check_ledger(self) -> None:
        with contextlib.closing(self.connect()) as connection:
            for number in self.written:
                expect(self.ask(connection, "GET", f"/values/ledger/{number}"), str(number).encode(), "a value")
            rows = json.loads(self.sql(connection, "SELECT n FROM ledger"))["rows"]
            lost = set(self.written) - {number for (number,) in rows}
            expect(lost, set(), "acknowledged rows that are lost")
