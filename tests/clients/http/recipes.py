"""Runs the recipes of the manual with the real programs. Arguments: the tools' folder, a port, a class."""

import http.cookiejar
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.error
import urllib.request

TOOLS, PORT = pathlib.Path(sys.argv.pop(1)).resolve(), sys.argv.pop(1)
ROOT = pathlib.Path(__file__).resolve().parents[3]
URL = f"http://127.0.0.1:{PORT}"
GUIDE = (ROOT / "docs/guides/recipes.md").read_text().replace("http://localhost:8080", URL)
PATH = f"{TOOLS}/programs/bin:{os.environ['PATH']}"


def block(text):
    """The example of the guide that has this text."""
    return next(it for it in re.findall(r"```\w+\n(.*?)```", GUIDE, re.DOTALL) if text in it)


def ask(method, path, body=None):
    try:
        with urllib.request.urlopen(urllib.request.Request(URL + path, body, method=method)) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def listed(prefix):
    return json.loads(ask("GET", f"/values/?prefix={prefix}")[1])["values"]


def wait_for(look):
    for _ in range(1200):
        if found := look():
            return found
        time.sleep(0.05)
    raise TimeoutError


class InFolder(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = {"PATH": PATH, "HOME": str(self.folder), "CHECKPOINT_DISABLE": "1", "NO_COLOR": "1"}

    def start(self, command):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        process = subprocess.Popen(["bash", "-ec", command], cwd=self.folder, env=self.environment, **pipes)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def shell(self, command, code=0):
        process = self.start(command)
        said = process.communicate(timeout=120)[0]
        self.assertEqual(process.returncode, code, said)
        return said


class Programs(InFolder):
    """The recipes for programs of others."""

    def test_a_state_is_locked_against_a_second_run_and_a_broken_lock_saves_nothing(self):
        slow = 'provisioner "local-exec" { command = "touch begun; for i in $(seq 600); do [ -e go ] || sleep 0.1; done" }'
        resource = f'variable "n" {{}}\nresource "terraform_data" "it" {{\ntriggers_replace = var.n\n{slow}\n}}\n'
        (self.folder / "main.tf").write_text(block("backend") + resource + 'output "n" { value = var.n }\n')
        self.shell("tofu init -no-color")
        for n in (1, 2):
            first = self.start(f"rm -f go; exec tofu apply -no-color -auto-approve -var n={n}")
            wait_for((self.folder / "begun").exists)
            lock = json.loads(ask("GET", "/values/state/prod.tflock")[1])["ID"]
            self.assertIn(lock, self.shell("tofu plan -no-color -var n=9", code=1))
            if n == 2:
                self.shell(f"tofu force-unlock -force {lock}")
            (self.folder / "go").touch()
            said = first.communicate(timeout=120)[0]
            self.assertEqual(first.returncode, n - 1, said)
            (self.folder / "begun").unlink()
            self.assertEqual([row["key"] for row in listed("state/")], ["state/prod"])
            self.assertEqual(self.shell("tofu output -raw n"), "1")

    def compile_twice(self, program, compile_once):
        (self.folder / "a.c").write_text("int main(void) { return 7; }\n")
        said = [self.shell(f"{block(program.upper() + '_')}{compile_once}") for _ in range(2)]
        self.shell("gcc a.o && ./a.out", code=7)
        rows = listed(f"cache/{program}/")
        self.assertTrue(rows)
        for row in rows:
            self.assertAlmostEqual(row["expires_at"] - row["timestamp"], 7 * 86_400e6, delta=60e6)
        return said

    def test_ccache_finds_what_another_machine_compiled(self):
        said = self.compile_twice("ccache", "export CCACHE_DIR=$(mktemp -d -p .); ccache gcc -c a.c; ccache --print-stats")
        self.assertEqual([re.findall(r"remote_storage_hit\t(\d+)", it) for it in said], [["0"], ["1"]])

    def test_sccache_finds_what_another_machine_compiled(self):
        once = """export SCCACHE_SERVER_UDS=$PWD/socket SCCACHE_IDLE_TIMEOUT=60
            trap 'sccache --stop-server > /dev/null' EXIT
            sccache gcc -c a.c
            for i in $(seq 100); do sccache --show-stats --stats-format json > stats
                grep -q '"cache_writes":1\\|"cache_hits":{"counts":{"C' stats && break || sleep 0.1; done; cat stats"""
        stats = [json.loads(it)["stats"] for it in self.compile_twice("sccache", once)]
        self.assertEqual([(it["cache_writes"], sum(it["cache_hits"]["counts"].values())) for it in stats], [(1, 0), (0, 1)])


class Examples(InFolder):
    """The recipes that run this project's examples."""

    def test_a_lock_excludes_others_and_its_numbers_fence_a_holder_that_stood_still(self):
        lock = f"{ROOT}/examples/recipes/lock.py {URL}/values/locks/report"
        work = "sh -c 'mkdir inside && echo $FENCE >> numbers && sleep 0.05 && rmdir inside'"
        for process in [self.start(f"for i in 1 2 3; do {lock} 30 {work}; done") for _ in range(4)]:
            self.assertEqual((process.communicate(timeout=120)[0], process.returncode), ("", 0))
        numbers = [int(it) for it in (self.folder / "numbers").read_text().split()]
        self.assertEqual((len(numbers), numbers), (12, sorted(set(numbers))))

        first = self.start(f"exec {lock} 2 sh -c 'echo $FENCE; exec sleep 100'")
        old = int(first.stdout.readline())
        first.send_signal(signal.SIGSTOP)
        new = int(self.shell(f"{ROOT}/{block('lock.py')}").split()[-1])
        first.send_signal(signal.SIGCONT)
        self.assertEqual(first.wait(60), 75)
        ask("POST", "/sql/fenced", b"CREATE TABLE reports (id, text, fence); INSERT INTO reports VALUES (1, '', 0)")
        for text, fence in [("new", new), ("old", old)]:
            script = {"sql": block("UPDATE"), "params": {"text": text, "fence": fence}}
            self.assertEqual(ask("POST", "/sql/fenced", json.dumps(script).encode())[0], 200)
        self.assertEqual(json.loads(ask("POST", "/sql/fenced", b"SELECT text FROM reports")[1])["rows"], [["new"]])

    def hold(self, name, seconds, before=""):
        """Starts a command with a child under a lock. Both have the output open, so it ends only when they have."""
        lock = f"{ROOT}/examples/recipes/lock.py {URL}/values/locks/{name} {seconds}"
        holder = self.start(f"exec env --default-signal {lock} sh -c '{before} sleep 40 & echo begun; wait'")
        self.assertEqual(holder.stdout.readline(), "begun\n")
        return holder

    def end_of(self, holder):
        return holder.communicate(timeout=20)[0], holder.returncode

    def test_a_signal_ends_the_command_and_its_children_and_frees_the_lock(self):
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            with self.subTest(number.name):
                holder = self.hold(number.name, 60, 'trap "echo tidy; exit 3" TERM HUP INT;')
                holder.send_signal(number)
                self.assertEqual(self.end_of(holder), ("tidy\n", 3))
                self.assertEqual(ask("GET", f"/values/locks/{number.name}")[0], 404)

    def test_a_command_ends_when_its_holder_is_killed(self):
        holder = self.hold("killed", 60)
        holder.kill()
        self.assertEqual(self.end_of(holder), ("", -signal.SIGKILL))

    def test_a_command_that_ignores_a_signal_ends_with_its_lock(self):
        holder = self.hold("deaf", 3, 'trap "" TERM;')
        holder.terminate()
        self.assertEqual(self.end_of(holder), ("", 75))

    def test_a_command_ends_when_another_has_its_lock(self):
        holder = self.hold("taken", 3)
        ask("PUT", "/values/locks/taken", b"another")
        self.assertEqual(self.end_of(holder), ("", 75))
        self.assertEqual(ask("GET", "/values/locks/taken"), (200, b"another"))

    def test_a_command_ends_with_its_lock_while_the_holder_stands_still(self):
        holder = self.hold("still", 3, "echo $$ > command;")
        holder.send_signal(signal.SIGSTOP)
        state = pathlib.Path("/proc", (self.folder / "command").read_text().strip(), "stat")
        begun = time.monotonic()
        wait_for(lambda: ") Z " in state.read_text())
        self.assertLess(time.monotonic() - begun, 20)
        holder.send_signal(signal.SIGCONT)
        self.assertEqual(self.end_of(holder), ("", 75))

    def test_all_sessions_of_a_user_end_at_once(self):
        site = self.start(f"exec {ROOT}/examples/recipes/sessions.py {URL} 0 2> log").stdout.readline().strip()

        def browser(user):
            opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))

            def visit(path, body=None):
                try:
                    return opener.open(site + path, body).read().decode().strip()
                except urllib.error.HTTPError as error:
                    return error.code

            self.assertEqual([visit("/"), visit(f"/login/{user}", b"")], [401, "welcome"])
            return visit

        ann, anna = [browser("ann") for _ in range(4)], browser("anna")
        self.assertEqual([ann[0]("/"), ann[0]("/")], ["visit 1 of ann", "visit 2 of ann"])
        self.assertEqual(ann[1]("/logout", b""), "goodbye")
        self.assertEqual(ann[2]("/logout-everywhere", b""), "3 sessions ended")
        self.assertEqual([it("/") for it in [*ann, anna]], [401, 401, 401, 401, "visit 1 of anna"])


unittest.main()
