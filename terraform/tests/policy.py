"""Tests that the rendered IAM policies allow everything that the real `tako` needs.

Owns: running a coordinator and a node on loopback against moto, which enforces the policies of a
cluster with every setting. moto checks actions and resources, but no conditions. For a request that deletes several keys,
it only checks if the policy allows any deletes.
In: the policies by role and a `tako` program. Out: pairs (name of the check, problem or "").
The processes run without TLS (--insecure), because only their use of the store is tested.
"""
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

BUCKET = "example-tako"
FILES_BUCKET = "crawls"
READY_SECONDS = 90


def check(policies, tako, work):
    import boto3
    import logging
    from moto import settings

    # moto allows this many calls without permissions: those below that create users and the bucket.
    settings.INITIAL_NO_AUTH_ACTION_COUNT = 10
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    moto = start_moto()
    endpoint = f"http://127.0.0.1:{moto.port}"
    told = {
        "endpoint_url": endpoint,
        "region_name": "us-east-1",
        "aws_access_key_id": "a",
        "aws_secret_access_key": "b",
    }
    iam, s3 = boto3.client("iam", **told), boto3.client("s3", **told)
    s3.create_bucket(Bucket=BUCKET)
    s3.create_bucket(Bucket=FILES_BUCKET)
    keys = {}
    for role, policy in [("node", policies["node"]), ("coordinator", policies["coordinator"])]:
        iam.create_user(UserName=role)
        iam.put_user_policy(UserName=role, PolicyName="tako", PolicyDocument=for_moto(policy))
        keys[role] = iam.create_access_key(UserName=role)["AccessKey"]
    nobody = iam.create_user(UserName="nobody") and iam.create_access_key(UserName="nobody")
    # From here on, moto checks the permissions of every call.
    try:
        yield from run(endpoint, keys, nobody["AccessKey"], tako, work)
    finally:
        moto.shutdown()


def start_moto():
    """Serves one request at a time. Otherwise moto may let two conditional writes win, and `tako` refuses it."""
    from moto.server import DomainDispatcherApplication, create_backend_app
    from werkzeug.serving import make_server

    application, lock = DomainDispatcherApplication(create_backend_app), threading.Lock()

    def serve(environ, start_response):
        with lock:
            return list(application(environ, start_response))

    server = make_server("127.0.0.1", 0, serve, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def for_moto(policy):
    """Adapts a policy to moto. To delete several keys, S3 checks DeleteObject on each, moto on the bucket."""
    document = json.loads(policy)
    bulk = {"Effect": "Allow", "Action": ["s3:DeleteObject"], "Resource": [f"arn:aws:s3:::{BUCKET}"]}
    return json.dumps({**document, "Statement": [*document["Statement"], bulk]})


def refusal(endpoint, key, name):
    """Returns "" if S3 refuses to store an object with this name, otherwise the problem."""
    import boto3
    import botocore.exceptions

    client = boto3.client(
        "s3",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
    )
    try:
        client.put_object(Bucket=BUCKET, Key=name, Body=b"")
    except botocore.exceptions.ClientError as error:
        return "" if error.response["Error"]["Code"] == "AccessDenied" else str(error)
    return f"{name} was written"


def run(endpoint, keys, nobody, tako, work):
    work.mkdir(parents=True, exist_ok=True)
    ports = free_ports(3)
    configuration = {
        "active_deployment": "cluster",
        "coordinators": {"c1": ["127.0.0.1", ports[0]]},
        "partitions": 2,
        "store": {"url": f"s3://{BUCKET}/cluster"},
        "snapshot": {"interval": "1s"},
        "history": "1d",
        "files": f"s3://{FILES_BUCKET}/daily",
        "backups": [{"every": "1m", "keep": 1}],
        "deployments": {
            "cluster": {
                "hash": {"buckets_per_key": 1},
                "buckets": {"b1": {"n1": ["127.0.0.1", ports[1], ports[2]]}},
            }
        },
    }
    path = work / "policy.yaml"
    path.write_text(json.dumps(configuration))
    coordinator = f"127.0.0.1:{ports[0]}"

    def start(name, key, *words):
        environment = {
            "PATH": os.environ["PATH"],
            "AWS_ACCESS_KEY_ID": key["AccessKeyId"],
            "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"],
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT": endpoint,
            "AWS_ALLOW_HTTP": "true",
        }
        log = work / f"{name}.log"
        folder = work / f"var-{os.getpid()}"
        with log.open("w") as file:
            command = [tako, *words, "--var", folder, "--insecure"]
            return subprocess.Popen(command, stderr=file, stdout=file, env=environment), log

    # A user without a policy must be refused. Otherwise moto enforces nothing, and this test proves
    # nothing.
    refused, log = start("nobody", nobody, "coordinator", "--config", path)
    wait(lambda: "AccessDenied" in log.read_text())
    refused.kill()
    refused.wait()
    problem = "" if "AccessDenied" in log.read_text() else f"it was not refused:\n{log.read_text()}"
    yield "a key without a policy is refused", problem

    name = "another-cluster/config/1"
    yield "a node cannot write outside of its prefix", refusal(endpoint, keys["node"], name)
    name = "cluster/partitions/1-0/db/compacted/1.sst"
    yield "a coordinator cannot write tables of a snapshot", refusal(endpoint, keys["coordinator"], name)

    made = [
        start("coordinator", keys["coordinator"], "coordinator", "--id", "c1", "--config", path),
        start("node", keys["node"], "node", "--id", "n1", "--coordinator", coordinator),
    ]
    try:
        url = f"http://127.0.0.1:{ports[1]}"
        problem = wait(lambda: get(f"{url}/readyz"))
        yield "a node with the node's policy serves requests", problem and f"{problem}\n{tail(made[1][1])}"
        if problem:
            return
        for i in range(50):
            request = urllib.request.Request(f"{url}/values/key-{i}", b"v" * 1000, method="PUT")
            urllib.request.urlopen(request, timeout=10).close()
        yield "a node promotes a segment to `files`, and scans them", promotion_problem(url)
        yield "a coordinator with the coordinator's policy makes a backup", wait(
            lambda: "1m-" in list_backups(tako, endpoint, keys["coordinator"])
        )
        made[1][0].send_signal(signal.SIGTERM)
        code = made[1][0].wait(timeout=60)
        yield "a node with the node's policy stops with exit code 0", f"exit code {code}" if code else ""
    finally:
        for process, _ in made:
            process.kill()
            process.wait()
    for process, log in made:
        found = re.findall(r".*(?:AccessDenied|403 Forbidden).*", log.read_text())
        yield f"the policies refuse no request of the {log.stem}", "\n".join(found[:5])


def promotion_problem(url):
    try:
        for path, body in [("sql/shop", b"CREATE TABLE t (x)"), ("segments/shop?promote", b""), ("files?scan", b"")]:
            urllib.request.urlopen(f"{url}/{path}", body, timeout=60).close()
    except urllib.error.HTTPError as error:
        return f"{path}: {error.code} {error.read().decode()}"

    def has_found_it():
        with urllib.request.urlopen(f"{url}/files", timeout=10) as answer:
            last = json.load(answer)["last"]
        return last and last["counts"]["files"] == 1 and last["counts"]["problems"] == 0

    return wait(has_found_it)


def list_backups(tako, endpoint, key):
    environment = {
        "AWS_ACCESS_KEY_ID": key["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"],
        "AWS_REGION": "us-east-1",
        "AWS_ENDPOINT": endpoint,
        "AWS_ALLOW_HTTP": "true",
    }
    command = [tako, "ctl", "snapshot", "list", "--store", f"s3://{BUCKET}/cluster"]
    return subprocess.run(command, env=environment, capture_output=True, text=True).stdout


def tail(log):
    return "\n".join(log.read_text().splitlines()[-3:])


def get(url):
    with urllib.request.urlopen(url, timeout=5) as answer:
        return answer.status == 200


def wait(condition):
    """Waits for the condition. Returns "" if it becomes true, otherwise the last error."""
    until, last = time.monotonic() + READY_SECONDS, "not yet"
    while time.monotonic() < until:
        try:
            if condition():
                return ""
        except OSError as error:
            last = str(error)
        time.sleep(0.5)
    return f"not within {READY_SECONDS} s: {last}"


def free_ports(count):
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports
