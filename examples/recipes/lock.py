#!/usr/bin/env python3
"""Runs a command under a lock that expires if this process dies. docs/guides/recipes.md explains it.

    lock.py URL SECONDS COMMAND…        such as: lock.py http://localhost:8080/values/locks/report 30 ./report

The command finds its fencing number in the variable FENCE. Exit code 75: the lock was lost.
"""

import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
import uuid
from email.message import Message


def ask(method: str, url: str, headers: dict[str, str], body: bytes | None = None) -> tuple[int, Message, bytes]:
    """The status is 503 if there is no answer."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=15) as answer:
            return answer.status, answer.headers, answer.read()
    except urllib.error.HTTPError as error:
        if error.code not in (404, 412, 503):
            raise
        return error.code, error.headers, b""
    except OSError:
        return 503, Message(), b""


class Lock:
    """A value that names its owner. Only the owner writes it, and only with its version."""

    def __init__(self, url: str, seconds: float) -> None:
        self.url, self.seconds, self.owner = url, seconds, uuid.uuid4().hex.encode()
        self.etag, self.fence, self.until = "", 0, 0.0

    def write(self, condition: dict[str, str]) -> bool:
        begun = time.monotonic()
        status, headers, _ = ask("PUT", f"{self.url}?ttl={self.seconds * 1000:.0f}ms", condition, self.owner)
        if status == 200:
            self.etag, self.until = headers["ETag"], begun + self.seconds
            self.fence = self.fence or int(headers["X-Timestamp"])
        return status == 200

    def write_if_own(self) -> bool:
        """A write without an answer may have happened."""
        status, headers, owner = ask("GET", self.url, {})
        return status == 200 and owner == self.owner and self.write({"If-Match": headers["ETag"]})

    def take(self) -> None:
        while not (self.write({"If-None-Match": "*"}) or self.write_if_own()):
            time.sleep(0.1)

    def renew(self) -> bool:
        """False once the lock may have expired."""
        return self.write({"If-Match": self.etag}) or self.write_if_own() or time.monotonic() < self.until

    def release(self) -> None:
        ask("DELETE", self.url, {"If-Match": self.etag})


def main(url: str, seconds: str, *command: str) -> int:
    lock = Lock(url, float(seconds))
    lock.take()
    with subprocess.Popen(command, env={**os.environ, "FENCE": str(lock.fence)}) as process:
        while True:
            try:
                code = process.wait(lock.seconds / 3)
            except subprocess.TimeoutExpired:
                if lock.renew():
                    continue
                process.kill()
                return 75
            lock.release()
            return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 3 else __doc__)
