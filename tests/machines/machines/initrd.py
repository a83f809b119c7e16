"""The initrd of the guests. It only mounts the first virtio disk as the root.

Debian's kernel needs no initrd for NVMe, but qemu's NVMe disk hangs now and then. Debian's own initrd starts udev,
which is slow in an emulator.
"""

import shutil
import subprocess
import tempfile
from pathlib import Path

# Each module comes after those that it needs.
MODULES = "virtio virtio_ring virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk"
# The kernel passes its parameter `start` as a variable.
INIT = f"""#!/busybox sh
set -e
for module in {MODULES}; do /busybox insmod /$module.ko; done
/busybox mkdir -p /dev /disk
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /disk
/busybox umount /dev
exec /busybox switch_root /disk "${{start:-/sbin/init}}"
"""


def make_initrd(files: Path, initrd: Path) -> None:
    """`files` is a folder with the files of the kernel's package and of busybox-static."""
    with tempfile.TemporaryDirectory() as place:
        shutil.copy(files / "bin/busybox", place)
        for module in MODULES.split():
            shutil.copy(next(files.glob(f"lib/modules/*/kernel/drivers/*/{module}.ko")), place)
        Path(place, "init").write_text(INIT)
        Path(place, "init").chmod(0o755)
        names = "".join(f"{file.name}\n" for file in Path(place).iterdir())
        with initrd.open("wb") as archive:
            command = ["cpio", "--create", "--format=newc", "--quiet"]
            subprocess.run(command, cwd=place, input=names.encode(), stdout=archive, check=True)
