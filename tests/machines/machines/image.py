"""A disk with Debian and systemd, its kernel and its initrd. They are made once, and kept in target/tools/guests."""

import fcntl
import hashlib
import os
import shutil
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.errors import Failure, Missing
from harness.programs import ROOT, output_of

from machines.initrd import INIT, make_initrd

RELEASE = "bookworm"
PACKAGES = "systemd systemd-sysv udev dbus kmod iproute2 ca-certificates xfsprogs busybox-static"
# The programs that this machine needs, and their packages in Debian.
TOOLS = {
    "cpio": "cpio",
    "debootstrap": "debootstrap",
    "ip": "iproute2",
    "mke2fs": "e2fsprogs",
    "qemu-img": "qemu-utils",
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
# This machine cannot run the programs of another architecture, so the guest installs them in its first boot.
# Debian's own initrd is not used, and making it would take minutes.
DONE = "the image is complete"
SECOND_STAGE = f"""#!/bin/sh -e
export PATH=/usr/sbin:/usr/bin:/sbin:/bin INITRD=No
/debootstrap/debootstrap --second-stage
{SETUP}
rm /second-stage
mountpoint -q /proc || mount -t proc proc /proc
sync
echo u > /proc/sysrq-trigger
sleep 5
echo {DONE}
"""
SECOND_STAGE_SECONDS_MAX = 3 * 3600
# The console still shows the kernel's warnings, which explain errors of a disk.
QUIET = "quiet loglevel=5"
# These parameters of the kernel spare time in an emulator, whose timers may also be late.
EMULATED = "mitigations=off cryptomgr.notests no_timer_check nokaslr norandmaps audit=0 init_on_alloc=0"


@dataclass(frozen=True)
class Architecture:
    """`name` is Debian's."""

    name: str
    packages: str
    emulator: str
    emulator_package: str
    machine: str
    processor: str
    console: str

    def qemu(self, kernel: Path, root: str, parameters: str) -> list[object]:
        """Starts a machine whose only device is its root disk. `root` has qemu's options for that drive.

        It is always emulated. Some virtual hosts offer a KVM in which no guest boots.
        """
        return [
            *[self.emulator, "-machine", f"{self.machine},accel=tcg", "-cpu", self.processor],
            *["-m", "1024", "-nodefaults", "-display", "none", "-serial", "stdio"],
            *["-kernel", kernel, "-initrd", initrd_of(kernel)],
            *["-append", f"rw console={self.console} {QUIET} {EMULATED} {parameters}"],
            *["-drive", f"{root},if=none,id=root", "-device", "virtio-blk,drive=root,serial=root"],
        ]


def initrd_of(kernel: Path) -> Path:
    return kernel.with_name("initrd")


# The vector instructions of newer processors are slow in the emulator.
X86 = Architecture("amd64", "python3 curl", "qemu-system-x86_64", "qemu-system-x86", "q35", "Westmere", "ttyS0")
# The processor is that of AWS's Graviton2. deb.sh needs binutils.
ARM = Architecture("arm64", "binutils", "qemu-system-aarch64", "qemu-system-arm", "virt", "neoverse-n1", "ttyAMA0")


@dataclass(frozen=True)
class Image:
    disk: Path
    kernel: Path
    architecture: Architecture = X86


def install_tools(tools: Mapping[str, str]) -> None:
    """Takes programs with their packages."""
    if os.geteuid():
        raise Missing("guests need root, for debootstrap and their network")
    lacking = [package for program, package in tools.items() if not shutil.which(program)]
    if lacking and not shutil.which("apt-get"):
        raise Missing(f"install these packages of Debian, or their like: {' '.join(lacking)}")
    if lacking:
        output_of("apt-get", "update")
        output_of("apt-get", "install", "--yes", "--no-install-recommends", *lacking)


def image(more_packages: Sequence[str] = (), architecture: Architecture = X86) -> Image:
    """Finds or makes the image. Making it needs Debian's mirror, so call this before `network.enter`."""
    own = [f"linux-image-cloud-{architecture.name}", *architecture.packages.split()]
    packages = [*PACKAGES.split(), *own, *more_packages]
    name = hashlib.sha256(repr((RELEASE, packages, FILES, SETUP, INIT)).encode()).hexdigest()[:16]
    folder = (ROOT / "target/tools/guests" / name).resolve()
    found = Image(folder / "root.img", folder / "vmlinuz", architecture)
    install_tools(TOOLS | {architecture.emulator: architecture.emulator_package})
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not found.kernel.exists():
            make(found, packages)
    return found


def make(wanted: Image, packages: Sequence[str]) -> None:
    name = wanted.architecture.name
    print(f"making an image of Debian for {name}; this takes some minutes", file=sys.stderr)
    is_foreign = name != output_of("dpkg", "--print-architecture").stdout.strip()
    with tempfile.TemporaryDirectory(dir=wanted.disk.parent) as place:
        root = Path(place, "root")
        options = ["--variant=minbase", f"--arch={name}", "--include=" + ",".join(packages)]
        # Its mounts end with the namespace, also if it fails.
        output_of("unshare", "--mount", "debootstrap", *["--foreign"] * is_foreign, *options, RELEASE, root)
        for path, text in FILES.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text.lstrip())
        kernel = unpack_kernel(root, Path(place, "kernel"))
        if is_foreign:
            finish_in_guest(root, kernel, wanted)
        else:
            output_of("chroot", root, "sh", "-ec", SETUP)
            make_disk(root, wanted.disk)
        initrd_of(kernel).replace(initrd_of(wanted.kernel))
        # The kernel comes last, because it shows that the image is complete.
        kernel.replace(wanted.kernel)


def unpack_kernel(root: Path, folder: Path) -> Path:
    """Takes the kernel from the packages that debootstrap has fetched, and makes its initrd beside it."""
    for package in ("linux-image-[0-9]*", "busybox-static_*"):
        output_of("dpkg-deb", "-x", next(root.glob(f"var/cache/apt/archives/{package}.deb")), folder)
    kernel = next(folder.glob("boot/vmlinuz-*"))
    make_initrd(folder, initrd_of(kernel))
    return kernel


def finish_in_guest(root: Path, kernel: Path, wanted: Image) -> None:
    """Makes the disk. The guest has no network."""
    (root / "second-stage").write_text(SECOND_STAGE)
    (root / "second-stage").chmod(0o755)
    make_disk(root, wanted.disk)
    # The kernel panics when the script ends, and that ends qemu.
    drive = f"file={wanted.disk},format=raw,cache=unsafe"
    qemu = [*wanted.architecture.qemu(kernel, drive, "start=/second-stage panic=-1"), "-no-reboot"]
    bounded = ["timeout", "--foreground", SECOND_STAGE_SECONDS_MAX]
    said = output_of(*bounded, *qemu).stdout
    if DONE not in said:
        raise Failure(f"the second stage of debootstrap failed:\n{said[-4000:]}")


def make_disk(root: Path, disk: Path) -> None:
    disk.unlink(missing_ok=True)
    features = "lazy_itable_init=0,lazy_journal_init=0"
    output_of("mke2fs", "-q", "-t", "ext4", "-E", features, "-d", root, disk, "4G")
