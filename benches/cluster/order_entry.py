"""The CPU time of a tenant's transaction on three nodes, relative to one server without Orochi.

    make bench NAME=order-entry SIZE=full

Six clients have one warehouse each, and connect to its owner or to the next node. The sides take turns with the same random inputs.
`cte` compares a writable CTE with a transaction of its two parts, both from another node.
The settings are those of cluster_speed.py, without autovacuum.
Exits with 1 if a consistency condition fails or, at full size, if a ratio is above its limit.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor

from benches.cluster import order_entry_workload as workload
from benches.cluster.cluster_speed import Sides
from benches.common import figures
from harness import process, scratch, settings
from harness.server import Server

CLIENTS_PER_NODE = 2
#: With the clients on the owner, and on another node.
LIMITS = {"prepared": (1.6, 3.0), "unprepared": (1.8, 3.3), "procedures": (1.8, 2.3), "policy": (2.2, 5.0)}
#: The works that repeat one short transaction.
SHORT = {"policy": workload.BY_POLICY} | {
    f"{transaction.name}-{mode}": transaction for transaction in (workload.WRITABLE_CTE, workload.CTE_PARTS) for mode in ("prepared", "unprepared")}


def load(sides: Sides) -> list[list[int]]:
    """Returns the warehouses of each node."""
    both = sides.plain, sides.cluster.servers[0]
    for server in both:
        server.query(workload.SCHEMA)
    sides.cluster.query("SELECT orochi.create_reference_table('item')")
    sides.cluster.query("SELECT orochi.create_distributed_table(t::regclass, 'w') FROM unnest(%s) t", (list(workload.SHARDED),))
    owners = sides.cluster.query("""SELECT w, node FROM generate_series(1, 100) w JOIN orochi.shards
        ON table_name = 'warehouse'::regclass AND shard = orochi.get_shard_for_value('warehouse', w) ORDER BY w""")
    warehouses = [[int(w) for w, owner in owners if int(owner) == node][:CLIENTS_PER_NODE] for node in (1, 2, 3)]
    for server in both:
        server.query(workload.ROWS, ([w for own in warehouses for w in own],))
        server.query(workload.FOREIGN_KEYS)
        server.query(";".join(transaction.procedure() for transaction in workload.MIX))
    for transaction in workload.MIX:
        sides.cluster.query(f"SELECT orochi.create_distributed_function('do_{transaction.name}'::regproc, '$1', 'warehouse')")
    # An ANALYZE would be charged to whichever turn it falls into.
    for server in sides.plain, *sides.cluster.servers:
        server.query("ALTER SYSTEM SET autovacuum = off")
        server.reload()
    sides.settle()
    return warehouses


def repetitions(work: str, transactions: int) -> int:
    """Per client and turn. Each run includes the logins and the first plans of its sessions, so short transactions need more."""
    return transactions * (10 if work in SHORT else 2 if work == "procedures" else 1)


def pgbench(server: Server, warehouses: list[int], work: str, transactions: int, seed: int) -> None:
    choice = " ".join(f"WHEN :client_id = {client} THEN {w}" for client, w in enumerate(warehouses))
    scripts = []
    for transaction in [SHORT[work]] if work in SHORT else workload.MIX:
        file = server.root / f"{transaction.name}-{warehouses[0]}.sql"
        file.write_text(f"\\set w CASE {choice} END\n{transaction.call() if work == 'procedures' else transaction.script()}\n")
        scripts += ["-f", f"{file}@{transaction.weight}"]
    count = repetitions(work, transactions)
    server.run("pgbench", "-n", "-M", "simple" if work.endswith("unprepared") else "prepared", "-c", len(warehouses), "-t", count,
               f"--random-seed={seed}", *scripts, "-h", "127.0.0.1", "-p", server.port, "-U", "tenant" if work == "policy" else "postgres",
               "postgres", timeout=1800)


def cpu_seconds(servers: list[Server]) -> float:
    """Includes the backends that have exited."""
    others = "SELECT FROM pg_stat_activity WHERE application_name = 'pgbench'"
    process.wait_until(lambda: not any(server.query(others) for server in servers), 60, "the sessions end")
    return sum(process.usage(pid)[1] for server in servers for pid in (server.postmaster.pid, *server.processes()))


def measure(entries: list[Server], warehouses: list[list[int]], work: str, transactions: int, turn: int) -> float:
    servers = list(dict.fromkeys(entries))
    before = cpu_seconds(servers)
    with ThreadPoolExecutor(len(entries)) as pool:
        list(pool.map(lambda server, own: pgbench(server, own, work, transactions, turn * 1000 + own[0]), entries, warehouses))
    return cpu_seconds(servers) - before


def compare_cte(sides: Sides, warehouses: list[list[int]], transactions: int, turns: int) -> bool:
    """Returns whether the CTE costs more than its parts."""
    nodes = sides.cluster.servers
    missed = False
    for mode in "prepared", "unprepared":
        runs = [(entries, f"{form}-{mode}") for entries in ([sides.plain] * 3, nodes[1:] + nodes[:1]) for form in ("cte", "parts")]
        seconds = [[measure(entries, warehouses, work, transactions, turn) for entries, work in runs] for turn in range(turns)]
        plain_cte, plain_parts, cte, parts = map(sum, zip(*seconds, strict=True))
        missed |= cte > parts
        print(f"cte, {mode}: {cte / parts:.2f} of its parts (limit 1.0); relative to one server, the CTE {cte / plain_cte:.2f} "
              f"and its parts {parts / plain_parts:.2f}; one server took {plain_cte:.1f} s and {plain_parts:.1f} s", flush=True)
        sides.settle()
    return missed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--transactions", type=int, default=settings.size(30, 1000), help="per client and turn")
    parser.add_argument("--turns", type=int, default=settings.size(1, 3))
    parser.add_argument("--only", nargs="+", choices=[*LIMITS, "cte"], default=[*LIMITS, "cte"])
    arguments = parser.parse_args()
    missed = False
    with Sides(scratch.installation()) as sides:
        warehouses, nodes = load(sides), sides.cluster.servers
        for work in arguments.only:
            if work == "cte":
                missed |= compare_cte(sides, warehouses, arguments.transactions, arguments.turns)
                continue
            layouts = [sides.plain] * 3, nodes, nodes[1:] + nodes[:1]
            turns = [[measure(entries, warehouses, work, arguments.transactions, turn) for entries in layouts] for turn in range(arguments.turns)]
            plain, owner, other = map(sum, zip(*turns, strict=True))
            count = sum(map(len, warehouses)) * repetitions(work, arguments.transactions) * arguments.turns
            figures.record(f"{work}, owner", owner / count, plain / count)
            figures.record(f"{work}, another node", other / count, plain / count)
            limits = LIMITS[work]
            missed |= owner > plain * limits[0] or other > plain * limits[1]
            print(f"{work}: on the owner {owner / plain:.2f} (limit {limits[0]}), on another node {other / plain:.2f} (limit {limits[1]}); "
                  f"one server took {plain:.1f} s", flush=True)
            sides.settle()
        for left, right in workload.CONSISTENCY:
            if sorted(nodes[0].query(left)) != sorted(nodes[0].query(right)):
                sys.exit(f"inconsistent: {left} and {right}")
    figures.save(arguments, missed)
    sys.exit(missed and settings.SIZE == "full")


if __name__ == "__main__":
    main()
