#!/usr/bin/env python3
"""Runs a test of the instances' scripts in an emulated machine with no route out.

    in_guest.py TEST [FILE…] FOLDER      `terraform/check boot group` runs this

These scripts format disks, stop units and ask a metadata service. Their tests give them stand-ins, but a script
that missed one would act on the developer's machine. The test gets copies of the files as its arguments.
"""

import shlex
import shutil
import sys
import sysconfig
from pathlib import Path

from harness.programs import ROOT, Programs
from harness.workspace import Workspace
from machines import network
from machines.guest import Guest
from machines.image import image, make_disk


def main() -> int:
    test, *files, work = map(Path, sys.argv[1:])
    debian = image()
    network.enter()
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    with Workspace(Programs(None, None), hurries=False) as workspace:
        given = workspace.folder / "given"
        shutil.copytree(ROOT / "terraform", given / "terraform")
        for file in files:
            shutil.copy(file, given)
        guest = Guest(workspace, debian, 1, "scripts")
        guest.hardware = ["-m", "4096"]
        # The guest has the same version of Python, so it can use this environment's packages.
        disks = {"given": given, "packages": Path(sysconfig.get_path("purelib"))}
        for name, folder in disks.items():
            disk = workspace.folder / f"{name}.img"
            make_disk(folder, disk)
            guest.hardware += ["-drive", f"file={disk},format=raw,if=none,id={name}"]
            guest.hardware += ["-device", f"virtio-blk,drive={name},serial={name}"]
        guest.power_on()
        for name in disks:
            device = f"/dev/disk/by-id/virtio-{name}"
            guest.run(f"udevadm wait {device}; mount --mkdir {device} /{name}")
        guest.run("echo 127.0.0.1 localhost scripts > /etc/hosts; mkdir /logs")
        words = [f"/given/terraform/tests/{test}", *(f"/given/{file.name}" for file in files)]
        code, said = guest.attempt(f"cd /logs; PYTHONPATH=/packages python3 -u {shlex.join(words)}")
        print(said.rstrip())
        if code:
            (work / "processes.log").write_text(guest.run("find /logs -name '*.log' -exec tail -vn +1 {} +"))
            print(f"the logs are in {work}")
        return code


if __name__ == "__main__":
    sys.exit(main())
