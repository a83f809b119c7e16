#!/usr/bin/env python3
"""Tests of the unmodified scripts that instances run at their start: boot.py, in_service.py, leave.py, disk.sh.

boot.py runs as a process against moto, which replaces S3 and Secrets Manager, and a small metadata
service that requires version 2. Its signatures are compared with botocore's. disk.sh runs with fake
commands that only record their arguments. in_guest.py runs this file in an emulated machine.
"""
import datetime
import getpass
import hashlib
import http.server
import importlib.util
import json
import logging
import os
import pathlib
import ssl
import stat
import subprocess
import sys
import tempfile
import threading
import unittest
import urllib.parse
import urllib.request

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.credentials
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from moto.server import ThreadedMotoServer

TEMPLATES = pathlib.Path(__file__).resolve().parents[1] / "modules" / "boot" / "templates"
REGION = "eu-central-1"
BINARY = b"\x7fELF not really" * 100_000
TOKENS = "shop:\n  sha256: 00\n"
ROLE = {"AccessKeyId": "AKIDEXAMPLE", "SecretAccessKey": "wJalrXUtnFEMI", "Token": "session/+="}

spec = importlib.util.spec_from_file_location("boot", TEMPLATES / "boot.py")
boot = importlib.util.module_from_spec(spec)
spec.loader.exec_module(boot)


class MetadataService(http.server.BaseHTTPRequestHandler):
    """Version 2 of the metadata service: every GET needs a token from an earlier PUT."""

    ANSWERS = {
        "/latest/meta-data/instance-id": "i-0abc",
        "/latest/meta-data/local-hostname": "ip-10-0-0-7.ec2.internal",
        "/latest/meta-data/placement/availability-zone": "eu-central-1b",
        "/latest/meta-data/iam/security-credentials/": "tako-node",
        "/latest/meta-data/iam/security-credentials/tako-node": json.dumps(ROLE),
    }

    def do_PUT(self):
        told = self.headers.get("X-aws-ec2-metadata-token-ttl-seconds")
        self.answer(200 if told and self.path == "/latest/api/token" else 400, "a token")

    def do_GET(self):
        if self.headers.get("X-aws-ec2-metadata-token") != "a token":
            return self.answer(401, "")
        found = self.ANSWERS.get(self.path)
        return self.answer(200 if found else 404, found or "")

    def answer(self, code, text):
        self.send_response(code)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class OtherCoordinator(http.server.BaseHTTPRequestHandler):
    """A coordinator that returns its configuration to clients with a certificate of the cluster."""

    def do_GET(self):
        text = json.dumps({"epoch": {}, "configuration": {"active_deployment": "later"}, "table": {}})
        self.send_response(200 if self.path == "/configuration" else 404)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Serving(http.server.BaseHTTPRequestHandler):
    """A proxy that serves requests."""

    def do_GET(self):
        self.send_response(200 if self.path == "/healthz" else 404)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Autoscaling(http.server.BaseHTTPRequestHandler):
    """Autoscaling with one waiting hook. After that has ended, further calls fail."""

    ended = []
    # So many of the next calls are throttled.
    throttled = 0

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        kind, code = type(self), None
        if f"/{REGION}/autoscaling/aws4_request" not in self.headers["Authorization"]:
            code = "IncompleteSignature"
        elif kind.throttled:
            kind.throttled, code = kind.throttled - 1, "Throttling"
        elif self.ended:
            code = "ValidationError"
        else:
            self.take(dict(urllib.parse.parse_qsl(body)))
        answer = f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>" if code else ""
        self.send_response(400 if code else 200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer.encode())

    def take(self, call):
        self.ended.append(call)

    def log_message(self, *_):
        pass


def serve(handler, context=None, host="127.0.0.1"):
    server = http.server.ThreadingHTTPServer((host, 0), handler)
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def stop(server):
    server.shutdown()
    server.server_close()


def certificate():
    """Creates a CA and a certificate for localhost. Returns (ca, cert, key) as PEM."""
    now = datetime.datetime.now(datetime.timezone.utc)
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))

    def name(text):
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])

    def build(subject, public, extensions):
        made = x509.CertificateBuilder().subject_name(name(subject)).issuer_name(name("ca"))
        made = made.public_key(public).serial_number(x509.random_serial_number())
        made = made.not_valid_before(now - datetime.timedelta(hours=1))
        made = made.not_valid_after(now + datetime.timedelta(days=1))
        for extension in extensions:
            made = made.add_extension(extension, critical=False)
        return made.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()

    return (
        build("ca", ca_key.public_key(), [x509.BasicConstraints(True, None)]),
        build("tako", key.public_key(), [x509.SubjectAlternativeName([x509.DNSName("localhost")])]),
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ).decode(),
    )


class Signature(unittest.TestCase):
    def check(self, request, service, body):
        """boot.py and botocore must create the same signature for the same request and time."""
        sha256 = hashlib.sha256(body).hexdigest()
        headers = {"X-Amz-Content-Sha256": sha256, **dict(request.header_items())}
        theirs = botocore.awsrequest.AWSRequest(
            request.get_method(), request.full_url, data=body, headers=headers
        )
        credentials = botocore.credentials.Credentials(
            ROLE["AccessKeyId"], ROLE["SecretAccessKey"], ROLE["Token"]
        )
        kind = botocore.auth.S3SigV4Auth if service == "s3" else botocore.auth.SigV4Auth
        kind(credentials, service, REGION).add_auth(theirs)
        now = datetime.datetime.strptime(theirs.headers["X-Amz-Date"], "%Y%m%dT%H%M%SZ")
        boot.sign(request, service, REGION, ROLE, sha256, now)
        self.assertEqual(request.get_header("Authorization"), theirs.headers["Authorization"])

    def test_of_a_download_is_the_one_that_botocore_makes(self):
        url = f"https://releases.s3.{REGION}.amazonaws.com/tako/1.0/tako-x86_64%2Bmusl"
        self.check(urllib.request.Request(url), "s3", b"")

    def test_of_a_secret_is_the_one_that_botocore_makes(self):
        body = json.dumps({"SecretId": "arn"}).encode()
        headers = {"Content-Type": "application/x-amz-json-1.1", "X-Amz-Target": "t.GetSecretValue"}
        url = f"https://secretsmanager.{REGION}.amazonaws.com/"
        self.check(urllib.request.Request(url, data=body, headers=headers), "secretsmanager", body)


class Boot(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        cls.moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
        cls.moto.start()
        cls.endpoint = "http://%s:%d" % cls.moto.get_host_and_port()
        cls.metadata = serve(MetadataService)
        cls.ca, cls.cert, cls.key = certificate()
        told = {
            "region_name": REGION,
            "endpoint_url": cls.endpoint,
            "aws_access_key_id": "a",
            "aws_secret_access_key": "b",
        }
        cls.secrets = boto3.client("secretsmanager", **told)
        s3 = boto3.client("s3", **told)
        s3.create_bucket(Bucket="releases", CreateBucketConfiguration={"LocationConstraint": REGION})
        s3.put_object(Bucket="releases", Key="tako/v1/tako", Body=BINARY)
        cls.tokens = cls.secrets.create_secret(Name="tokens", SecretString=TOKENS)["ARN"]
        pems = json.dumps({"ca": cls.ca, "cert": cls.cert, "key": cls.key})
        cls.tls = cls.secrets.create_secret(Name="tls", SecretString=pems)["ARN"]

    @classmethod
    def tearDownClass(cls):
        cls.moto.stop()
        stop(cls.metadata)

    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.root = pathlib.Path(folder.name)

    def run_boot(self, **changes):
        told = {
            "role": "node",
            "region": REGION,
            "binary": {
                "name": "tako",
                "url": "s3://releases/tako/v1/tako",
                "sha256": hashlib.sha256(BINARY).hexdigest(),
            },
            "secrets": {"tls": self.tls, "tokens": self.tokens},
            "environment": {"OTEL_SERVICE_NAME": "tako"},
            "coordinator": None,
            **changes,
        }
        (self.root / "etc/tako").mkdir(parents=True, exist_ok=True)
        (self.root / "etc/tako/boot.json").write_text(json.dumps(told))
        (self.root / "etc/tako/cluster.yaml").write_text("active_deployment: rendered\n")
        command = [sys.executable, TEMPLATES / "boot.py", "--tries", "1", "--root", self.root]
        environment = {
            "PATH": os.environ["PATH"],
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:%d" % self.metadata.server_port,
        }
        return subprocess.run(
            [*command, "--user", getpass.getuser()], env=environment, capture_output=True, text=True
        )

    def mode(self, name):
        return stat.S_IMODE((self.root / name).stat().st_mode)

    def test_brings_secrets_binary_and_environment(self):
        done = self.run_boot()
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual((self.root / "usr/local/bin/tako").read_bytes(), BINARY)
        self.assertEqual(self.mode("usr/local/bin/tako"), 0o755)
        for part, text in [("ca", self.ca), ("cert", self.cert), ("key", self.key)]:
            self.assertEqual((self.root / f"etc/tako/tls/{part}.pem").read_text(), text)
            self.assertEqual(self.mode(f"etc/tako/tls/{part}.pem"), 0o600)
        self.assertEqual(self.mode("etc/tako/tls"), 0o700)
        self.assertEqual((self.root / "etc/tako/tokens.yaml").read_text(), TOKENS)
        self.assertEqual(self.mode("etc/tako/tokens.yaml"), 0o600)
        environment = (self.root / "etc/tako/env").read_text().splitlines()
        self.assertEqual(
            environment, ["TAKO_INSTANCE=i-0abc", f"AWS_REGION={REGION}", "OTEL_SERVICE_NAME=tako"]
        )
        self.assertEqual(self.run_boot().returncode, 0, "a second start must succeed like the first")

    def test_writes_the_issuers_if_the_cluster_has_any(self):
        self.run_boot()
        self.assertFalse((self.root / "etc/tako/issuers.yaml").exists())
        name = self.secrets.create_secret(Name="issuers", SecretString="app: {}\n")["ARN"]
        self.run_boot(secrets={"tls": self.tls, "tokens": self.tokens, "issuers": name})
        self.assertEqual((self.root / "etc/tako/issuers.yaml").read_text(), "app: {}\n")

    def test_tells_a_joining_node_its_name_and_zone(self):
        self.run_boot(leave={"group": "shop-node", "hook": "left"})
        environment = (self.root / "etc/tako/env").read_text()
        self.assertIn("TAKO_HOST=ip-10-0-0-7.ec2.internal\nTAKO_ZONE=eu-central-1b\n", environment)

    def test_runs_no_binary_with_another_digest(self):
        other = {"name": "tako", "url": "s3://releases/tako/v1/tako", "sha256": "0" * 64}
        done = self.run_boot(binary=other)
        self.assertEqual(done.returncode, 1)
        self.assertIn("SHA-256", done.stderr)
        self.assertEqual(list((self.root / "usr/local/bin").iterdir()), [])

    def test_names_a_binary_that_is_missing(self):
        done = self.run_boot(binary={"name": "tako", "url": "s3://releases/absent", "sha256": "0" * 64})
        self.assertIn("s3://releases/absent", done.stderr)
        self.assertIn("NoSuchKey", done.stderr)

    def test_is_not_ready_before_secrets_have_values(self):
        empty = self.secrets.create_secret(Name="empty")["ARN"]
        done = self.run_boot(secrets={"tls": empty})
        self.assertEqual(done.returncode, 1)
        self.assertIn("not ready yet", done.stderr)
        self.assertIn(empty, done.stderr)
        self.assertFalse((self.root / "etc/tako/env").exists(), "the process must not start")
        pems = json.dumps({"ca": self.ca, "cert": self.cert, "key": self.key})
        self.secrets.put_secret_value(SecretId=empty, SecretString=pems)
        self.assertEqual(self.run_boot(secrets={"tls": empty}).returncode, 0)

    def test_refuses_a_secret_that_is_no_certificate(self):
        wrong = self.secrets.create_secret(Name="wrong", SecretString='{"ca": ""}')["ARN"]
        done = self.run_boot(secrets={"tls": wrong})
        self.assertEqual(done.returncode, 1)
        self.assertFalse((self.root / "etc/tako/tls").exists())

    def test_takes_changed_secrets_at_the_next_start(self):
        name = self.secrets.create_secret(Name="turning", SecretString="one: {}\n")["ARN"]
        self.run_boot(secrets={"tls": self.tls, "tokens": name})
        self.secrets.put_secret_value(SecretId=name, SecretString="two: {}\n")
        self.run_boot(secrets={"tls": self.tls, "tokens": name})
        self.assertEqual((self.root / "etc/tako/tokens.yaml").read_text(), "two: {}\n")

    def test_gives_a_first_coordinator_the_rendered_configuration_and_never_again(self):
        told = {"configuration": "/var/lib/tako/cluster.yaml", "peers": []}
        self.assertEqual(self.run_boot(coordinator=told).returncode, 0)
        path = self.root / "var/lib/tako/cluster.yaml"
        self.assertEqual(path.read_text(), "active_deployment: rendered\n")
        path.write_text("active_deployment: ordered\n")
        self.assertEqual(self.run_boot(coordinator=told).returncode, 0)
        self.assertEqual(path.read_text(), "active_deployment: ordered\n")

    def test_gives_a_replaced_coordinator_what_is_in_force_at_another(self):
        with tempfile.TemporaryDirectory() as folder:
            for part in ["ca", "cert", "key"]:
                pathlib.Path(folder, part).write_text(getattr(self, part))
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(f"{folder}/cert", f"{folder}/key")
            context.load_verify_locations(f"{folder}/ca")
            context.verify_mode = ssl.CERT_REQUIRED
        other = serve(OtherCoordinator, context)
        self.addCleanup(stop, other)
        # The first peer does not answer, because no process listens on port 1.
        peers = ["localhost:1", f"localhost:{other.server_port}"]
        told = {"configuration": "/var/lib/tako/cluster.yaml", "peers": peers}
        done = self.run_boot(coordinator=told)
        self.assertEqual(done.returncode, 0, done.stderr)
        found = json.loads((self.root / "var/lib/tako/cluster.yaml").read_text())
        self.assertEqual(found, {"active_deployment": "later"})


class Launch(unittest.TestCase):
    """Autoscaling must count an instance only after its process answers."""

    def test_ends_when_the_process_answers_and_not_before(self):
        ca, cert, key = certificate()
        with tempfile.TemporaryDirectory() as folder:
            root = pathlib.Path(folder)
            (root / "etc/tako/tls").mkdir(parents=True)
            (root / "etc/tako/tls/ca.pem").write_text(ca)
            (root / "cert").write_text(cert)
            (root / "key").write_text(key)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(root / "cert", root / "key")
            autoscaling, metadata = serve(Autoscaling), serve(MetadataService)
            self.addCleanup(stop, autoscaling)
            self.addCleanup(stop, metadata)

            def run(port, **more):
                launch = {"group": "shop-proxy", "hook": "serves", "port": port}
                told = {"region": REGION, "launch": launch, **more}
                (root / "etc/tako/boot.json").write_text(json.dumps(told))
                command = [sys.executable, TEMPLATES / "in_service.py", "--tries", "1"]
                environment = {
                    "PATH": os.environ["PATH"],
                    "PYTHONDONTWRITEBYTECODE": "1",
                    "AWS_ENDPOINT_URL": "http://127.0.0.1:%d" % autoscaling.server_port,
                    "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:%d"
                    % metadata.server_port,
                }
                command += ["--root", root, "--user", getpass.getuser()]
                return subprocess.run(command, env=environment, capture_output=True, text=True)

            silent = run(1)
            self.assertEqual(silent.returncode, 1)
            self.assertIn("not in service yet", silent.stderr)
            self.assertEqual(Autoscaling.ended, [])

            proxy = serve(Serving, context)
            self.addCleanup(stop, proxy)
            Autoscaling.throttled = 1
            throttled = run(proxy.server_port)
            self.assertRegex(throttled.stderr, "will retry.*Throttling")
            self.assertNotIn("no hook", throttled.stderr)

            done = run(proxy.server_port)
            self.assertEqual(done.returncode, 0, done.stderr)
            told = Autoscaling.ended[0]
            self.assertEqual(told["InstanceId"], "i-0abc")
            self.assertEqual(told["AutoScalingGroupName"], "shop-proxy")
            self.assertEqual(told["LifecycleHookName"], "serves")
            self.assertEqual(told["LifecycleActionResult"], "CONTINUE")

            again = run(proxy.server_port)
            self.assertIn("autoscaling has no hook to end", again.stderr)

            # A joining node listens only at the name that it advertises.
            Autoscaling.ended.clear()
            metadata.RequestHandlerClass = type(
                "Metadata",
                (MetadataService,),
                {"ANSWERS": {**MetadataService.ANSWERS, "/latest/meta-data/local-hostname": "127.0.0.2"}},
            )
            node = serve(Serving, context, "127.0.0.2")
            self.addCleanup(stop, node)
            joined = run(node.server_port, leave={"group": "shop-node", "hook": "left"})
            self.assertEqual(joined.returncode, 0, joined.stderr)


class Leave(unittest.TestCase):
    """Autoscaling must hold an instance for as long as its node leaves."""

    def test_sends_heartbeats_until_the_node_has_stopped(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        root, calls = pathlib.Path(folder.name), []

        class Hook(Autoscaling):
            ended, throttled = [], 1

            def take(self, call):
                calls.append((call["Action"], call["LifecycleHookName"], (root / "stopped").exists()))
                (root / "heard").touch()

        class Ending(MetadataService):
            STATE = "/latest/meta-data/autoscaling/target-lifecycle-state"
            ANSWERS = {**MetadataService.ANSWERS, STATE: "Terminated"}

        autoscaling, metadata = serve(Hook), serve(Ending)
        self.addCleanup(stop, autoscaling)
        self.addCleanup(stop, metadata)
        # The node stops after the first heartbeat, or after 20 s.
        wait = f"for _ in $(seq 200); do [ -e {root}/heard ] || sleep 0.1; done"
        (root / "systemctl").write_text(f"#!/bin/sh\n{wait}\ntouch {root}/stopped\n")
        (root / "systemctl").chmod(0o755)
        (root / "etc/tako").mkdir(parents=True)
        told = {"region": REGION, "leave": {"group": "shop-node", "hook": "left"}}
        (root / "etc/tako/boot.json").write_text(json.dumps(told))
        environment = {
            "PATH": f"{root}:{os.environ['PATH']}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{autoscaling.server_port}",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://127.0.0.1:{metadata.server_port}",
        }
        command = [sys.executable, TEMPLATES / "leave.py", "--root", root, "--user", getpass.getuser()]
        subprocess.run(command, env=environment, capture_output=True, check=True, timeout=60)
        heartbeat, end = "RecordLifecycleActionHeartbeat", "CompleteLifecycleAction"
        self.assertEqual(calls, [(heartbeat, "left", False), (end, "left", True)])


class Disk(unittest.TestCase):
    """Runs disk.sh with fake commands that only record their arguments."""

    NVME = "/dev/nvme1n1 Amazon EC2 NVMe Instance Storage"
    ROOT = "/dev/nvme0n1 Amazon Elastic Block Store"

    def run_disk(self, disks, label="", mounted=False):
        with tempfile.TemporaryDirectory() as folder:
            log = pathlib.Path(folder, "log")
            answers = {"lsblk": "cat <<'E'\n" + "\n".join(disks) + "\nE", "blkid": f"echo {label}"}
            for name in ["lsblk", "blkid", "mountpoint", "mkfs.ext4", "mount", "mkdir", "chown", "chmod"]:
                program = pathlib.Path(folder, name)
                code = 1 if name == "mountpoint" and not mounted else 0
                program.write_text(
                    f'#!/bin/sh\necho "{name} $*" >> {log}\n{answers.get(name, "")}\nexit {code}\n'
                )
                program.chmod(0o755)
            environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
            done = subprocess.run(
                ["sh", TEMPLATES / "disk.sh"], env=environment, capture_output=True, text=True
            )
            called = log.read_text().splitlines()
        return done.returncode, {line.split()[0]: line for line in called}

    def test_a_new_disk_is_formatted_and_mounted(self):
        code, called = self.run_disk([self.ROOT, self.NVME])
        self.assertEqual(code, 0)
        self.assertTrue(called["mkfs.ext4"].endswith("-L tako /dev/nvme1n1"), called)
        self.assertTrue(called["mount"].endswith("/dev/nvme1n1 /var/lib/tako"), called)

    def test_a_disk_of_tako_is_mounted_as_it_is(self):
        code, called = self.run_disk([self.ROOT, self.NVME], label="tako")
        self.assertEqual(code, 0)
        self.assertNotIn("mkfs.ext4", called)
        self.assertIn("mount", called)

    def test_what_is_mounted_stays(self):
        code, called = self.run_disk([self.NVME], label="tako", mounted=True)
        self.assertEqual(code, 0)
        self.assertFalse({"mkfs.ext4", "mount"} & set(called), called)

    def test_without_instance_storage_or_with_two_disks_nothing_is_touched(self):
        for disks in [[self.ROOT], [self.NVME, self.NVME.replace("nvme1", "nvme2")]]:
            code, called = self.run_disk(disks)
            self.assertEqual(code, 1)
            self.assertEqual(set(called), {"lsblk"})


if __name__ == "__main__":
    unittest.main()
