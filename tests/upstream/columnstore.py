"""Gives every table of the regression suite a columnstore index and keeps it filled, without changing the suite's scripts.

A proxy between psql and the server runs its own statements between those of a test, and hides their results. It uses the test's session,
so it also reaches temporary tables and those of an open transaction."""

import pathlib
import re
import select
import socket
import socketserver
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

FUNCTIONS = pathlib.Path(__file__).with_name("columnstore.sql")
#: The proxy alone refreshes indexes, so that runs are repeatable. auto_explain shows which scans the tests have used.
SETTINGS = """shared_preload_libraries = 'orochi, auto_explain'
orochi.columnstore_maintenance_enabled = off
orochi.enable_heap_scan = on
auto_explain.log_min_duration = 0
"""
SOCKET_NAME = ".s.PGSQL.5432"
#: CREATE TABLE AS and SELECT INTO have the tag SELECT, but send no row description.
DEFINING_TAGS = (b"CREATE TABLE", b"CREATE MATERIALIZED VIEW", b"CREATE SCHEMA", b"ALTER TABLE", b"DO", b"SELECT")
COMMENTS = rb"(?:\s|--[^\n]*\n|/\*.*?\*/)*"
WRITES = re.compile(COMMENTS + rb"(insert|update|delete|merge|copy|create|alter|truncate|refresh|cluster|vacuum|reindex)\b", re.I | re.S)
WORD = re.compile(rb"[a-z_][a-z0-9_]*")
#: A test may be in a read-only session, have a role without access to the table, or have left a prepared transaction with locks.
EXPECTED_ERRORS = (b"25006", b"42501", b"55P03")
SHARE_FROM_STRIPES = re.compile(r"Blocks from Stripes: (\d+)%")


class Peer:
    """One side of a connection, which is read in whole messages."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.buffer = bytearray()

    def receive(self) -> None:
        data = self.connection.recv(1 << 16)
        if not data:
            raise ConnectionResetError
        self.buffer += data

    def take(self, type_bytes: int = 1) -> bytes | None:
        """The next message, if all of it has been received. The startup message has no type byte."""
        if len(self.buffer) < type_bytes + 4:
            return None
        length = type_bytes + struct.unpack_from("!I", self.buffer, type_bytes)[0]
        if len(self.buffer) < length:
            return None
        message = bytes(self.buffer[:length])
        del self.buffer[:length]
        return message

    def wait_for_message(self, type_bytes: int = 1) -> bytes:
        while (message := self.take(type_bytes)) is None:
            self.receive()
        return message


class Session:
    def __init__(self, client: Peer, backend: Peer, written_words: set[bytes], errors: list[str]) -> None:
        self.client = client
        self.backend = backend
        self.errors = errors
        #: The transaction status of ReadyForQuery, or None while a statement runs.
        self.status: bytes | None = None
        self.has_functions = False
        self.returns_rows = False
        #: The previous test's last statement may have created one.
        self.may_have_new_tables = True
        #: The words of all sessions' writing statements since the last refresh. They include the names of the changed tables.
        self.written_words = written_words

    def run(self, database: str) -> None:
        startup = self.client.wait_for_message(type_bytes=0)
        self.has_functions = f"\0database\0{database}\0".encode() in startup
        self.backend.connection.sendall(startup)
        while True:
            readable, _, _ = select.select([self.client.connection, self.backend.connection], [], [])
            if self.backend.connection in readable:
                self.backend.receive()
                self.forward_results()
            if self.client.connection in readable:
                self.client.receive()
                self.forward_requests()

    def forward_results(self) -> None:
        messages = list(iter(self.backend.take, None))
        for message in messages:
            if message.startswith(b"T"):
                self.returns_rows = True
            elif message.startswith(b"C"):
                self.may_have_new_tables |= message[5:].startswith(DEFINING_TAGS) and not self.returns_rows
                self.returns_rows = False
            elif message.startswith(b"Z"):
                self.status = message[5:]
                self.returns_rows = False
        self.client.connection.sendall(b"".join(messages))

    def forward_requests(self) -> None:
        for message in iter(self.client.take, None):
            if message.startswith(b"Q") and self.has_functions:
                self.before_statement(message[5:-1])
            self.status = None
            self.backend.connection.sendall(message)

    def before_statement(self, text: bytes) -> None:
        if self.may_have_new_tables and self.status in (b"I", b"T"):
            self.may_have_new_tables = False
            self.execute(b"SELECT orochi_upstream.index_tables()")
        if WRITES.match(text):
            self.written_words.update(WORD.findall(text.lower()))
        elif self.written_words and self.status == b"I":
            self.refresh_written_tables()

    def refresh_written_tables(self) -> None:
        tables = self.execute(b"SELECT orochi_upstream.indexed_tables('{%s}')" % b",".join(self.written_words))
        self.written_words.clear()
        if tables:
            self.execute(b"VACUUM (SKIP_LOCKED, INDEX_CLEANUP ON, TRUNCATE false) " + b", ".join(tables))
            self.execute(b"SELECT orochi_upstream.refresh(ARRAY[%s])" % b", ".join(b"$name$%s$name$" % table for table in tables))

    def execute(self, statement: bytes) -> list[bytes]:
        """Runs a statement that returns at most one column. The client sees only notifications."""
        self.backend.connection.sendall(b"Q" + struct.pack("!I", len(statement) + 5) + statement + b"\0")
        values = []
        while not (message := self.backend.wait_for_message()).startswith(b"Z"):
            if message.startswith(b"D"):
                values.append(message[11:])
            elif message.startswith(b"A"):
                self.client.connection.sendall(message)
            elif message.startswith(b"E"):
                fields = {field[:1]: field[1:] for field in message[5:].split(b"\0")}
                if fields[b"C"] not in EXPECTED_ERRORS:
                    self.errors.append((statement[:200] + b": " + fields[b"M"]).decode(errors="replace"))
        return values


@contextmanager
def proxy(server_directory: pathlib.Path, database: str, errors: list[str]) -> Iterator[pathlib.Path]:
    """Yields the directory of the proxy's socket. Unexpected errors of the proxy's statements are appended to `errors`."""
    written_words: set[bytes] = set()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as backend:
                try:
                    backend.connect(str(server_directory / SOCKET_NAME))
                    Session(Peer(self.request), Peer(backend), written_words, errors).run(database)
                except (ConnectionError, FileNotFoundError):
                    # One side has disconnected, which the other learns in the same way.
                    pass

    directory = server_directory / "proxy"
    directory.mkdir()
    with socketserver.ThreadingUnixStreamServer(str(directory / SOCKET_NAME), Handler) as listener:
        # The enclosing directory admits only the server's user.
        (directory / SOCKET_NAME).chmod(0o777)
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield directory
        finally:
            listener.shutdown()


def report_usage(log: pathlib.Path) -> bool:
    """Prints how the tests have read their tables. Returns whether most scans with an index have read stripes."""
    counts: Counter[str] = Counter()
    with open(log, encoding="utf-8", errors="replace") as lines:
        for line in lines:
            counts["indexes"] += "LOG:  columnstore mode: indexed" in line
            counts["HeapScan"] += "Custom Scan (HeapScan)" in line
            if share := SHARE_FROM_STRIPES.search(line):
                counts["ColumnstoreScan"] += 1
                counts["with stripes"] += share[1] != "0"
    print(f"columnstore: {counts['indexes']} indexes created; executed plans have {counts['ColumnstoreScan']} ColumnstoreScan nodes, "
          f"{counts['with stripes']} of them with stripes, and {counts['HeapScan']} HeapScan nodes")
    return 2 * counts["with stripes"] > counts["ColumnstoreScan"]
