"""A queue with SKIP LOCKED. Each job is taken once, and its worker sees the payload that was committed with it, usually on another node."""

from collections import defaultdict

from ..history import COMMITTED, Anomaly, check_writes
from .base import Workload


class JobQueue(Workload):
    name = "queue"
    distribution = {"jobs": "id", "payloads": "id"}
    writers = {"enqueue": 2, "take": 3}

    def tables(self):
        return f"""CREATE TABLE jobs (id int PRIMARY KEY) USING {self.access_method};
            CREATE TABLE payloads (id int PRIMARY KEY, worker int) USING {self.access_method}"""

    def enqueue(self, client):
        job = client.transaction.id
        client.note(("job", job), ("payload", job))
        client.execute("INSERT INTO jobs VALUES (%s)", job)
        client.execute("INSERT INTO payloads VALUES (%s)", -job)

    def take(self, client):
        worker = client.transaction.id
        for job, in client.execute("SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"):
            found = client.execute("UPDATE payloads SET worker = %s WHERE id = %s RETURNING id", worker, -job)
            client.expect(found, "job without its payload")
            if found:
                client.note(("result", job, worker))
                client.expect(client.execute("DELETE FROM jobs WHERE id = %s RETURNING id", job), "locked job is gone")

    def check(self, history, query, _since):
        stored = [("job", job) for job, in query("TABLE jobs")]
        for job, worker in query("SELECT -id, worker FROM payloads"):
            stored += [("payload", job), ("job", job), ("result", job, worker)] if worker else [("payload", job)]
        yield from check_writes({transaction: transaction.facts for transaction in history}, stored)
        workers = defaultdict(list)
        for transaction in history:
            if transaction.action == "take" and transaction.outcome == COMMITTED:
                for _, job, _ in transaction.facts:
                    workers[job].append(transaction)
        yield from (Anomaly("job taken twice", f"job {job}", transactions) for job, transactions in workers.items() if len(transactions) > 1)
