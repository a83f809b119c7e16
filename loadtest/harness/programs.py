"""Finds the programs: Tako and the load examples, which it builds unless they are named, and the peers."""

import functools
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from harness.errors import Failure, Missing

ROOT = Path(__file__).resolve().parents[2]
ENTRY = ROOT / "loadtest/run"
# The profile of cargo with which all is measured.
PROFILE = "dist"
BUILT = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / PROFILE
# The start of the line that says that a peer is left out.
SKIPPED = "SKIPPED "
# Where to get a program, if that is not Debian's package of the same name.
SOURCES = {
    "c++": "Debian's g++",
    "callgrind_control": "Debian's valgrind",
    "cargo": "Rust, or name the programs with --tako and --examples",
    "dqlite": "Debian's go-dqlite",
    "dqlite-benchmark": "Debian's go-dqlite",
    "etcd": "Debian's etcd-server",
    "ip": "Debian's iproute2",
    "litestream": "conda-forge's litestream",
    "nsenter": "Debian's util-linux",
    "ss": "Debian's iproute2",
    "unshare": "Debian's util-linux",
}


@functools.cache
def build(*selection: str) -> None:
    require("cargo")
    command = ["cargo", "build", "--quiet", "--profile", PROFILE, *selection]
    if subprocess.run(command, cwd=ROOT, check=False).returncode:
        raise Failure(f"`{' '.join(command)}` failed")


def executable(path: Path) -> Path:
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise Failure(f"{path} is no program")
    return path.absolute()


@dataclass(frozen=True)
class Programs:
    """The project's own programs. Ask for each before a server starts, because a build takes all cores."""

    named_tako: Path | None
    named_examples: Path | None

    def tako(self) -> Path:
        if not self.named_tako:
            build("--package", "tako")
        return executable(self.named_tako or BUILT / "tako")

    def example(self, name: str) -> Path:
        if not self.named_examples:
            build("--package", "tako-loadtest", "--example", name)
        return executable((self.named_examples or BUILT / "examples") / name)

    def simulator(self) -> Path:
        """The variable TAKO_SIM names it. Otherwise it is beside `tako`, and built if that is."""
        if named := os.environ.get("TAKO_SIM"):
            return executable(Path(named))
        if not self.named_tako:
            build("--package", "tako-sim")
        beside = self.tako().with_name("tako-sim")
        if not beside.exists():
            raise Missing(f"there is no {beside}; build the package tako-sim, and name it in TAKO_SIM")
        return executable(beside)

    def options(self) -> list[str]:
        """Gives another run of the harness the same programs."""
        examples = ["--examples", str(self.named_examples.absolute())] if self.named_examples else []
        return ["--tako", str(self.tako()), *examples]


def advice(name: str) -> str:
    return f"{name} is not installed; install " + SOURCES.get(name, f"Debian's {name}")


def require(*names: str) -> None:
    for name in names:
        if not shutil.which(name):
            raise Missing(advice(name))


def skip(peer: str, reason: str) -> None:
    print(f"{SKIPPED}{peer}: {reason}", file=sys.stderr)


def is_installed(name: str) -> bool:
    """For a peer that a measurement can do without. Says so if it is missing."""
    found = shutil.which(name) is not None
    if not found:
        skip(name, advice(name))
    return found


@functools.cache
def minio() -> Path:
    found = subprocess.run(
        [ROOT / "examples/minio/get-minio.sh"], check=False, stdout=subprocess.PIPE, text=True
    )
    if found.returncode:
        raise Missing("MinIO is not installed; put `minio` on the PATH, or install Go to build it")
    return Path(found.stdout.strip())


def output_of(*command: object, user: str | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end. If it fails, the message has the end of what it said."""
    words = list(map(str, command))
    # Another user may have no right to the current folder.
    folder = "/" if user else None
    done = subprocess.run(words, check=False, capture_output=True, text=True, user=user, cwd=folder)
    if done.returncode:
        said = (done.stdout + done.stderr)[-2000:]
        raise Failure(f"{Path(words[0]).name} failed with exit code {done.returncode}:\n{said}")
    return done


def version_of(*command: object) -> str:
    """The first version number that the command prints."""
    found = re.search(r"\d+(\.\d+)+", output_of(*command).stdout)
    return found[0] if found else "of an unknown version"
