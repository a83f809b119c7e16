"""The run `arm`: ARM64 machines take the place and the data disk of each x86 machine, under load."""

import base64
import os
import subprocess
from pathlib import Path

from harness.errors import Failure, expect
from harness.programs import ROOT, output_of

from machines.cluster import Cluster, say
from machines.guest import Guest
from machines.history import History
from machines.image import Image, install_tools

TARGET = "aarch64-unknown-linux-gnu"
COMPILER = "aarch64-linux-gnu-gcc"
WRITES = 30


def build() -> None:
    """Builds the program for ARM64. It needs the network."""
    install_tools({COMPILER: "crossbuild-essential-arm64"})
    output_of("rustup", "target", "add", TARGET)
    linker = {"CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER": COMPILER}
    command = ["cargo", "build", "--release", "--target", TARGET, "--package", "tako"]
    if subprocess.run(command, cwd=ROOT, env=os.environ | linker, check=False).returncode:
        raise Failure(f"`{' '.join(command)}` failed")


def program() -> Path:
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / TARGET / "release/tako"


def run(cluster: Cluster, history: History, image: Image, tako: Path) -> None:
    """At the end only ARM64 machines answer, and they must have all that the others wrote."""
    history.wait_for_writes(4 * WRITES)
    package = cluster.folder / f"tako_{version(cluster)}_arm64.deb"
    for guest in reversed(cluster.guests):
        replace(cluster, guest, image, tako, package)
        cluster.wait_until_whole()
        history.wait_for_writes(WRITES)
        say(f"{guest.name} is an ARM64 machine now")
    history.judge().demand_right()
    cluster.check_logs()


def version(cluster: Cluster) -> str:
    return output_of(cluster.workspace.programs.tako(), "--version").stdout.split()[1]


def replace(cluster: Cluster, guest: Guest, image: Image, tako: Path, package: Path) -> None:
    units = " ".join(guest.run("cd /etc/systemd/system/multi-user.target.wants; echo tako-*").split())
    settings = base64.b64decode(guest.run("cd /etc/tako; tar -c *.env | base64"))
    guest.run(f"systemctl stop {units}; umount /var/lib/tako")
    cluster.check_logs()
    guest.cut_power()
    guest.use(image)
    guest.power_on()
    expect(guest.run("uname -m").strip(), "aarch64", f"the processor of {guest.name}")
    if not package.exists():
        package.write_bytes(pack(cluster, guest, tako))
    cluster.install_package(guest, package)
    # The user `tako` may have another number on this machine.
    guest.run("tar -x -C /etc/tako; chown -R tako: /var/lib/tako", settings)
    guest.run(f"systemctl enable --now {units}")


def pack(cluster: Cluster, guest: Guest, tako: Path) -> bytes:
    """deb.sh runs the program, so it needs an ARM64 machine."""
    sources = cluster.folder / "package.tar"
    output_of("tar", "-cf", sources, "-C", ROOT, "cmd/tako/package", "examples")
    guest.run("tar -x", sources.read_bytes())
    guest.write("tako", tako)
    packing = "TAKO_PACK_FAST=1 SOURCE_DATE_EPOCH=0 cmd/tako/package/deb.sh ./tako packed"
    return base64.b64decode(guest.run(f'chmod +x tako; base64 "$({packing})"'))
