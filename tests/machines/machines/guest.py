"""One emulated machine: its power, and commands in it."""

import shlex
import socket
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from harness.errors import Failure
from harness.programs import output_of
from harness.workspace import Process, Workspace

from machines import network
from machines.image import COMMAND_PORT, Image

# Emulated machines are slow, above all if they share few cores.
SECONDS_MAX = 900
# Tako needs none of these, and together they would take much of a boot's time.
NEEDLESS_UNITS = """
dbus.service dbus.socket systemd-logind.service systemd-user-sessions.service systemd-update-utmp.service
systemd-update-utmp-runlevel.service systemd-pstore.service systemd-binfmt.service systemd-random-seed.service
modprobe@.service dev-hugepages.mount sys-kernel-debug.mount sys-kernel-tracing.mount timers.target
"""
# Later boots then spare udev some hundred terminals and other devices that nothing uses.
FEWER_DEVICES = r"""
printf '[Service]\nExecStart=\nExecStart=udevadm trigger -c add -s block -s net -s pci -s virtio\n' |
    install -D -m 644 /dev/stdin /etc/systemd/system/systemd-udev-trigger.service.d/few.conf
"""
DATA_DISK = "/dev/disk/by-id/virtio-data"
Result = TypeVar("Result")


class Guest:
    """It has the image as its root disk, and an empty second disk, `DATA_DISK`.

    The disks are qcow2 files. qemu writes their tables only when the guest flushes the disk. So a power cut loses
    the page cache, and also the newly written blocks that a real disk would have held in its own cache.
    """

    def __init__(self, workspace: Workspace, image: Image, number: int, name: str) -> None:
        self.workspace, self.number, self.name = workspace, number, name
        self.address, self.device = network.address(number), network.add_device(number)
        self.root, self.data = (workspace.folder / f"{name}-{disk}.qcow2" for disk in ("root", "data"))
        output_of("qemu-img", "create", "-f", "qcow2", "-o", "cluster_size=4096", self.data, "4G")
        self.boots = 0
        # Further options of qemu, such as more memory.
        self.hardware: list[str] = []
        self.qemu: Process | None = None
        self.use(image)

    def use(self, image: Image) -> None:
        """The next boot is that of a new machine with the same address and data disk."""
        self.image, self.is_new = image, True
        output_of("qemu-img", "create", "-f", "qcow2", "-b", image.disk, "-F", "raw", self.root)

    def power_on(self) -> None:
        """Returns when the guest takes commands. Its units may still be starting."""
        self.boots += 1
        kernel = "net.ifnames=0 ipv6.disable=1"
        kernel += f" systemd.hostname={self.name} systemd.machine_id={self.number:032x}"
        kernel += "".join(f" systemd.mask={unit}" for unit in NEEDLESS_UNITS.split())
        kernel += f" ip={self.address}:::24::eth0:off"
        self.qemu = self.workspace.start(
            f"{self.name}-console-{self.boots}",
            *self.image.architecture.qemu(self.image.kernel, f"file={self.root}", kernel),
            *self.hardware,
            *["-drive", f"file={self.data},if=none,id=data", "-device", "virtio-blk,drive=data,serial=data"],
            *["-netdev", f"tap,id=net,ifname={self.device},script=no,downscript=no"],
            *["-device", f"virtio-net,netdev=net,romfile=,mac=52:54:00:00:00:{self.number:02x}"],
        )
        self.wait_until("the guest takes commands", self.boot_id)
        if self.is_new:
            self.run(FEWER_DEVICES)
            self.is_new = False

    def cut_power(self) -> None:
        self.running().kill()

    def reboot(self) -> None:
        """As the command does: systemd stops all units in order."""
        before = self.boot_id()
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=100ms systemctl reboot")
        self.wait_until("the next boot", lambda: self.boot_id() != before)

    def boot_id(self) -> str:
        return self.run("cat /proc/sys/kernel/random/boot_id")

    def running(self) -> Process:
        if not self.qemu:
            raise Failure(f"{self.name} was never switched on")
        return self.qemu

    def wait_until(self, what: str, holds: Callable[[], object]) -> None:
        self.running().wait_until(what, holds, SECONDS_MAX, every=1)

    def attempt(self, script: str, stdin: bytes = b"") -> tuple[int, str]:
        """Runs a script of bash as root. Returns its exit code, and both of its outputs as one."""
        with socket.create_connection((self.address, COMMAND_PORT), timeout=5) as connection:
            connection.settimeout(SECONDS_MAX)
            connection.sendall(script.encode() + b"\0" + stdin)
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile(errors="replace") as answer:
                said, _, code = answer.read().rpartition("\n")
        if not code.isdigit():
            raise ConnectionError(f"{self.name} went away during a command")
        return int(code), said

    def run(self, script: str, stdin: bytes = b"") -> str:
        code, said = self.attempt(script, stdin)
        if code:
            raise Failure(f"on {self.name}, this ended with exit code {code}:\n{script}\n{said[-3000:]}")
        return said

    def write(self, path: str, content: str | bytes | Path) -> None:
        data = content.read_bytes() if isinstance(content, Path) else content
        self.run(f"cat > {shlex.quote(path)}", data.encode() if isinstance(data, str) else data)


def on_each(guests: Iterable[Guest], work: Callable[[Guest], Result]) -> list[Result]:
    """Does the work on all guests at the same time."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(work, guests))
