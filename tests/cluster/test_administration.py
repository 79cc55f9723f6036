"""Random administration of every kind of table during writes. After each step, its rows and each role's access equal a plain twin's.

OROCHI_SEED repeats the steps, though not the timing of the writes.
"""

import collections
import contextlib
import functools
import random

import pytest

from harness import settings
from harness.administration import checks, ddl, operations
from harness.administration.subject import KINDS, OPTIONS, ROLES, Subject
from harness.administration.writers import writing
from harness.cluster import Cluster
from harness.objects import ObjectServer
from harness.server import Server
from harness.session import ok

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TABLES, STEPS_PER_TABLE = settings.size((len(KINDS), 6), (50, 40))
CONFIG = {"allow_in_place_tablespaces": "on", "deadlock_timeout": "100ms", "jit": "off"}
STEPS = {**dict.fromkeys(ddl.STATEMENTS), **{operation.__name__: operation for operation in operations.OPERATIONS}}
#: Steps that are expensive, or that end a kind of table or an attachment, are rarer.
WEIGHTS = {"make_hypertable": 0.4, "distribute": 0.3, "make_single_shard": 0.3, "make_reference": 0.3, "drop_aggregate": 0.2,
           "dump_and_restore": 0.5, "rewrite": 0.3, "truncate": 0.3}


class Administrator:
    def __init__(self, cluster, plain, connect):
        self.cluster, self.counts = cluster, collections.Counter()
        self.nodes, self.twin = [connect(server) for server in cluster.servers], connect(plain)
        self.writers = {node: [connect(server), connect(server)] for node, server in zip(self.nodes, cluster.servers, strict=True)}
        for session in (self.nodes[0], self.twin):
            ok(session, "".join(f"CREATE ROLE {role};" for role in ROLES))
        for session in (*self.nodes, self.twin):
            ok(session, "CREATE TABLESPACE spare LOCATION ''")
            ok(session, "GRANT ALL ON TABLESPACE spare TO PUBLIC")
            ok(session, checks.PREPARE)

    def administer(self, number):
        subject = Subject(self.cluster, self.nodes, self.twin, random.Random(f"{settings.SEED} {number}"))
        recipe = operations.RECIPES[KINDS[number % len(KINDS)]]
        for step in range(STEPS_PER_TABLE):
            name, action = (recipe[step].__name__, recipe[step]) if step < len(recipe) else self._choose(subject)
            print(f"table {number}, step {step}, {subject.kind}: {name}")
            self.counts.update([name, subject.kind])
            self._perform(subject, action)
            checks.compare(subject)
        subject.drop()

    def _choose(self, subject):
        while True:
            # Prefers the steps that have run least, since some rarely apply.
            name, = subject.chance.choices(list(STEPS), [WEIGHTS.get(name, 1) / (1 + self.counts[name]) for name in STEPS])
            operation = STEPS[name]
            if not operation and (statement := ddl.choose(subject, name)):
                return name, functools.partial(ddl.apply, name=name, statement=statement)
            if operation and operations.OPERATIONS[operation](subject):
                return name, operation

    def _perform(self, subject, action):
        chance, is_redistribution = subject.chance, action in operations.REDISTRIBUTIONS
        subject.coordinator = subject.home if is_redistribution else chance.choice(subject.holders)
        if action in operations.WITHOUT_WRITERS:
            action(subject)
            return
        # A message takes up to a second, and so does a deadlock of DDL with a writer on another node. Most steps have neither.
        has_message = subject.pipeline and (is_redistribution or chance.random() < 0.1)
        second = chance.choice(subject.holders) if chance.random() < 0.2 else subject.coordinator
        with writing(subject, [self.writers[subject.coordinator][0], self.writers[second][1]], self.counts):
            if has_message:
                subject.send_message()
            action(subject)
        if has_message:
            subject.await_message()


@pytest.fixture
def administrator(installation):
    with contextlib.ExitStack() as stack:
        store = ObjectServer()
        stack.callback(store.destroy)
        cluster = Cluster(installation, 2, {**CONFIG, **store.start().settings(), "max_worker_processes": 20})
        stack.callback(cluster.destroy)
        plain = Server(installation, CONFIG, preload="", name="twin")
        stack.callback(plain.destroy)
        yield Administrator(cluster.start(), plain.init().start(), lambda server: stack.enter_context(contextlib.closing(server.connect(options=OPTIONS))))
        assert not cluster.disasters()


@pytest.mark.slow
@pytest.mark.once
def test_random_administration(administrator):
    for number in range(TABLES):
        administrator.administer(number)
    counts = administrator.counts
    print(dict(counts))
    assert not {*KINDS, *settings.size((), STEPS)} - counts.keys()
    assert counts["write committed"] >= TABLES * STEPS_PER_TABLE
