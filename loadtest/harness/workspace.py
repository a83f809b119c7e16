"""A temporary folder, free ports, and processes. All of them go when the workspace ends."""

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from harness.errors import Failure
from harness.figures import Figures
from harness.programs import Programs
from harness.web import LOOPBACK, Address

STOP_SECONDS_MAX = 120
# The system may offer a port again until a server listens on it.
given_ports: set[int] = set()


def free_address() -> Address:
    while True:
        with socket.create_server((LOOPBACK, 0)) as listener:
            port = listener.getsockname()[1]
        if port not in given_ports:
            given_ports.add(port)
            return Address(port)


def wait(what: str, holds: Callable[[], object], seconds_max: float = 60, every: float = 0.05) -> float:
    """Returns the seconds until it holds. A failed request or a missing file means "not yet"."""
    begun, last = time.monotonic(), ""
    while time.monotonic() < begun + seconds_max:
        try:
            if holds():
                return time.monotonic() - begun
        except OSError as error:
            last = f"; the last error: {error}"
        time.sleep(every)
    raise Failure(f"waited {seconds_max:.0f} s in vain for {what}{last}")


@dataclass(frozen=True)
class Process:
    name: str
    child: subprocess.Popen[bytes]
    log: Path

    @property
    def pid(self) -> int:
        return self.child.pid

    def is_running(self) -> bool:
        return self.child.poll() is None

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def failure(self, what: str) -> Failure:
        return Failure(f"{self.name}: {what}; the end of its log:\n{self.said()[-2000:]}")

    def wait_until(
        self, what: str, holds: Callable[[], object], seconds_max: float = 60, every: float = 0.05
    ) -> float:
        """Like `wait`, but fails at once if the process ends."""

        def holds_while_running() -> object:
            if not self.is_running():
                raise Failure(f"it ended with exit code {self.child.returncode} before {what}")
            return holds()

        try:
            return wait(what, holds_while_running, seconds_max, every)
        except Failure as error:
            raise self.failure(str(error)) from None

    def wait_for_answer(self, address: Address, path: str) -> None:
        self.wait_until(f"an answer to {path}", lambda: address.get(path) is not None)

    def wait_for_port(self, address: Address) -> None:
        def accepts() -> bool:
            with socket.create_connection((address.host, address.port), timeout=1):
                return True

        self.wait_until(f"port {address.port}", accepts)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Sends the signal, waits for the end, and returns the exit code."""
        self.child.send_signal(number)
        try:
            return self.child.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.child.kill()
            self.child.wait()
            raise self.failure(f"it did not stop within {STOP_SECONDS_MAX} s") from None

    def kill(self) -> None:
        self.stop(signal.SIGKILL)


class Workspace(contextlib.ExitStack):
    """What was started last ends first, because it may need the others while it stops."""

    def __init__(self, programs: Programs, hurries: bool, figures: Figures | None = None) -> None:
        super().__init__()
        self.programs = programs
        # With --hurry, waits for rest are short. The figures then mean nothing.
        self.hurries = hurries
        self.figures = figures or Figures()
        self.folder = self.temporary_folder()

    def inner(self) -> Self:
        """A workspace for one part of a measurement."""
        return type(self)(self.programs, self.hurries, self.figures)

    def temporary_folder(self, within: Path | None = None) -> Path:
        if within and not within.is_dir():
            raise Failure(f"{within} is no folder")
        return Path(
            self.enter_context(tempfile.TemporaryDirectory(prefix="tako-load-", dir=within))
        ).absolute()

    def write(self, name: str, text: str) -> Path:
        """Replaces the file at once, because a coordinator may watch it."""
        draft = self.folder / f"{name}.draft"
        draft.write_text(text)
        return draft.replace(self.folder / name)

    def pause_seconds(self, seconds: float) -> float:
        """The length of a pause in which servers come to rest."""
        return seconds / 10 if self.hurries else seconds

    def pause(self, seconds: float) -> None:
        time.sleep(self.pause_seconds(seconds))

    def start(
        self,
        name: str,
        *command: object,
        variables: Mapping[str, str] | None = None,
        last_signal: signal.Signals = signal.SIGKILL,
        user: str | None = None,
    ) -> Process:
        """Starts a program with a new log, NAME.log. One with children needs a `last_signal` that ends them.

        Its own process group keeps Ctrl-C away from it. It stays in this session, because Linux shares the
        cores equally among sessions: background work of one would compete with the requests of another.
        """
        log = self.folder / f"{name}.log"
        with log.open("wb") as file:
            child = subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env={**os.environ, **(variables or {})},
                cwd=self.folder,
                user=user,
                process_group=0,
            )
        process = Process(name, child, log)
        self.callback(process.stop, last_signal)
        return process
