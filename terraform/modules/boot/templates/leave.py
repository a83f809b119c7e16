#!/usr/bin/python3
"""Stops the node in good order before its instance ends.

Owns: watching the metadata service for a scale-in or a spot notice, and the end of the lifecycle hook.
In: /etc/tako/boot.json. Autoscaling terminates the instance only after other nodes have its partitions.
"""
import json
import subprocess
import time
import urllib.error

from boot import Aws, Metadata, arguments, log
from in_service import end_hook

EVERY_SECONDS = 2


def find(metadata: Metadata, path: str) -> str:
    """Returns an entry, or "" if there is none."""
    try:
        return metadata.get(path).strip()
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        return ""


def main() -> None:
    _, host = arguments(__doc__.splitlines()[0])
    told = json.loads(host.path("/etc/tako/boot.json").read_text())
    aws = Aws(told["region"], Metadata())
    stopped = False
    while True:
        try:
            ends = find(aws.metadata, "autoscaling/target-lifecycle-state") == "Terminated"
            if not stopped and (ends or find(aws.metadata, "spot/instance-action")):
                log("this instance will end; its node leaves the cluster")
                # Returns when the node has handed its partitions over, and has drained.
                subprocess.run(["systemctl", "stop", "tako-node.service"], check=True)
                stopped = True
            if ends and end_hook(aws, told["leave"]):
                return
        except (OSError, subprocess.CalledProcessError) as error:
            log(f"will retry: {error}")
        time.sleep(EVERY_SECONDS)


if __name__ == "__main__":
    main()
