"""Starts the servers that Tako is compared with, and MinIO. Each function returns when its server answers."""

import os
import secrets
import shutil
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import programs
from harness.errors import Failure
from harness.web import Address
from harness.workspace import Process, Workspace, free_address

# memcached and PostgreSQL refuse to run as root.
UNPRIVILEGED = "nobody" if os.getuid() == 0 else None


@dataclass(frozen=True)
class Peer:
    process: Process
    address: Address


def listening(process: Process, address: Address) -> Peer:
    process.wait_for_port(address)
    return Peer(process, address)


def memcached(workspace: Workspace) -> Peer:
    workspace.figures.versions["memcached"] = programs.version_of("memcached", "--version")
    address = free_address()
    options = ["-l", address.host, "-p", address.port, "-U", 0, "-t", 2, "-m", 256]
    user = ["-u", UNPRIVILEGED] if UNPRIVILEGED else []
    return listening(workspace.start("memcached", "memcached", *options, *user), address)


def redis(workspace: Workspace, syncs: bool = False) -> Peer:
    """Unless it syncs each write, it writes no file."""
    workspace.figures.versions["redis"] = programs.version_of("redis-server", "--version")
    address = free_address()
    options = ["--bind", address.host, "--port", address.port, "--dir", workspace.temporary_folder()]
    append = ["--appendonly", "yes", "--appendfsync", "always"] if syncs else ["--appendonly", "no"]
    return listening(workspace.start("redis", "redis-server", *options, "--save", "", *append), address)


def least(workspace: Workspace, *options: str) -> Peer:
    """The minimal server, loadtest/examples/least.rs."""
    address, program = free_address(), workspace.programs.example("least")
    file = workspace.temporary_folder() / "least"
    return listening(workspace.start(f"least-{address.port}", program, address, file, *options), address)


def etcd(workspace: Workspace, count: int) -> list[Address]:
    workspace.figures.versions["etcd"] = programs.version_of("etcd", "--version")
    clients, members = ([free_address() for _ in range(count)] for _ in range(2))
    everyone = ",".join(f"etcd{at}={member.url}" for at, member in enumerate(members))
    processes = []
    for at, (client, member) in enumerate(zip(clients, members, strict=True)):
        name = f"etcd{at}"
        options = ["--name", name, "--data-dir", workspace.folder / name, "--initial-cluster", everyone]
        options += ["--listen-client-urls", client.url, "--advertise-client-urls", client.url]
        options += ["--listen-peer-urls", member.url, "--initial-advertise-peer-urls", member.url]
        processes.append(workspace.start(name, "etcd", *options))
    for process, client in zip(processes, clients, strict=True):
        process.wait_for_answer(client, "/health")
    return clients


def compile_rocksdb(workspace: Workspace) -> Path | None:
    """Returns the server of loadtest/rocksdb.cc, or says why there is none."""
    if not programs.is_installed("c++"):
        return None
    program, source = workspace.folder / "rocksdb", programs.ROOT / "loadtest/rocksdb.cc"
    try:
        programs.output_of("c++", "-O2", "-std=c++17", "-o", program, source, "-lrocksdb", "-lpthread")
    except Failure as failure:
        first = str(failure).splitlines()[1]
        programs.skip("RocksDB", f"it does not compile; install Debian's librocksdb-dev ({first})")
        return None
    return program


@dataclass(frozen=True)
class Postgresql:
    programs: Path
    address: Address

    def client(self, name: str, *options: object, user: str | None = None) -> str:
        place = ["-h", self.address.host, "-p", self.address.port, "-U", "postgres"]
        return programs.output_of(self.programs / name, *place, *options, user=user).stdout


def pgbench() -> Path | None:
    return max(Path("/usr/lib/postgresql").glob("*/bin/pgbench"), default=None)


def postgresql(workspace: Workspace) -> Postgresql | None:
    """Starts a primary with a synchronous standby, or says why it cannot."""
    found = pgbench()
    if not found:
        programs.skip("PostgreSQL", "it is not in /usr/lib/postgresql; install Debian's postgresql")
        return None
    workspace.figures.versions["PostgreSQL"] = programs.version_of(found, "--version")
    primary, folder = Postgresql(found.parent, free_address()), workspace.temporary_folder()
    if UNPRIVILEGED:
        shutil.chown(folder, UNPRIVILEGED)

    def start(name: str, address: Address, *options: str) -> None:
        command = [primary.programs / "postgres", "-D", folder / name, "-h", address.host, "-p", address.port]
        process = workspace.start(
            name, *command, "-k", "", *options, last_signal=signal.SIGQUIT, user=UNPRIVILEGED
        )
        # Its own messages may be translated, but this file is not.
        state = folder / name / "postmaster.pid"
        process.wait_until("it is ready", lambda: "ready" in state.read_text().split())

    initdb = [primary.programs / "initdb", "-A", "trust", "-U", "postgres", folder / "primary"]
    programs.output_of(*initdb, user=UNPRIVILEGED)
    start("primary", primary.address, "-c", "synchronous_standby_names=*")
    primary.client("pg_basebackup", "-c", "fast", "-R", "-D", folder / "standby", user=UNPRIVILEGED)
    start("standby", free_address())
    return primary


class Minio:
    """A running MinIO with one empty bucket, `tako`."""

    USER = "tako"
    REGION = "us-east-1"

    def __init__(self, workspace: Workspace, drives: Sequence[Path]) -> None:
        self.address, self.password = free_address(), secrets.token_hex(16)
        for drive in drives:
            # MinIO treats a folder that exists in each drive as a bucket.
            (drive / "tako").mkdir(parents=True)
        variables = {"MINIO_ROOT_USER": self.USER, "MINIO_ROOT_PASSWORD": self.password}
        variables |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
        if len(drives) > 1:
            # Otherwise it refuses drives on the system's own disk.
            variables["MINIO_CI_CD"] = "on"
        command = [programs.minio(), "server", "--quiet", "--address", self.address, *drives]
        self.process = workspace.start("minio", *command, variables=variables)
        self.process.wait_for_answer(self.address, "/minio/health/cluster")

    def variables(self, through: Address | None = None) -> dict[str, str]:
        """Leads Tako to this server, directly or through a relay."""
        endpoint = (through or self.address).url
        return {
            "AWS_ENDPOINT": endpoint,
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ENDPOINT_URL_S3": endpoint,
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": self.REGION,
            "AWS_ACCESS_KEY_ID": self.USER,
            "AWS_SECRET_ACCESS_KEY": self.password,
        }
