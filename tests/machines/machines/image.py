"""A disk with Debian and systemd, and its kernel. They are made once, and kept in target/tools/guests."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.errors import Missing
from harness.programs import ROOT, output_of

RELEASE = "bookworm"
PACKAGES = "systemd systemd-sysv udev dbus kmod iproute2 linux-image-cloud-amd64 python3 curl ca-certificates xfsprogs"
# The programs that this machine needs, and their packages in Debian.
TOOLS = {
    "debootstrap": "debootstrap",
    "ip": "iproute2",
    "mke2fs": "e2fsprogs",
    "qemu-img": "qemu-utils",
    "qemu-system-x86_64": "qemu-system-x86",
}
COMMAND_PORT = 4000
# The files that the image adds to Debian. They run the test's commands, at less cost than SSH.
FILES = {
    "etc/systemd/system/commands.socket": f"""
[Socket]
ListenStream={COMMAND_PORT}
Accept=yes
[Install]
WantedBy=sockets.target
""",
    "etc/systemd/system/commands@.service": """
[Unit]
CollectMode=inactive-or-failed
[Service]
ExecStart=/bin/bash /usr/local/lib/command
StandardInput=socket
StandardError=inherit
KillMode=process
""",
    "usr/local/lib/command": """
# Reads a script up to a NUL, runs it with the rest as its input, and ends the output with its exit code.
IFS= read -r -d '' script
HOME=/root bash -euo pipefail -c "cd; $script"
printf '\\n%d' $?
""",
}
SETUP = """
systemctl enable commands.socket systemd-networkd systemd-network-generator
systemctl mask getty.target apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service
ln -sf multi-user.target /usr/lib/systemd/system/default.target
apt-get clean
rm -rf /var/lib/apt/lists/* /boot/initrd* /etc/resolv.conf /etc/hostname
: > /etc/machine-id
"""


@dataclass(frozen=True)
class Image:
    disk: Path
    kernel: Path


def install_tools() -> None:
    if os.geteuid():
        raise Missing("guests need root, for debootstrap and their network")
    lacking = [package for program, package in TOOLS.items() if not shutil.which(program)]
    if lacking and not shutil.which("apt-get"):
        raise Missing(f"install these packages of Debian, or their like: {' '.join(lacking)}")
    if lacking:
        output_of("apt-get", "update")
        output_of("apt-get", "install", "--yes", "--no-install-recommends", *lacking)


def image(more_packages: Sequence[str] = ()) -> Image:
    """Finds or makes the image. Making it needs Debian's mirror, so call this before `network.enter`."""
    packages = [*PACKAGES.split(), *more_packages]
    name = hashlib.sha256(repr((RELEASE, packages, FILES, SETUP)).encode()).hexdigest()[:16]
    folder = (ROOT / "target/tools/guests" / name).resolve()
    found = Image(folder / "root.img", folder / "vmlinuz")
    install_tools()
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not found.kernel.exists():
            make(found, packages)
    return found


def make(wanted: Image, packages: Sequence[str]) -> None:
    print("making an image of Debian; this takes some minutes", file=sys.stderr)
    with tempfile.TemporaryDirectory(dir=wanted.disk.parent) as place:
        root = Path(place, "root")
        include = "--include=" + ",".join(packages)
        # Its mounts end with the namespace, also if it fails.
        output_of("unshare", "--mount", "debootstrap", "--variant=minbase", include, RELEASE, root)
        for name, text in FILES.items():
            (root / name).write_text(text.lstrip())
        subprocess.run(["chroot", root, "sh", "-ec", SETUP], check=True, capture_output=True)
        wanted.disk.unlink(missing_ok=True)
        features = "lazy_itable_init=0,lazy_journal_init=0"
        output_of("mke2fs", "-q", "-t", "ext4", "-E", features, "-d", root, wanted.disk, "4G")
        # The kernel comes last, because it shows that the image is complete.
        next(root.glob("boot/vmlinuz-*")).replace(wanted.kernel)
