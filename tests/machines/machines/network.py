"""Namespaces with no way out, and the switch that joins the guests.

Invariant: no guest, server or device outlives the test. The test is the first process of its namespaces, and
the kernel ends all others with it.
"""

import os
import sys

from harness.programs import output_of

MARK = "TAKO_MACHINES_INSIDE"
SWITCH = "switch"
# The address at which guests reach the test's own servers.
HOST = "10.78.0.1"


def is_entered() -> bool:
    return MARK in os.environ


def enter() -> None:
    """Starts this program again in new namespaces. It returns only in there, where the switch is the network."""
    if not is_entered():
        sys.stdout.flush()
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]
        os.execvpe("unshare", [*unshare, sys.executable, *sys.orig_argv[1:]], os.environ | {MARK: "1"})
    ip("link set lo up")
    ip(f"link add {SWITCH} type bridge")
    ip(f"address add {HOST}/24 dev {SWITCH}")
    # Otherwise the switch would take the address of a guest's device, and change it as guests come and go.
    ip(f"link set {SWITCH} address 52:54:00:00:01:00 up")


def address(number: int) -> str:
    return f"10.78.0.{10 + number}"


def add_device(number: int) -> str:
    """Makes a guest's port at the switch, and returns its name."""
    name = f"tap{number}"
    ip(f"tuntap add {name} mode tap")
    ip(f"link set {name} master {SWITCH} up")
    return name


def ip(words: str) -> None:
    output_of("ip", *words.split())
