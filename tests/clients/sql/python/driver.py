"""Tests `tako_sql.db`, SQLAlchemy and Alembic. Arguments: the folder of the tools, and a port."""

import contextlib
import doctest
import http.server
import io
import pathlib
import re
import sqlite3
import sys
import tempfile
import threading
import unittest
import urllib.error
import urllib.request

import sqlalchemy
from alembic import command
from alembic.config import Config
from sqlalchemy import orm
from tako_sql import db

ADDRESS = f"127.0.0.1:{sys.argv.pop(2)}"
sys.argv.pop(1)
# The package runs from its folder, so its entry point is not installed.
sqlalchemy.dialects.registry.register("sqlite.tako", "tako_sql.db_dialect", "TakoDialect")


def connect(name, address=ADDRESS, **options):
    return db.connect(f"http://{address}/db/{name}/", **options)


@contextlib.contextmanager
def losing_answers(losses):
    """A relay to the cluster. It drops the answer to the next request that has the first text in `losses`."""

    class Relay(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            try:
                answer = urllib.request.urlopen(f"http://{ADDRESS}{self.path}", body)
            except urllib.error.HTTPError as error:
                answer = error
            if losses and losses[0].encode() in body:
                losses.pop(0)
            else:
                self.wfile.write(b"HTTP/1.0 %d \r\n\r\n%s" % (answer.status, answer.read()))

    with http.server.HTTPServer(("127.0.0.1", 0), Relay) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


class Driver(unittest.TestCase):
    def test_results_counts_and_errors_are_those_of_sqlite3(self):
        def outcome(connection, sql, parameters=()):
            try:
                cursor = connection.execute(sql, parameters)
                names = [column[0] for column in cursor.description or ()]
                return repr(cursor.fetchall()), names, cursor.rowcount, connection.in_transaction
            except (db.Error, sqlite3.Error) as error:
                return type(error).__name__

        values = [
            2**63 - 1,
            1e300,
            float("inf"),
            float("nan"),
            'ż"float","value":Infinity\0',
            b"",
            b"\0\1",
            None,
        ]
        ours, theirs = connect("like"), sqlite3.connect(":memory:")
        for connection in (ours, theirs):
            connection.executescript(
                "PRAGMA foreign_keys = ON; CREATE TABLE p (id INTEGER PRIMARY KEY, name UNIQUE);"
                "CREATE TABLE c (p REFERENCES p ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED)"
            )
        for case in [
            (f"SELECT {', '.join('?' * len(values))}", values),
            ("SELECT :a, ':b' -- :c", {"a": 1, "b": 2, "c": 3}),
            ("INSERT INTO p VALUES (1, 'a'), (2, 'b') RETURNING id",),
            ("INSERT INTO c VALUES (1), (1), (9)",),
            ("COMMIT",),
            ("DELETE FROM c WHERE p = 9",),
            ("/* cascades */ DELETE FROM p WHERE id = 1",),
            ("UPDATE p SET name = 'c' WHERE 0",),
            ("INSERT INTO p VALUES (3, 'b')",),
            ("INSERT INTO p VALUES ('text', 'c')",),
            ("COMMIT",),
            ("SELECT * FROM missing",),
            ("SELECT ?", ()),
            ("SELECT 1; SELECT 2",),
            ("SELECT ?", [[1]]),
            ("-- nothing",),
            ("INSERT OR ROLLBACK INTO p VALUES (2, 'x')",),
            ("SELECT * FROM p",),
        ]:
            self.assertEqual(outcome(ours, *case), outcome(theirs, *case), case)

    def test_a_name_and_a_script_are_taken_as_people_type_and_save_them(self):
        connect("müller & co").executescript("\ufeffBEGIN;\r\nCREATE TABLE t AS SELECT 7;\r\nCOMMIT;\r\n")
        self.assertEqual(connect("m%C3%BCller%20%26%20co").execute("SELECT * FROM t").fetchall(), [(7,)])
        self.assertRaisesRegex(db.InterfaceError, "begin it with http", db.connect, "libsql://host/db/a/")

    def test_executemany_takes_many_rows_and_stores_all_or_none(self):
        connection = connect("many", isolation_level=None)
        connection.execute("CREATE TABLE t (x UNIQUE)")
        with self.assertRaises(db.IntegrityError):
            connection.executemany("INSERT INTO t VALUES (?)", ([x % 1100] for x in range(1200)))
        self.assertEqual(connection.executemany("INSERT INTO t VALUES (?)", zip(range(1200))).rowcount, 1200)
        self.assertEqual(connect("many").execute("SELECT count(*) FROM t").fetchone(), (1200,))

    def test_a_failed_transaction_takes_no_statement_until_its_rollback(self):
        first, second = (
            connect("failed", isolation_level="SERIALIZABLE"),
            connect("failed", isolation_level=None),
        )
        second.execute("CREATE TABLE t (x)")
        first.execute("PRAGMA recursive_triggers = ON")
        first.execute("SELECT * FROM t")
        second.execute("INSERT INTO t VALUES (1)")
        for _ in range(2):
            self.assertRaises(db.TransactionError, first.execute, "INSERT INTO t VALUES (2)")
        self.assertRaises(db.TransactionError, first.commit)
        for sql, value in (
            ("SELECT sum(x) FROM t", 1),
            ("PRAGMA recursive_triggers", 1),
            ("PRAGMA foreign_keys", 0),
        ):
            self.assertEqual(first.execute(sql).fetchone(), (value,), sql)

    def test_a_lost_answer_repeats_only_what_is_safe(self):
        losses = []
        with losing_answers(losses) as relay:
            connection = connect("lossy", relay)
            connection.executescript("CREATE TABLE t (x)")
            connection.execute("INSERT INTO t VALUES (1)")
            losses += ["COMMIT", "SELECT", "VALUES (2)", "VALUES (4)"]
            self.assertRaises(db.OutcomeUnknownError, connection.commit)
            self.assertEqual(connection.execute("SELECT x FROM t").fetchall(), [(1,)])
            connection.isolation_level = None
            self.assertRaises(db.OutcomeUnknownError, connection.execute, "INSERT INTO t VALUES (2)")
            with self.assertRaises(db.TransactionError), connection:
                connection.executescript("BEGIN; INSERT INTO t VALUES (3)")
                connection.execute("INSERT INTO t VALUES (4)")
            self.assertEqual(connection.execute("SELECT x FROM t").fetchall(), [(1,), (2,)])


class Libraries(unittest.TestCase):
    def test_a_version_column_finds_a_lost_update(self):
        class Base(orm.DeclarativeBase):
            pass

        class Book(Base):
            __tablename__ = "books"
            id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
            stock: orm.Mapped[int]
            version: orm.Mapped[int] = orm.mapped_column()
            __mapper_args__ = {"version_id_col": version}  # noqa: RUF012

        engine = sqlalchemy.create_engine(f"sqlite+tako://{ADDRESS}/versions/ä")
        Base.metadata.create_all(engine)
        with orm.Session(engine) as first, orm.Session(engine) as second:
            first.add(Book(id=1, stock=2))
            first.commit()
            books = [session.get(Book, 1) for session in (first, second)]
            for book in books:
                book.stock -= 1
            first.commit()
            self.assertRaises(orm.exc.StaleDataError, second.commit)

    def test_alembic_rebuilds_a_parent_and_undoes_a_failed_migration(self):
        connection = connect("alembic")
        connection.executescript(
            "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO p VALUES (1, 'a');"
            "CREATE TABLE c (p REFERENCES p ON DELETE CASCADE); INSERT INTO c VALUES (1)"
        )
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        config = Config(folder / "alembic.ini")
        with contextlib.redirect_stdout(io.StringIO()):
            command.init(config, str(folder / "migrations"))
        config = Config(folder / "alembic.ini")
        config.set_main_option("sqlalchemy.url", f"sqlite+tako://{ADDRESS}/alembic")
        for name, before, body in [
            (
                "one",
                None,
                "with op.batch_alter_table('p') as batch: batch.alter_column('name', nullable=False)",
            ),
            ("two", "one", "op.drop_table('c'); op.execute('SELECT * FROM missing')"),
        ]:
            script = f"from alembic import op\nrevision, down_revision = {name!r}, {before!r}\n"
            (folder / f"migrations/versions/{name}.py").write_text(f"{script}def upgrade():\n {body}\n")
        self.assertRaises(sqlalchemy.exc.OperationalError, command.upgrade, config, "head")
        found = connection.execute(
            "SELECT version_num, p, \"notnull\" FROM alembic_version, c, pragma_table_info('p')"
        )
        self.assertEqual(found.fetchall()[1], ("one", 1, 1))

    def test_the_examples_print_what_the_guide_shows(self):
        guide = pathlib.Path(__file__).resolve().parents[4] / "docs/guides/python.md"
        # An expected output ends at an empty line.
        text = re.sub(r"(?m)^```$", "", guide.read_text("utf-8").replace("localhost:8080", ADDRESS))
        examples = doctest.DocTestParser().get_doctest(text, {"__name__": __name__}, "guide", str(guide), 0)
        failed, tried = doctest.DocTestRunner(verbose=False).run(examples)
        self.assertEqual((failed, tried > 0), (0, True))


unittest.main()
