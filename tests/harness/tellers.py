"""Sessions that move money between the nodes of a cluster, and others that count it."""

import random
import threading
import time

import psycopg2

from . import settings

#: Accounts, and what each has at first.
ACCOUNTS, AMOUNT = 60, 1000
TOTAL = str(ACCOUNTS * AMOUNT)

#: Ways to count all the money. Some ask nodes more than once, or as the owner of a view.
COUNTS = (
    "SELECT sum(amount) FROM purse",
    "SELECT sum(amount) FROM purse",
    "SELECT (SELECT sum(amount) FROM purse WHERE id % 2 = 0) + (SELECT sum(amount) FROM purse WHERE id % 2 = 1)",
    "SELECT sum(a.amount) FROM purse a JOIN purse b ON b.id = a.id AND b.amount = a.amount",
    "SELECT purse_total()",
    "SELECT sum(amount) FROM purse_view",
)


def make(servers):
    """Makes the accounts, on all nodes."""
    servers[0].psql(f"""CREATE ROLE keeper LOGIN; CREATE TABLE purse (id int PRIMARY KEY, amount int NOT NULL);
        SELECT orochi.create_distributed_table('purse', 'id', 6);
        INSERT INTO purse SELECT n, {AMOUNT} FROM generate_series(1, {ACCOUNTS}) n;
        GRANT SELECT ON purse TO keeper;
        CREATE VIEW purse_view AS SELECT * FROM purse;
        ALTER VIEW purse_view OWNER TO keeper;
        CREATE FUNCTION purse_total() RETURNS bigint LANGUAGE plpgsql STABLE AS
            'DECLARE c CURSOR FOR SELECT amount FROM purse; total bigint = 0;
            BEGIN FOR r IN c LOOP total = total + r.amount; END LOOP; RETURN total; END'""")


class Worker(threading.Thread):
    """Works through any node until told to stop, also when nodes are killed."""

    def __init__(self, servers, number, stop, options=""):
        super().__init__(name=f"{type(self).__name__}{number}")
        self.servers, self.stop, self.options = servers, stop, options
        self.random = random.Random(f"{settings.SEED}/{self.name}")
        self.done, self.failed, self.surprise = 0, 0, None

    def run(self):
        session = None
        while not self.stop.is_set():
            try:
                if session is None or self.random.random() < 0.01:
                    session = psycopg2.connect(f"{self.random.choice(self.servers).dsn('postgres')} options='-c statement_timeout=20s {self.options}'")
                self.work(session)
                self.done += 1
            except psycopg2.Error as error:
                self.failed += 1
                if error.pgcode and error.pgcode[:2] not in ("08", "40", "57"):
                    self.surprise = error
                    return
                session = None
                time.sleep(0.02)

    def work(self, session):
        """One piece of work."""
        raise NotImplementedError


class Teller(Worker):
    """Moves money from one account to another, which mostly is on another node."""

    def work(self, session):
        giver, taker = self.random.sample(range(1, ACCOUNTS + 1), 2)
        with session.cursor() as cursor:
            for key in sorted((giver, taker)):
                cursor.execute("UPDATE purse SET amount = amount + %s WHERE id = %s", (-1 if key == giver else 1, key))
        session.commit()


class Auditor(Worker):
    """Counts the money. A REPEATABLE READ transaction counts twice."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.wrong = []

    def work(self, session):
        repeats = self.random.random() < 0.2
        with session.cursor() as cursor:
            if repeats:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            for _ in range(1 + repeats):
                # Such a transaction reads each node as one user.
                sql = self.random.choice(COUNTS[:-1] if repeats else COUNTS)
                cursor.execute(sql)
                found = str(cursor.fetchone()[0])
                if found != TOTAL:
                    self.wrong.append((sql, repeats, found))
        session.commit()


def run(servers, tellers, auditors, until, options=""):
    """Has so many of them work until a condition on the auditors holds. Returns both."""
    stop = threading.Event()
    workers = [Teller(servers, number, stop) for number in range(tellers)], [Auditor(servers, number, stop, options) for number in range(auditors)]
    everybody = [worker for kind in workers for worker in kind]
    for worker in everybody:
        worker.start()
    try:
        while not until(workers[1]) and all(worker.is_alive() for worker in everybody):
            time.sleep(0.05)
    finally:
        stop.set()
        for worker in everybody:
            worker.join()
    for worker in everybody:
        assert worker.surprise is None, worker.surprise
    return workers
