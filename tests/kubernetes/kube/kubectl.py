"""`kubectl` for the stand-in of kubelet, which lacks streams: it does `exec` and `port-forward` by itself."""

import os
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

from harness.programs import output_of
from machines.network import HOST

from kube.control_plane import TOOLS
from kube.kubelet import PORT
from kube.services import forward

REAL = TOOLS / "kubectl"


def field(path: str, *selection: str) -> str:
    return output_of(REAL, "get", *selection, f"--output=jsonpath={{{path}}}").stdout


def pipe_input() -> None:
    """A real container never gets the file that is kubectl's input, which its user may be unable to open."""
    if Path("/proc/self/fd/0").is_file():
        read_end, write_end = os.pipe()
        subprocess.Popen(["cat"], stdout=write_end)
        os.close(write_end)
        os.dup2(read_end, 0)


def execute(selection: list[str], command: list[str]) -> None:
    selection = ["pod", *(word for word in selection if word not in ("-i", "-t", "-it"))]
    name = field(".metadata.namespace", *selection) + "/" + field(".metadata.name", *selection)
    trust = ssl.create_default_context(cafile=os.environ["TEST_API_AUTHORITY"])
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust))
    pid = opener.open(f"https://{HOST}:{PORT}/pid/{name}").read().decode()
    if not pid.isdigit():
        sys.exit(f"error: the container of {name} does not run")
    variables = dict(it.split("=", 1) for it in Path(f"/proc/{pid}/environ").read_text().split("\0") if it)
    owner = Path(f"/proc/{pid}").stat()
    pipe_input()
    for stream in (0, 1, 2):
        # A real container gets pipes that its user may open again, as /dev/stdin.
        if Path(f"/proc/self/fd/{stream}").is_fifo():
            os.fchown(stream, owner.st_uid, owner.st_gid)
    enter = ["nsenter", f"--target={pid}", "--net", "--mount", "--pid", "--root", "--wd"]
    os.execve("/usr/bin/nsenter", [*enter, f"-S{owner.st_uid}", f"-G{owner.st_gid}", *command], variables)


def main() -> None:
    verb, *words = sys.argv[1:] or [""]
    if verb == "exec":
        execute(words[: words.index("--")], words[words.index("--") + 1 :])
    elif verb == "port-forward":
        *selection, ports = words
        local, _, remote = ports.partition(":")
        path = ".spec.clusterIP" if selection[-1].startswith(("service/", "svc/")) else ".status.podIP"
        target = (field(path, *selection), int(remote or local))
        forward(socket.create_server(("127.0.0.1", int(local))), lambda: [target])
    else:
        os.execv(REAL, [REAL, *sys.argv[1:]])


if __name__ == "__main__":
    main()
