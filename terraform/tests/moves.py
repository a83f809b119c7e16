"""Replaces a node and grows buckets as in docs/operating/terraform.md, with the rendered files.

Owns: running the command lines and configurations that module tako renders before and after its buckets
grow. They run on this machine with three changes. Each member's name becomes its own loopback address,
the S3 bucket becomes a folder, and the flags for certificates and tokens are removed.
In: the outputs of both runs and a `tako` program. Out: pairs (name of the check, problem or "").
"""
import json
import re
import shutil
import signal
import subprocess
import time
import urllib.request

import yaml

# node_group.py uses it in an emulated machine, which is slow.
WAIT_SECONDS = 600
VALUES = 40


class Cluster:
    """The members of a cluster, as processes on this machine."""

    def __init__(self, outputs, tako, work):
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        self.tako, self.work, self.processes = tako, work, {}
        # Members in both runs use the first run's user data, because running instances do not get new
        # user data.
        self.user_data = {**outputs["grown"]["user_data"], **outputs["made"]["user_data"]}
        members = sorted(m for m in self.user_data if re.fullmatch(r"[cn]\d+", m))
        self.addresses = {m: f"127.0.1.{i}" for i, m in enumerate(members, 1)}
        self.coordinator = f"{self.addresses['c1']}:17400"
        self.configurations = {}
        for name in ["made", "grown"]:
            path = work / f"{name}.yaml"
            path.write_text(self.here(outputs[name]["configuration"]))
            self.configurations[name] = path

    def here(self, text):
        text = re.sub(r"\b([cn]\d+)\.[a-z-]+\.internal\b", lambda m: self.addresses[m.group(1)], text)
        return re.sub(r"s3://[\w/-]+", f"file://{self.work}/store", text)

    def start(self, member, env=None):
        files = {f["path"]: f["content"] for f in yaml.safe_load(self.user_data[member])["write_files"]}
        role = json.loads(files["/etc/tako/boot.json"])["role"]
        unit = files[f"/etc/systemd/system/tako-{role}.service"]
        line = re.search(r"^ExecStart=/usr/local/bin/tako (.*)$", unit, re.M).group(1)
        line = re.sub(r" --(tls|tokens) \S+", "", self.here(line))
        folder = self.work / member
        folder.mkdir(exist_ok=True)
        line = line.replace("/usr/local/lib/", f"{folder}/usr/local/lib/")
        words = [w.replace("/var/lib/tako", str(folder)) for w in line.split()]
        if role == "coordinator":
            shutil.copy(self.configurations["made"], folder / "cluster.yaml")
        with (self.work / f"{member}.log").open("a") as log:
            self.processes[member] = subprocess.Popen([self.tako, *words], stdout=log, stderr=log, env=env)

    def stop(self, member, how=signal.SIGTERM):
        process = self.processes.pop(member)
        process.send_signal(how)
        return process.wait(timeout=WAIT_SECONDS)

    def tell(self, *words):
        """Runs an operator's command. Returns "" if its exit code is 0, otherwise its output."""
        command = [self.tako, *words, "-c", self.coordinator]
        done = subprocess.run(command, capture_output=True, text=True, timeout=180)
        return f"exit code {done.returncode}: {done.stdout}{done.stderr}" if done.returncode else ""

    def until(self, *words):
        end = time.monotonic() + WAIT_SECONDS
        while problem := self.tell(*words):
            if time.monotonic() > end:
                return problem
            time.sleep(1)
        return ""

    def url(self, member, key):
        return f"http://{self.addresses[member]}:5711/values/{key}"

    def put_all(self, member):
        for i in range(VALUES):
            request = urllib.request.Request(self.url(member, i), str(i).encode(), method="PUT")
            urllib.request.urlopen(request, timeout=20).close()

    def missing(self, member):
        """Returns the keys whose values at this node differ from those written."""
        wrong = []
        for i in range(VALUES):
            with urllib.request.urlopen(self.url(member, i), timeout=20) as answer:
                if answer.read() != str(i).encode():
                    wrong.append(str(i))
        return ", ".join(wrong)


def check(outputs, tako, work):
    cluster = Cluster(outputs, tako, work)
    try:
        yield from run(cluster)
    except (OSError, subprocess.TimeoutExpired) as error:
        yield "moves", f"{error}; logs are in {work}"
    finally:
        for member in list(cluster.processes):
            cluster.stop(member, signal.SIGKILL)


def run(cluster):
    first = ["n1", "n2", "n3"]
    for member in ["c1", *first]:
        cluster.start(member)
    yield "a cluster starts from rendered files", cluster.until("ctl", "status")
    cluster.put_all("n1")

    # Replace an instance: ask if it is safe, stop it with SIGTERM, start it again under its name with
    # an empty disk.
    yield "n2 is safe to stop", cluster.until("ctl", "safe-to-stop", "n2")
    code = cluster.stop("n2")
    shutil.rmtree(cluster.work / "n2")
    cluster.start("n2")
    yield "n2 stops with exit code 0", f"exit code {code}" if code else ""
    yield "n2 with an empty disk serves again", cluster.until("ctl", "status")
    yield "n2 returns all values", cluster.missing("n2")

    # Grow the cluster: first start the new instances, then start the migration.
    grown = str(cluster.configurations["grown"])
    for member in ["n4", "n5", "n6"]:
        cluster.start(member)
    yield "the migration is planned", cluster.until("migrate", "plan", "--to", grown)
    yield "the migration completes", cluster.tell("migrate", "start", "--to", grown, "--wait")
    yield "all six nodes serve", cluster.until("ctl", "status")
    yield "a new node returns all values", cluster.missing("n6")

    # Remove one node from each bucket again. Even the original nodes may leave.
    for member in ["n1", "n2", "n3"]:
        yield f"{member} is detached", cluster.tell("ctl", "detach", member)
        code = cluster.stop(member)
        yield f"{member} stops with exit code 0", f"exit code {code}" if code else ""
    yield "the remaining nodes return all values", cluster.missing("n4")
