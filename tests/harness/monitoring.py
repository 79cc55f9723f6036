"""A client of the HTTP endpoint, and a cluster that has something to show in every metric."""

import contextlib
import html
import http.client
import itertools
import json
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from . import machines, pipelines, process
from .cluster import Cluster
from .server import Server
from .session import ok

ROOT = Path(__file__).resolve().parents[2]
SECTIONS = ["health", "nodes", "tenants", "shard_load", "statements", "shards", "moves", "pipelines", "mirrors", "tiers", "compression"]
MARKUP = "<script>document.title=1</script><img src=x>&lt;'"
_LABEL = r'([a-z_]+)="((?:[^"\\]|\\[\\"n])*)"'


class Response(NamedTuple):
    status: int
    text: str
    headers: dict


class Metrics(dict):
    """A strictly parsed exposition: the labels and value of each sample, by name without the prefix."""

    def __init__(self, text):
        super().__init__()
        before, *families = re.split(r"^# HELP orochi_", text, flags=re.M)
        assert not before and text.endswith("\n"), text
        for family in families:
            header, kind, *lines = family.splitlines()
            name = header.split()[0]
            assert name not in self and kind == f"# TYPE orochi_{name} {'counter' if name.endswith('_total') else 'gauge'}"
            self[name] = []
            for line in lines:
                assert re.fullmatch(rf"orochi_{name}(\{{{_LABEL}(,{_LABEL})*\}})? \S+", line), line
                labels = {key: json.loads(f'"{value}"') for key, value in re.findall(_LABEL, line)}
                assert labels not in [known for known, _ in self[name]]
                self[name].append((labels, float(line.split()[-1])))

    def of(self, name, **labels):
        return [value for found, value in self.get(name, []) if all(found.get(key) == str(wanted) for key, wanted in labels.items())]


class Endpoint:
    def __init__(self, port=None):
        self.port = port or process.free_port()
        self.url = f"http://127.0.0.1:{self.port}/"
        self.config = {"orochi.http_port": self.port, "orochi.http_timeout": "120s"}

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.port), timeout=180)

    def get(self, path, method="GET", **headers):
        """The status is 0 if the connection is refused or closed."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=180)) as connection:
            try:
                connection.request(method, path, headers=headers)
                response = connection.getresponse()
                return Response(response.status, response.read().decode(), dict(response.headers))
            except (ConnectionError, http.client.IncompleteRead):
                return Response(0, "", {})

    def wait_for(self, path, status=200, text="", **headers):
        seen = []

        def matches():
            seen[:] = [self.get(path, **headers)]
            return seen[0].status == status and text in seen[0].text and seen[0]
        try:
            return process.wait_until(matches, 90, f"{path} returns {status} {text}", 0.2)
        except TimeoutError:
            print(*seen)
            raise

    def metrics(self, containing=""):
        return Metrics(self.wait_for("/metrics", text=containing).text)

    def sections(self, containing="", path="/"):
        """The text of each section of the status page."""
        found = re.findall(r'<section id="(\w+)">(.*?)</section>', self.wait_for(path, text=containing).text, re.S)
        assert [name for name, _ in found] == SECTIONS
        return {name: " ".join(html.unescape(re.sub(r"<[^>]*>", " ", body)).split()) for name, body in found}


def enable(server):
    """Gives a server an endpoint, before it is initialized."""
    server.http = Endpoint()
    server.config.update(server.http.config)
    return server


def dashboard_queries():
    panels = json.loads((ROOT / "monitoring/grafana-dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel["targets"]]


def populate(server, rows=6000):
    """Distributed, columnar and tiered tables, a shard move and a pipeline, through node 1 of a cluster."""
    with contextlib.closing(server.connect()) as session:
        ok(session, "CREATE TABLE orders (id int, total int); SELECT orochi.create_distributed_table('orders', 'id', 8)")
        ok(session, f"INSERT INTO orders SELECT i, i % 90 FROM generate_series(1, {rows}) i")
        ok(session, f"SELECT orochi.move_shard('orders', {ok(session, 'SELECT min(shard) FROM orochi.shards WHERE node = 1')[0][0]}, 3)")
        ok(session, "CREATE TABLE readings (day date NOT NULL, sensor int, value int); SELECT orochi.create_hypertable('readings', 'day', INTERVAL '1 day')")
        ok(session, f"INSERT INTO readings SELECT DATE '2020-01-01' + i % 3, i % 50, hashint4(i) % 100 FROM generate_series(1, {rows}) i")
        ok(session, "SELECT orochi.move_chunk_to_tier(%s, 'warm')", ok(session, "SELECT orochi.show_chunks('readings')")[1])
        ok(session, "CREATE TABLE clicks (id int)")
        pipelines.write(server.root / "clicks.json", pipelines.json_lines(*({"id": number} for number in range(1200))))
        pipelines.wait_for_messages(session, pipelines.start(session, "file", "clicks", name="clickstream", path=str(server.root / "*.json")), 1200)


@contextlib.contextmanager
def tenant_load(servers, hot):
    """Clients of all nodes, for which every second transaction is that of `hot[0]`. The others are of 2,000 further tenants."""
    done = threading.Event()

    def client(server):
        with contextlib.closing(server.connect()) as session:
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
                shop = hot[0] if number % 2 else f"shop {number // 2 % 2000}"
                ok(session, "INSERT INTO sales VALUES (%s, %s); SELECT FROM sales WHERE shop = %s AND id = %s", (shop, number) * 2)
    with ThreadPoolExecutor(len(servers)) as pool:
        clients = [pool.submit(client, server) for server in servers]
        try:
            yield
        finally:
            done.set()
        for running in clients:
            running.result()


def add_standby(primary, copies):
    """Starts a registered standby with an endpoint, which the fixture `copies` destroys."""
    standby = enable(Server(primary.installation, primary.config, name=f"{primary.name}-standby"))
    copies.append(standby)
    return machines.create_standby(primary, standby, "--set", f"orochi.http_port={standby.http.port}").start()


@contextlib.contextmanager
def three_nodes(installation, config=None):
    cluster = Cluster(installation, config={**machines.CONFIG, "orochi.machine": "local", **(config or {})})
    for server in cluster.servers:
        enable(server)
    try:
        yield cluster.start().servers
        assert not cluster.disasters()
    finally:
        cluster.destroy()
