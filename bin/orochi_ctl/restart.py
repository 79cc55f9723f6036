"""The command restart. It shuts servers down over SQL, and relies on their supervisors to start them again."""

import argparse
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from .client import Client, describe, has_majority
from .common import Failure, Json, retry, say
from .deployment import address_of
from .operations import TAKEOVER_TIMEOUT, is_paused, switch_over

PENDING = "SELECT json_build_object('members', coalesce(json_agg(member ORDER BY step), '[]')) FROM orochi.pending_restarts()"
STATE = """SELECT json_build_object('started', extract(epoch FROM pg_postmaster_start_time()), 'strict', current_setting('orochi.require_standby')::boolean,
    'nofailover', current_setting('orochi.nofailover', true)::boolean, 'paused', orochi.failover_paused(),
    'position', CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0')"""


@dataclass
class Step:
    member: Json
    #: Why this restart interrupts service, if it does.
    outage: str | None

    @property
    def switches_over(self) -> bool:
        return self.member["role"] == "primary" and not self.outage

    def __str__(self) -> str:
        how = " by a switchover, and switch back" if self.switches_over else f" although {self.outage}" if self.outage else ""
        return f"restart {describe(self.member)}{how}"


def plan(members: list[Json], pending: list[int], only_pending: bool, states: dict[int, Json]) -> Iterator[Step]:
    """Witnesses, then node by node. A primary comes last, unless `pending` has it before a standby because a replay limit is being lowered."""
    for node in sorted({member["node"] for member in members}, key=lambda node: node or 0):
        servers = {member["member"]: member for member in members if member["node"] == node and member["reachable"]}
        is_lowered = any(servers[number]["role"] == "primary" for number in [number for number in pending if number in servers][:-1])
        # A pending setting can clear failover_safe until the standby has restarted.
        may_become_safe = any(servers[number]["role"] == "standby" and not states[number]["paused"] for number in pending if number in servers)
        for member in sorted(servers.values(), key=lambda member: (member["role"] == "primary") != is_lowered):
            outage = None
            if member["role"] == "primary" and is_lowered:
                outage = "a lowered setting must take effect on the primary first"
            elif member["role"] == "primary" and not (member["failover_safe"] or may_become_safe):
                outage = f"node {node} cannot fail over ({member['detail']})"
            elif member["role"] == "primary" and states[member["member"]]["nofailover"]:
                outage = f"{address_of(member)} has orochi.nofailover, so the node could not switch back"
            elif node and len(servers) == 2 and any(states[number]["strict"] for number in servers):
                outage = "orochi.require_standby makes commits wait for the only standby"
            elif member["in_sync"] and not has_majority([other | {"reachable": other["reachable"] and other is not member} for other in members]):
                outage = "the other voters have no majority"
            if member["member"] in pending or not only_pending:
                yield Step(member, outage)


class RollingRestart:
    def __init__(self, client: Client, timeout: int) -> None:
        self.client, self.timeout, self.initial = client, timeout, client.members()
        self.states: dict[int, Json] = {}
        #: The nodes that switch over must be able to fail over from then on, even if they were not at the beginning.
        self.safe_nodes: set[int] = set()
        for member in self.initial:
            try:
                if member["reachable"]:
                    self.states[member["member"]] = self.state(member)
            except Failure as failure:
                raise Failure(f"{describe(member)} is unreachable from here, or has an older extension: {failure}") from None

    def state(self, member: Json) -> Json:
        return self.client.query(address_of(member), STATE)

    def check_settled(self, needs_failover: bool = True) -> list[Json]:
        """Fails unless the cluster is as healthy as at the beginning."""
        members, initial = self.client.members(), {member["member"]: member for member in self.initial}
        for member in members:
            before = initial.get(member["member"], member)
            is_degraded = member["detail"] and not before["detail"] or member["node"] in self.safe_nodes and not member["failover_safe"]
            if before["reachable"] and not member["reachable"] or needs_failover and is_degraded:
                raise Failure(f"{describe(member)}: {member['detail']}")
        return members

    def settle(self) -> list[Json]:
        return retry("failover_safe", self.timeout, self.check_settled)

    @contextlib.contextmanager
    def restarting(self, member: Json) -> Iterator[None]:
        """Waits at the end until the server has started again."""
        def check_restarted() -> None:
            if self.state(member)["started"] == started:
                raise Failure("it has not shut down")

        started = self.state(member)["started"]
        yield
        retry(f"{address_of(member)} to restart", self.timeout, check_restarted)

    def restart_in_place(self, member: Json) -> None:
        with self.restarting(member):
            self.client.query(address_of(member), "SELECT orochi.restart_server()")

    def restart_primary_in_place(self, primary: Json) -> None:
        """A failover would give the node a primary that has not restarted. The standbys must replay the new settings before they restart."""
        def check_replayed() -> None:
            for standby in standbys:
                if self.state(standby)["position"] < position:
                    raise Failure(f"{describe(standby)} lags")

        standbys = [member for member in self.initial if member["node"] == primary["node"] and member["lag_bytes"] is not None]
        pauses = bool(standbys) and not is_paused(self.client)
        try:
            if pauses:
                self.client.on_any("SELECT orochi.pause_failover()")
            self.restart_in_place(primary)
            position = self.state(primary)["position"]
            retry("replay", self.timeout, check_replayed)
            retry("the primary", self.timeout, lambda: self.check_settled(needs_failover=False))
        finally:
            if pauses:
                retry("automatic failover to resume", TAKEOVER_TIMEOUT, lambda: self.client.on_any("SELECT orochi.resume_failover()"))

    def hand_over(self, original: Json, back: bool) -> None:
        """Takes the primary role from a server or returns it, unless a failover or failback already has."""
        def attempt() -> None:
            members = self.client.members()
            now = next(member for member in members if member["member"] == original["member"])
            if (now["role"] == "primary") != back:
                switch_over(self.client, members, original["node"], now if back else None)

        primary = next(member for member in self.settle() if member["node"] == original["node"] and member["role"] == "primary")
        if (primary["member"] == original["member"]) != back:
            with self.restarting(primary):
                retry("the switchover", TAKEOVER_TIMEOUT, attempt)

    def perform(self, step: Step) -> None:
        say(str(step))
        member = step.member
        if not any((now["member"], now["role"]) == (member["member"], member["role"]) for now in self.client.members()):
            raise Failure(f"{address_of(member)} is no longer a {member['role']}: repeat this command")
        if step.switches_over:
            self.safe_nodes.add(member["node"])
            self.hand_over(member, back=False)
            self.hand_over(member, back=True)
        elif member["role"] == "primary":
            self.restart_primary_in_place(member)
        else:
            self.restart_in_place(member)
        self.settle()


def plan_restart(rolling: RollingRestart, only_pending: bool, force: bool, members: list[int] | None = None) -> list[Step]:
    """Refuses an outage without `force`. `members` limits the restart to those servers."""
    def refuse(risks: list[str]) -> None:
        if risks and not force:
            raise Failure(f"a restart could cause an outage: {'; '.join(dict.fromkeys(risks))}. Pass --force to accept that")

    refuse([f"{describe(member)} is unreachable" for member in rolling.initial if not member["reachable"]])
    pending = rolling.client.on_any(PENDING)["members"]
    steps = [step for step in plan(rolling.initial, pending, only_pending, rolling.states) if members is None or step.member["member"] in members]
    refuse([step.outage for step in steps if step.outage])
    return steps


def restart(options: argparse.Namespace) -> None:
    client = Client.of_options(options)
    rolling = RollingRestart(client, options.timeout)
    steps = plan_restart(rolling, options.pending, options.force)
    if options.dry_run:
        print("\n".join(f"would {step}" for step in steps))
        return
    for step in steps:
        rolling.perform(step)
    if left := client.on_any(PENDING)["members"]:
        raise Failure(f"members {', '.join(map(str, left))} still need a restart: see orochi.pending_restarts()")
    say("the restart is complete" if steps else "no server needs a restart")
