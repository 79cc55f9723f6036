"""The command rebalance, and shard moves with progress reports."""

import argparse
import sys

from .client import Client
from .common import Failure, Json, Progress, retry, say

MOVES = "SELECT json_build_object('moves', coalesce(json_agg(move ORDER BY move_id), '[]')) FROM orochi.shard_moves() move"
PLAN = "SELECT json_build_object('shards', count(*), 'size', pg_size_pretty(coalesce(sum(bytes), 0))) FROM orochi.get_rebalance_plan()"
ENDED = ("done", "failed", "cancelled")


def finished_moves(client: Client) -> list[Json]:
    """Fails while a move is queued or running."""
    moves = client.on_any(MOVES)["moves"]
    if left := [move for move in moves if move["state"] not in ENDED]:
        move = left[0]
        raise Progress(f"{len(left)} left; shard {move['shard']} to node {move['target_node']}: {move['state']}, {move['rows_copied'] or 0} rows copied")
    return moves


def move_shards(client: Client, call: str, timeout: int) -> None:
    """Runs a function that queues moves, after those of an interrupted command, and waits for them."""
    earlier = {move["move_id"] for move in retry("earlier shard moves", timeout, lambda: finished_moves(client))}
    count = client.with_notices().on_any(f"SELECT json_build_object('count', {call})", timeout)["count"]
    say(f"shards to move: {count}")
    for move in retry("the shard moves", timeout, lambda: finished_moves(client)):
        if move["move_id"] not in earlier and move["state"] != "done":
            raise Failure(f"could not move shard {move['shard']} to node {move['target_node']}: {move['error'] or move['state']}")


def balance(client: Client, timeout: int) -> None:
    move_shards(client, "orochi.rebalance_shards(wait => false)", timeout)
    say("the shards are balanced")


def offer(client: Client, timeout: int) -> None:
    """Asks on a terminal, and otherwise names the command."""
    try:
        plan = client.on_any(PLAN)
    except Failure as failure:
        return say(f"warning: could not plan a rebalance: {failure}")
    if plan["shards"]:
        say(f"orochi_ctl rebalance would move {plan['shards']} of the shards ({plan['size']}), while reads and writes continue")
        if sys.stdin.isatty() and sys.stderr.isatty():
            print("Rebalance now? [y/N] ", end="", file=sys.stderr, flush=True)
            if sys.stdin.readline().strip().lower() in ("y", "yes"):
                balance(client, timeout)
    return None


def rebalance(options: argparse.Namespace) -> None:
    client = Client.of_options(options)
    if options.dry_run:
        print("would move {shards} of the shards ({size})".format(**client.on_any(PLAN)))
    else:
        balance(client, options.timeout)
