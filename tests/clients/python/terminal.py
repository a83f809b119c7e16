"""Types into `tako sql` in a terminal. The arguments are the program and the HTTP port of a cluster."""

import os
import sys
import tempfile

import pexpect

TAKO, PORT = sys.argv[1:]
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n"


def start(home):
    environment = {**os.environ, "HOME": home, "TERM": "xterm", "PAGER": "sed s/^/paged:/"}
    arguments = ["sql", "-w", "-u", f"127.0.0.1:{PORT}"]
    shell = pexpect.spawn(TAKO, arguments, env=environment, dimensions=(20, 60), encoding="utf-8", timeout=50)
    shell.expect_exact("tako> ")
    return shell


def type_in(shell, keys, *expected):
    shell.send(keys)
    for text in expected:
        shell.expect_exact(text)


with tempfile.TemporaryDirectory() as home:
    shell, prompt = start(home), "tako:Library(rw)> "
    type_in(shell, "conn\t Library\r", prompt)
    type_in(shell, "create table novels (\rheadline)\r", "0 rows changed", prompt)
    type_in(shell, "insert into nov\t values (printf('%.99c', 'x'))\r", "1 row changed", prompt)
    type_in(shell, "delete from novels\rwhere 0;\r", "0 rows changed", prompt)
    type_in(shell, "select headl\t from nov\t\r", "| " + "x" * 55 + "… |", prompt)
    type_in(shell, f"select * from ({NUMBERS} LIMIT 30)\r", "paged:| 30 |", prompt)
    type_in(shell, f"select count(*) from ({NUMBERS})\r", "0 of 1 database")
    type_in(shell, "\x03", "error: interrupted", prompt)
    type_in(shell, "select 6 * 7\r", "| 42", prompt)
    type_in(shell, "connect other\r", "tako:other(rw)> ")
    type_in(shell, "connect Lib\t\r", prompt)
    type_in(shell, "\x04", pexpect.EOF)
    shell = start(home)
    # The arrow up recalls the last command of the shell before.
    type_in(shell, "\x1b[A\r", prompt)
    type_in(shell, "bye\r", pexpect.EOF)
    assert shell.wait() == 0
