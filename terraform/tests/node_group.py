"""Lets the rendered node group grow and shrink, with real processes and moto as autoscaling.

The coordinator runs scale.py against moto. For each instance that moto then lists, this module starts the
rendered node and leave.py, with a metadata service of its own. moto keeps no instance in a lifecycle hook,
so a small server takes the call that ends one.

    node_group.py OUTPUTS TAKO      in_guest.py runs this; OUTPUTS has those of module tako, as JSON
"""
import contextlib
import getpass
import http.server
import json
import logging
import os
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path

import boto3
import moves
import yaml
from boot_test import REGION, MetadataService, serve, stop
from botocore.config import Config
from moto.server import ThreadedMotoServer

GROUP = "shop-node"


def until(what, holds):
    end = time.monotonic() + moves.WAIT_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise TimeoutError(f"waited too long for {what}")
        time.sleep(0.2)


def install(user_data, root):
    """Writes the files of the user data below `root`, and returns the content of boot.json."""
    for file in yaml.safe_load(user_data)["write_files"]:
        path = root / file["path"].lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(file["content"].replace("#!/usr/bin/python3", f"#!{sys.executable}"))
        path.chmod(int(file["permissions"], 8))
    return json.loads((root / "etc/tako/boot.json").read_text())


def environment(cleanup, endpoint, answers):
    metadata = serve(type("Metadata", (MetadataService,), {"ANSWERS": answers}))
    cleanup.callback(stop, metadata)
    return {
        "PATH": os.environ["PATH"],
        "AWS_REGION": REGION,
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{metadata.server_port}",
    }


class Instance:
    """The node of an instance, and leave.py beside it."""

    def __init__(self, cluster, cleanup, name, number):
        self.answers = {**MetadataService.ANSWERS, "/latest/meta-data/instance-id": name}
        # Calls that end a hook, each with the node's exit code at that moment.
        self.hooks = []
        instance, root = self, cluster.work / name

        class Autoscaling(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"])).decode()
                call = dict(urllib.parse.parse_qsl(body))
                if call["Action"] == "CompleteLifecycleAction":
                    instance.hooks.append((call["InstanceId"], call["LifecycleHookName"], instance.node.poll()))
                self.send_response_only(200)
                self.end_headers()

        text = cluster.user_data["node_group"].replace("${TAKO_HOST}", f"127.0.2.{number}")
        cluster.user_data[name] = text.replace("${TAKO_ZONE}", f"{REGION}{'abc'[number % 3]}")
        install(cluster.user_data[name], root)
        cluster.start(name)
        self.node = cluster.processes[name]
        threading.Thread(target=self.node.wait, daemon=True).start()
        systemctl = root / "systemctl"
        systemctl.write_text(f"#!/bin/sh\nkill {self.node.pid}\ntail --pid {self.node.pid} -f /dev/null\n")
        systemctl.chmod(0o755)
        hooks = serve(Autoscaling)
        cleanup.callback(stop, hooks)
        env = environment(cleanup, f"http://127.0.0.1:{hooks.server_port}", self.answers)
        command = [root / "usr/local/lib/tako/leave.py", "--root", root, "--user", getpass.getuser()]
        env["PATH"] = f"{root}:{env['PATH']}"
        cluster.processes[f"{name}-leave"] = subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL)


def autoscaling(cleanup):
    """Starts moto with an empty group. Returns its address, and a function that lists the instances."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    moto.start()
    cleanup.callback(moto.stop)
    endpoint = "http://{}:{}".format(*moto.get_host_and_port())
    session, patient = boto3.Session("a", "b", region_name=REGION), Config(read_timeout=moves.WAIT_SECONDS)
    client = session.client("autoscaling", endpoint_url=endpoint, config=patient)
    client.create_launch_configuration(
        LaunchConfigurationName=GROUP, ImageId="ami-12c6146b", InstanceType="i4g.large"
    )
    client.create_auto_scaling_group(
        AutoScalingGroupName=GROUP,
        LaunchConfigurationName=GROUP,
        MinSize=0,
        MaxSize=2,
        AvailabilityZones=[f"{REGION}a"],
    )

    def instances():
        group = client.describe_auto_scaling_groups()["AutoScalingGroups"][0]
        return {instance["InstanceId"] for instance in group["Instances"]}

    return endpoint, instances


def check(outputs, tako, work):
    cluster = moves.Cluster({"made": outputs, "grown": outputs}, tako, work)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(lambda: [cluster.stop(member, 9) for member in list(cluster.processes)])
        try:
            yield from run(cluster, cleanup)
        except (TimeoutError, OSError) as error:
            yield "the node group", str(error)


def run(cluster, cleanup):
    endpoint, listed = autoscaling(cleanup)
    root = cluster.work / "c1"
    env = install(cluster.user_data["c1"], root)["environment"]
    cluster.start("c1", env | environment(cleanup, endpoint, MetadataService.ANSWERS))
    for node in ["n1", "n2", "n3"]:
        cluster.start(node)
    yield "the configured nodes serve", cluster.until("ctl", "status")

    def ask(path, body=None):
        with urllib.request.urlopen(f"http://{cluster.addresses['n1']}:5711{path}", body, 15) as answer:
            return answer.read()

    def has_nodes(count):
        seen = json.loads(ask("/cluster"))
        return not seen["migration"] and len(seen["nodes"]) == count

    def configure(**rule):
        document = yaml.safe_load(cluster.configurations["made"].read_text())
        document["autoscale"] |= rule
        (root / "cluster.yaml").write_text(yaml.safe_dump(document))

    # Any real disk is fuller than this target.
    configure(disk="1%", cooldown="1s")
    until("two instances", lambda: len(listed()) == 2)
    instances = {name: Instance(cluster, cleanup, name, at) for at, name in enumerate(listed(), 1)}
    until("five nodes", lambda: has_nodes(5))
    yield "a missed target adds instances, and their nodes join", cluster.until("ctl", "status")
    for number in range(moves.VALUES):
        ask(f"/values/{number}", b"kept")

    configure(min=4, max=4)
    until("one instance", lambda: len(listed()) == 1)
    (name,) = set(instances) - listed()
    ending = instances.pop(name)
    ending.answers["/latest/meta-data/autoscaling/target-lifecycle-state"] = "Terminated"
    until("the end of the hook", lambda: ending.hooks)
    until("four nodes", lambda: has_nodes(4))
    problem = "" if ending.hooks == [(name, "left", 0)] else str(ending.hooks)
    yield "at a scale-in, the node leaves before the hook ends", problem

    (spot,) = instances.values()
    spot.answers["/latest/meta-data/spot/instance-action"] = '{"action": "terminate"}'
    until("three nodes", lambda: has_nodes(3) and spot.node.poll() == 0)
    logs = "".join(path.read_text() for path in cluster.work.glob("i-*.log"))
    yield "at a spot notice, the node leaves", logs if "stops with its partitions" in logs else ""
    lost = [number for number in range(moves.VALUES) if ask(f"/values/{number}") != b"kept"]
    yield "all values are there", str(lost) if lost else ""


def main():
    outputs, failed = json.loads(Path(sys.argv[1]).read_text()), False
    for name, problem in check(outputs, sys.argv[2], Path("group").resolve()):
        print(f"   {'FAILED' if problem else 'ok':6} {name} {problem}".rstrip())
        failed = failed or bool(problem)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
