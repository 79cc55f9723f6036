"""An upgrade within a major version of PostgreSQL: a rolling restart, and then the SQL updates.

It runs on one machine. What is left to do follows from the state of the servers, so it needs no journal.
"""

from collections.abc import Iterator
from functools import partial

from . import change_lock
from .client import describe
from .common import Failure, Json, Step, perform, retry, say
from .deployment import Address, address_of
from .remote import Machines
from .restart import RollingRestart, plan_restart
from .upgrade_versions import databases_of, extensions_of, installed_versions, query_database, running_bindir

#: A package keeps the modification times of its build, so the time of an installation is the ctime.
SERVER_STATE = """SELECT json_build_object(
    'running', orochi.version(), 'installed', (SELECT default_version FROM pg_available_extensions WHERE name = 'orochi'),
    'has_new_files', (SELECT max((pg_stat_file(setting || file)).change) >= date_trunc('second', pg_postmaster_start_time())
                      FROM pg_config JOIN (VALUES ('BINDIR', '/postgres'), ('PKGLIBDIR', '/orochi.so')) files (name, file) USING (name)))"""
READ_WRITE = "SET default_transaction_read_only = off;"
#: Queries queue behind a statement that waits for a lock, so it gives up early.
UPDATE_EXTENSION = f"""\\set VERBOSITY verbose
    {READ_WRITE} SET lock_timeout = '1s'; ALTER EXTENSION :"name" UPDATE TO :'version'"""
#: lock_not_available, deadlock_detected and serialization_failure.
TRANSIENT_ERRORS = ("55P03", "40P01", "40001")
FINALIZE = f"{READ_WRITE} SELECT json_build_object('version', orochi.finalize_upgrade())"


def alias_version(installed: str, default: str) -> str:
    """An alias's patch number identifies its objects. The rest is what the application has chosen to see, and stays."""
    return f"{installed.rpartition('.')[0]}.{default.rpartition('.')[2]}"


def outdated_extensions(extensions: dict[str, Json], aliases: bool) -> dict[str, str]:
    """The target versions of Orochi, or of its aliases."""
    targets = {}
    for name, extension in extensions.items():
        if aliases and extension["is_alias"]:
            targets[name] = alias_version(extension["version"], extension["default"])
        elif not aliases and name == "orochi":
            targets[name] = extension["default"]
    return {name: version for name, version in targets.items() if version != extensions[name]["version"]}


class RollingUpgrade:
    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.client = machines.client
        self.options = machines.options
        self.installed = installed_versions(self.options.bindir)

    def check_files(self, members: list[Json]) -> None:
        """A server that restarts must get the same versions as all others."""
        for member in members:
            if not member["reachable"]:
                raise Failure(f"{describe(member)} is unreachable: start, replace or remove it first")
        bindir = running_bindir(self.client, self.machines.deployment.servers()[0].address)
        if bindir != self.options.bindir:
            raise Failure(f"the servers run the programs in {bindir}, not those in {self.options.bindir}: update that installation, and use its orochi_ctl")
        for host in self.machines.others(members):
            try:
                self.machines.send(host, members, "require_versions", **self.installed._asdict())
            except Failure:
                raise Failure(f"{host} does not have {self.installed}: install the same packages on all machines") from None

    def outdated_members(self, members: list[Json]) -> list[int]:
        outdated = []
        for member in members:
            state = self.client.query(address_of(member), SERVER_STATE)
            if state["installed"] != self.installed.orochi:
                raise Failure(f"{describe(member)} has the files of Orochi {state['installed']}: install {self.installed.orochi} there")
            if state["has_new_files"] or state["running"] != state["installed"]:
                outdated.append(member["member"])
        return outdated

    def restart_backup_services(self) -> None:
        members = self.machines.members()
        self.machines.require_reachable(members)
        self.machines.broadcast(members, "renew_backup_service")

    def update_extension(self, address: Address, database: str, name: str, version: str) -> None:
        def attempt() -> Failure | None:
            try:
                query_database(self.client, address, database, UPDATE_EXTENSION, None, name=name, version=version)
            except Failure as failure:
                if any(f"{sqlstate}:" in str(failure) for sqlstate in TRANSIENT_ERRORS):
                    raise Failure("other transactions hold locks that it needs") from None
                return failure
            return None

        subject = f"{name} in the database {database} on {address}"
        say(f"update {subject} to {version}")
        if failure := retry(f"the update of {subject}", self.options.timeout, attempt):
            raise Failure(f"could not update {subject}: {failure}")

    def update_extensions(self, aliases: bool) -> None:
        """Standbys replay the update."""
        for address in (address_of(member) for member in self.machines.members() if member["role"] != "standby"):
            for database in databases_of(self.client, address):
                for name, version in outdated_extensions(extensions_of(self.client, address, database), aliases).items():
                    self.update_extension(address, database, name, version)

    def finalize(self) -> None:
        retry("the servers", self.options.timeout, partial(self.client.on_any, FINALIZE))

    def final_steps(self) -> Iterator[Step]:
        yield "restart the backup services that run an older orochi_ctl", self.restart_backup_services
        if not self.options.restart_only:
            yield f"update the extension to {self.installed.orochi} in all databases", partial(self.update_extensions, aliases=False)
            yield "finalize the upgrade", self.finalize
            yield "update the alias extensions", partial(self.update_extensions, aliases=True)

    def run(self) -> None:
        options = self.options
        members = self.machines.members()
        self.check_files(members)
        if not options.check:
            change_lock.acquire(self.client, list(map(address_of, members)), self.machines.deployment.host, change_lock.ROLLING_UPGRADE)
            self.machines.require_idle(members)
        outdated = self.outdated_members(members)
        rolling = RollingRestart(self.client, options.timeout)
        for step in plan_restart(rolling, only_pending=False, force=options.force, members=outdated):
            if options.check:
                print(f"would {step}")
            else:
                rolling.perform(step)
        perform(self.final_steps(), options.check)
        if options.check:
            say(f"the cluster can be upgraded to {self.installed}")
        elif options.restart_only:
            say(f"all servers run {self.installed}: to finish the upgrade, repeat this command without --restart-only")
        else:
            say(f"the upgrade to {self.installed} is complete")
