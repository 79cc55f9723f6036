"""The command upgrade, which brings a deployment to the PostgreSQL and Orochi that this program was installed with."""

import argparse
import contextlib

from . import preflight, upgrade_major
from .common import Failure, say
from .deployment import ETC, Deployment
from .programs import lock
from .remote import Machines
from .repository import major_version
from .upgrade_journal import DONE, UpgradeJournal
from .upgrade_rolling import RollingUpgrade


def data_major(deployment: Deployment) -> int:
    for server in deployment.servers():
        with contextlib.suppress(FileNotFoundError):
            return int((server.data / "PG_VERSION").read_text())
    raise Failure(f"{deployment.data_root} has no data directory: repeat orochi_ctl init or join")


def refuse_options(options: argparse.Namespace, names: list[str], subject: str) -> None:
    for name in names:
        if getattr(options, name):
            raise Failure(f"--{name.replace('_', '-')} does not apply to {subject}")


def upgrade(options: argparse.Namespace) -> None:
    preflight.check_system()
    machines = Machines.of_options(options)
    machine_lock = lock(ETC)
    journal = UpgradeJournal.find()
    if options.cancel:
        refuse_options(options, ["check", "link", "restart_only"], "--cancel")
        upgrade_major.cancel(machines, journal)
        return
    own_major = major_version(options.bindir)
    if journal and journal.is_under_way:
        old_major = journal.old_major
        if own_major != journal.new_major:
            raise Failure(f"the upgrade to PostgreSQL {journal.new_major} is unfinished: repeat it with that version's orochi_ctl, or pass --cancel")
    else:
        old_major = data_major(machines.deployment)
    if own_major < old_major:
        raise Failure(f"this orochi_ctl belongs to PostgreSQL {own_major}, but the servers run {old_major}: use the orochi_ctl of that or a later version")
    if own_major > old_major:
        refuse_options(options, ["restart_only", "force"], "a major upgrade")
        upgrade_major.upgrade(machines, journal, old_major, machine_lock)
    elif journal and journal.phase == DONE and journal.new_major == own_major and options.link:
        # The command has been repeated.
        say(f"the upgrade to PostgreSQL {own_major} is already complete")
    else:
        refuse_options(options, ["link"], "an upgrade within a major version")
        RollingUpgrade(machines).run()
