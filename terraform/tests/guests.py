#!/usr/bin/env python3
"""Starts emulated machines with the user data that an apply gave to moto, and uses their cluster.

    guests.py TAKO FOLDER      `terraform/check guests` runs this

cloud-init reads the user data at the first boot, and systemd runs the units unchanged. The stand-ins are
Debian for Amazon Linux, moto, a metadata service, /etc/hosts for the DNS zone, and a rule of udev that names a
disk as EC2 does. Variables name the endpoints, and cloud-init reads files, so nothing asks EC2's own address.
"""

import base64
import hashlib
import http.client
import http.server
import json
import shutil
import ssl
import sys
import threading
from pathlib import Path

from account import REGION, Account
from applies import expect, failed, make_surroundings, template_user_data
from boot_test import ROLE, MetadataService
from harness.errors import Failure
from harness.programs import Programs, output_of
from harness.web import exchange
from harness.workspace import Workspace, wait
from machines import network
from machines.guest import SECONDS_MAX, Guest
from machines.image import Image, image
from tofu import Tofu

# debootstrap does not find the second one by itself.
PACKAGES = ["cloud-init", "python3-cffi-backend"]
JOINER = f"ip-10-78-0-14.{REGION}.compute.internal"
HOSTS = ["c1.shop.internal", "n1.shop.internal", "proxy.shop.internal", JOINER]
# Only the modules that the user data needs. Others would look for Debian's mirrors.
CLOUD_INIT = """
datasource_list: [NoCloud]
network: {config: disabled}
cloud_init_modules: [write-files, users-groups]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts-user]
"""
SYSTEMD = f"[Manager]\nDefaultTimeoutStartSec={SECONDS_MAX}\n"
DISK = 'KERNEL=="vd*", ATTR{serial}=="data", ENV{ID_MODEL}="Amazon EC2 NVMe Instance Storage"\n'


class Instance(Guest):
    """A guest whose disk has its user data, and the address of a metadata service of its own."""

    def __init__(self, workspace: Workspace, debian: Image, host: str, user_data: str, aws: str) -> None:
        number, name = HOSTS.index(host) + 1, host.split(".")[0]
        self.id = f"i-{number:017}"
        credentials = ROLE | {"Expiration": "2100-01-01T00:00:00Z"}
        self.metadata = MetadataService.ANSWERS | {
            "/latest/meta-data/instance-id": self.id,
            "/latest/meta-data/local-hostname": host,
            "/latest/meta-data/iam/security-credentials/tako-node": json.dumps(credentials),
        }
        service = type("Metadata", (MetadataService,), {"ANSWERS": self.metadata})
        server = http.server.ThreadingHTTPServer((network.HOST, 0), service)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        metadata = f"http://{network.HOST}:{server.server_port}"
        # The scripts read the first name for the metadata service, and Tako the second.
        variables = f"AWS_EC2_METADATA_SERVICE_ENDPOINT={metadata} AWS_METADATA_ENDPOINT={metadata}"
        variables += f" AWS_ENDPOINT_URL={aws} AWS_ALLOW_HTTP=true"
        files: dict[str, str | bytes] = {
            "/var/lib/cloud/seed/nocloud/user-data": base64.b64decode(user_data),
            "/var/lib/cloud/seed/nocloud/meta-data": f"instance-id: {self.id}\n",
            "/etc/cloud/cloud.cfg.d/99_test.cfg": CLOUD_INIT,
            "/etc/systemd/system.conf.d/test.conf": f"{SYSTEMD}DefaultEnvironment={variables}\n",
            "/etc/udev/rules.d/99-test.rules": DISK,
            "/etc/hosts": Path("/etc/hosts").read_text(),
        }
        super().__init__(workspace, with_files(debian, workspace.folder / f"{name}.img", files), number, name)

    def boot(self) -> None:
        self.power_on()
        # A loop in the guest takes less of its time than many commands would.
        result = self.run("cd /run/cloud-init; until [[ -e result.json ]]; do sleep 5; done; cat result.json")
        errors = json.loads(result)["v1"]["errors"]
        expect(f"cloud-init sets up {self.name}", errors, [])

    def log(self, units: str = "tako-*") -> str:
        return self.run(f"journalctl --unit '{units}' --output cat")


def with_files(debian: Image, disk: Path, files: dict[str, str | bytes]) -> Image:
    """Copies the image and adds files, so that they are there before anything runs."""
    output_of("cp", "--sparse=always", debian.disk, disk)
    source = disk.with_suffix(".file")
    for path, content in files.items():
        data = content.encode() if isinstance(content, str) else content
        source.write_bytes(data)
        commands = [f"mkdir {it}" for it in reversed(Path(path).parents[:-1]) if not has(disk, it)]
        commands += [f"rm {path}", f"cd {Path(path).parent}", f"write {source} {Path(path).name}"]
        disk.with_suffix(".commands").write_text("\n".join(commands) + "\n")
        output_of("debugfs", "-w", "-f", disk.with_suffix(".commands"), disk)
        # debugfs succeeds even if its commands fail.
        output_of("debugfs", "-R", f"dump {path} {source}.again", disk)
        if Path(f"{source}.again").read_bytes() != data:
            raise Failure(f"debugfs did not write {path}")
    return Image(disk, debian.kernel)


def has(disk: Path, path: Path) -> bool:
    return "Inode:" in output_of("debugfs", "-R", f"stat {path}", disk).stdout


class Cluster:
    """The cluster of tests/existing, and its operator."""

    def __init__(self, workspace: Workspace, debian: Image, account: Account, work: Path) -> None:
        self.account, self.folder, self.tako = account, workspace.folder, workspace.programs.tako()
        account.make_bucket("releases")
        account.client("s3").put_object(Bucket="releases", Key="tako", Body=self.tako.read_bytes())
        tofu = Tofu(account, work, "tests/existing")
        variables = {
            "vpc": make_surroundings(account),
            "sha256": hashlib.sha256(self.tako.read_bytes()).hexdigest(),
        }
        (tofu.folder / "terraform.tfvars.json").write_text(json.dumps(variables))
        tofu.apply()
        self.outputs = tofu.output("tako")

        names = [f"{network.address(number)} {host}\n" for number, host in enumerate(HOSTS, 1)]
        # Only this test's namespace sees the mount.
        output_of(
            "mount",
            "--bind",
            workspace.write("hosts", "".join(names) + "127.0.0.1 localhost\n"),
            "/etc/hosts",
        )
        ec2, aws = account.client("ec2"), account.listen(network.HOST)
        ids = [account.instances()[name]["InstanceId"] for name in ("shop-c1", "shop-n1")]
        sent = [
            ec2.describe_instance_attribute(InstanceId=it, Attribute="userData")["UserData"]["Value"]
            for it in ids
        ]
        sent += [template_user_data(account, group) for group in ("shop-proxy", "shop-node")]
        self.guests = [
            Instance(workspace, debian, host, data, aws) for host, data in zip(HOSTS, sent, strict=True)
        ]
        self.token = ""

    def store_secret(self, name: str, value: str) -> None:
        arn = self.outputs["secret_arns"][name]
        self.account.client("secretsmanager").put_secret_value(SecretId=arn, SecretString=value)

    def store_certificate(self) -> None:
        hosts = [word for name in self.outputs["certificate_names"] for word in ("--host", name)]
        output_of(self.tako, "tls", "create", self.folder / "certs", *hosts)
        parts = {part: (self.folder / f"certs/{part}.pem").read_text() for part in ("ca", "cert", "key")}
        self.store_secret("tls", json.dumps(parts))

    def store_token(self, name: str) -> str:
        tokens = self.folder / "tokens.yaml"
        token = output_of(self.tako, "token", name, "--scope", "admin", "--file", tokens).stdout.strip()
        self.store_secret("tokens", tokens.read_text())
        return token

    def ask(self, host: str, method: str, path: str, body: str = "", token: str = "") -> bytes:
        trust = ssl.create_default_context(cafile=self.folder / "certs/ca.pem")
        connection = http.client.HTTPSConnection(f"{host}.shop.internal", 5711, context=trust, timeout=60)
        return exchange(connection, method, path, body, {"Authorization": f"Bearer {token or self.token}"})

    def wait_for_nodes(self, count: int) -> None:
        def has_them() -> bool:
            seen = json.loads(self.ask("n1", "GET", "/cluster"))
            is_ready = self.ask("proxy", "GET", "/readyz") is not None
            return is_ready and not seen["migration"] and len(seen["nodes"]) == count

        wait(f"a cluster of {count} nodes", has_them, SECONDS_MAX, every=2)

    def wait_for_call(self, action: str, **fields: str) -> None:
        wanted = (fields | {"Action": action}).items()
        wait(
            f"{action} {fields}",
            lambda: any(wanted <= it.items() for it in self.account.calls),
            SECONDS_MAX,
            1,
        )

    def wait_for_hook(self, guest: Instance, group: str, hook: str) -> None:
        names = {"AutoScalingGroupName": group, "LifecycleHookName": hook, "InstanceId": guest.id}
        self.wait_for_call("CompleteLifecycleAction", LifecycleActionResult="CONTINUE", **names)

    def expect_data(self, claim: str) -> None:
        found: list[bytes] = []

        def read() -> bool:
            found[:] = (
                self.ask("proxy", "GET", "/values/greeting"),
                self.ask("proxy", "POST", "/sql/shop", "SELECT * FROM books"),
            )
            return True

        wait("answers", read, SECONDS_MAX, every=2)
        expect(claim, (found[0], b"Dune" in found[1]), (b"hello", True))


def start(cluster: Cluster) -> None:
    coordinator, node, proxy, _ = cluster.guests
    node.boot()
    node.wait_until("a complaint about secrets", lambda: "not ready yet" in node.log("tako-boot"))
    expect(
        "the log names the missing secret",
        cluster.outputs["secret_arns"]["tls"] in node.log("tako-boot"),
        True,
    )
    expect(
        "the node has its own disk",
        node.run("findmnt --noheadings --output LABEL /var/lib/tako").strip(),
        "tako",
    )

    cluster.store_certificate()
    cluster.token = cluster.store_token("operator")
    coordinator.boot()
    proxy.boot()
    cluster.wait_for_nodes(1)
    cluster.wait_for_hook(proxy, "shop-proxy", "serves")
    status = f"TAKO_TLS=/etc/tako/tls TAKO_TOKEN={cluster.token} /usr/local/bin/tako ctl status -c c1.shop.internal:17400"
    coordinator.wait_until(
        "a good status", lambda: coordinator.attempt(f"runuser -u tako -- env {status}")[0] == 0
    )
    cluster.ask("proxy", "PUT", "/values/greeting", "hello")
    cluster.ask("proxy", "POST", "/sql/shop", "CREATE TABLE books AS SELECT 'Dune' AS title")
    cluster.expect_data("with its secrets, the cluster serves values and SQL, and the proxy ends its launch")


def change_secret(cluster: Cluster) -> None:
    token = cluster.store_token("second")
    cluster.guests[1].run("systemctl restart tako-boot && systemctl reload-or-restart tako-node")
    wait(
        "the new token",
        lambda: cluster.ask("n1", "GET", "/values/greeting", token=token),
        SECONDS_MAX,
        every=1,
    )
    expect("the node takes a new token", cluster.ask("n1", "GET", "/values/greeting", token=token), b"hello")


def join_and_leave(cluster: Cluster) -> None:
    joiner = cluster.guests[3]
    joiner.boot()
    cluster.wait_for_nodes(2)
    cluster.wait_for_hook(joiner, "shop-node", "serves")
    cluster.wait_for_call("SetDesiredCapacity", AutoScalingGroupName="shop-node")
    cluster.expect_data("an instance of the node group joins, and ends its launch")
    joiner.metadata["/latest/meta-data/autoscaling/target-lifecycle-state"] = "Terminated"
    cluster.wait_for_hook(joiner, "shop-node", "left")
    expect(
        "its node has stopped when it ends the hook",
        joiner.attempt("systemctl is-active tako-node")[1].strip(),
        "inactive",
    )
    cluster.wait_for_nodes(1)
    cluster.expect_data("after the scale-in, all data are there")


def stop_and_start(cluster: Cluster) -> None:
    """EC2 then gives the instance an empty disk. There is no other replica, so the data come from the bucket."""
    node = cluster.guests[1]
    node.run("systemd-run --on-active=1 --timer-property=AccuracySec=100ms systemctl poweroff")
    node.running().child.wait(SECONDS_MAX)
    output_of("qemu-img", "create", "-f", "qcow2", node.data, "4G")
    node.power_on()
    cluster.wait_for_nodes(1)
    cluster.expect_data("after a stop and start, the node refills its empty disk")


def main() -> None:
    tako, work = Path(sys.argv[1]), Path(sys.argv[2])
    debian = image(PACKAGES)
    network.enter()
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    with Account() as account, Workspace(Programs(tako, None), hurries=False) as workspace:
        cluster = Cluster(workspace, debian, account, work)
        try:
            for part in (start, change_secret, join_and_leave, stop_and_start):
                part(cluster)
            alarms = ("Failed with result", "Traceback", "panicked", "run without")
            lines = [line for guest in cluster.guests for line in guest.log().splitlines()]
            expect("no unit has failed", [line for line in lines if any(it in line for it in alarms)], [])
        finally:
            print(f"   the logs are in {work}", flush=True)
            for console in workspace.folder.glob("*.log"):
                shutil.copy(console, work)
            for guest in cluster.guests:
                if guest.qemu and guest.qemu.is_running():
                    (work / f"{guest.name}.log").write_text(guest.run("journalctl"))
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
