"""Recall@10 at default settings compared with pgvector, on data of many shapes.

    make bench NAME=ann-recall SIZE=full
    make bench NAME=ann-recall ARGS="--shapes gps_routes,drift --metrics l2"

Each shape is indexed with both index types and all their metrics, before and after loading. Queries are rows that were held out.
A row counts as found if it is no farther than the tenth of that server's exact search. Exits with 1 if a recall is more than 0.02 below pgvector's.
pgvector takes most of the time, so it only runs where Orochi's recall is below 0.98.
"""

import argparse
import json
import sys
from collections.abc import Container, Iterator
from pathlib import Path

from harness import settings

sys.path.insert(2, settings.PACKAGES)
from benches.ann import engine
from benches.ann.shapes import SHAPES
from benches.datasets.embeddings import np

TOLERANCE = 0.02
QUERIES, NEIGHBORS = 100, 10
OPERATORS = {"l2": "<->", "ip": "<#>", "cosine": "<=>", "l1": "<+>", "hamming": "<~>", "jaccard": "<%>"}


def literal(type_name: str, vector: np.ndarray) -> str:
    if type_name == "bit":
        return "".join(map(str, vector.astype(int).tolist()))
    if type_name == "sparsevec":
        return "{" + ",".join(f"{index + 1}:{vector[index]:.6g}" for index in np.flatnonzero(vector)) + f"}}/{len(vector)}"
    return "[" + ",".join(f"{element:.9g}" for element in vector.tolist()) + "]"


def load(side: engine.Engine, name: str, rows: int, seed: int) -> None:
    rng, type_name = np.random.default_rng(seed), SHAPES[name].type_name
    vectors = SHAPES[name].generate(rng, rows + QUERIES)
    is_query = rng.permutation(len(vectors)) < QUERIES
    for table, part in (("source", vectors[~is_query]), ("queries", vectors[is_query]), ("items", vectors[:0])):
        side.run(f"DROP TABLE IF EXISTS {table}; CREATE UNLOGGED TABLE {table} (v {type_name}({vectors.shape[1]}))")
        with side.connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            copy.write("".join(literal(type_name, vector) + "\n" for vector in part))


def recalls(side: engine.Engine, type_name: str, metric: str, only: Container[str] | None = None) -> Iterator[tuple[str, float]]:
    """The recall of each index type and order of loading."""
    nearest = f"SELECT v {OPERATORS[metric]} q.v AS distance FROM {{}} ORDER BY 1 LIMIT {NEIGHBORS}".format
    side.run(f"""SET enable_seqscan = off; DROP TABLE IF EXISTS truth;
        CREATE UNLOGGED TABLE truth AS SELECT v, (SELECT max(distance) FROM ({nearest('source')}) s) AS radius FROM queries q""")
    for kind in ("hnsw",) if type_name == "sparsevec" or metric in ("l1", "jaccard") else ("hnsw", "ivfflat"):
        steps = [f"CREATE INDEX near ON items USING {kind} (v {type_name}_{metric}_ops)", "INSERT INTO items TABLE source"]
        for order, statements in (("before", steps), ("after", steps[::-1])):
            if only is not None and f"{kind} {order}" not in only:
                continue
            side.run("; ".join(["DROP INDEX IF EXISTS near; TRUNCATE items", *statements]))
            hits = f"SELECT count(*) FROM truth q, LATERAL ({nearest('items')}) s WHERE distance <= radius"
            if "'near'" not in str(side.scalar(f"EXPLAIN (FORMAT json) {hits}")):
                sys.exit(f"{side.name} does not use its {kind} index")
            yield f"{kind} {order}", side.scalar(hits) / (QUERIES * NEIGHBORS)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=settings.size(1000, 3000))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--shapes", default=",".join(SHAPES))
    parser.add_argument("--metrics", default=",".join(OPERATORS))
    parser.add_argument("--keep", type=Path, help="a JSON file that keeps pgvector's results for later runs")
    return parser.parse_args()


def main() -> None:
    options, margins = arguments(), []
    kept = json.loads(options.keep.read_text()) if options.keep and options.keep.exists() else {}
    config = {"max_parallel_maintenance_workers": "0"}
    print(f"Orochi / pgvector, indexed before and after loading {options.rows:,} rows")
    with engine.start("Orochi", "orochi", config, False) as ours, engine.start("pgvector", "vector", config, False) as theirs:
        for name in options.shapes.split(","):
            type_name = SHAPES[name].type_name
            keys = {metric: f"{name} {metric} {options.rows} {options.seed}" for metric in options.metrics.split(",")
                    if (metric in ("hamming", "jaccard")) == (type_name == "bit")}
            for side in (ours, theirs):
                load(side, name, options.rows, options.seed)
            for metric, key in keys.items():
                own, other = dict(recalls(ours, type_name, metric)), kept.setdefault(key, {})
                if missing := [case for case, recall in own.items() if recall < 1 - TOLERANCE and case not in other]:
                    other.update(recalls(theirs, type_name, metric, missing))
                print(f"{name:18} {metric:8}", end="")
                for case, recall in own.items():
                    margins.append(round(recall - other.get(case, 1), 6))
                    compared = f"{other[case]:.3f}" if case in other else "-"
                    print(f"  {case} {recall:.3f} / {compared:5}{' MISSED' * (margins[-1] < -TOLERANCE)}", end="")
                print(flush=True)
            if options.keep:
                options.keep.write_text(json.dumps(kept))
    print(f"{len(margins)} cases; the difference is at least {min(margins):+.3f}")
    if min(margins) < -TOLERANCE:
        sys.exit(f"a recall is more than {TOLERANCE} below pgvector's")


if __name__ == "__main__":
    main()
