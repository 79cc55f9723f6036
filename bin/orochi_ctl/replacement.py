"""How a restore takes over from servers that it cannot reach. They meet in the repository, where each generation has a directory of empty files.

    asked-ID     a restore on other machines wants to replace this generation
    running-ID   the answer of a machine on which one of its servers runs; the restore is then refused
    replaced     a restore has replaced the generation, so its servers stop and do not start again
    revived      restore --cancel has undone that. Without either file, the repository may just not be mounted
"""

import argparse
import contextlib
import secrets
import time
from pathlib import Path

from .account import as_server_user
from .backup_config import BackupConfig
from .common import Failure, say
from .deployment import Deployment
from .files import remove, write
from .generations import generation_of_data
from .ownership import check_stopped
from .programs import Programs
from .progress import progress
from .repository import Repository

#: In a data directory. It keeps the server stopped while the repository is unreachable.
REPLACED_MARKER = "pgsql_tmp.replaced"
REPLACED = "replaced"
REVIVED = "revived"
#: All in seconds.
WATCH_INTERVAL = 10
ANSWER_TIMEOUT = 25
#: A server starts without the repository's answer after this time.
START_TIMEOUT = 5
REFUSAL = "a restore on other machines has replaced the data in {}: delete it, or run orochi_ctl restore --cancel to use it anyway"


def directory_of(generation: str) -> str:
    return f"restores/{generation}"


def is_replaced(repository: Repository, generation: str) -> bool:
    return REPLACED in repository.names_in(directory_of(generation))


def mark_replaced(config: BackupConfig, generation: str, old_directories: list[Path]) -> None:
    """After --generation, this machine's old servers may belong to another generation than the restored data."""
    generations = {generation, *filter(None, map(generation_of_data, old_directories))}
    with as_server_user(), Repository.temporary(config) as repository:
        for name in sorted(generations):
            repository.run("repo-put", f"{directory_of(name)}/{REPLACED}")


def unmark_replaced(repository: Repository, generation: str) -> None:
    repository.run("repo-put", f"{directory_of(generation)}/{REVIVED}")
    repository.run("repo-rm", f"{directory_of(generation)}/{REPLACED}")


def refuse_if_running(config: BackupConfig, generation: str) -> None:
    with as_server_user(), Repository.temporary(config) as repository:
        if is_answered(repository, directory_of(generation)):
            raise Failure("a server of the original is still running: pass --copy for a drill or for staging, or stop all its servers to replace it")


def is_answered(repository: Repository, directory: str) -> bool:
    request = secrets.token_hex(8)
    deadline = time.monotonic() + ANSWER_TIMEOUT
    has_answer = False
    with progress("ask through the repository whether the original is still running"):
        repository.run("repo-put", f"{directory}/asked-{request}")
        while not has_answer and time.monotonic() < deadline:
            time.sleep(1)
            has_answer = f"running-{request}" in repository.names_in(directory)
    # A repository may forbid deletions.
    with contextlib.suppress(Failure):
        for kind in "asked", "running":
            repository.run("repo-rm", f"{directory}/{kind}-{request}")
    return has_answer


def local_directories(config: BackupConfig) -> list[Path]:
    """Includes a witness."""
    return [Path(config.standalone["data"])] if config.standalone else [server.data for server in Deployment.load().servers()]


def is_running(data: Path) -> bool:
    try:
        check_stopped(data)
    except Failure:
        return True
    return False


def update_marker(data: Path, names: list[str]) -> None:
    if REPLACED in names:
        write(data / REPLACED_MARKER, "")
    elif REVIVED in names:
        remove(data / REPLACED_MARKER)


def watch(config: BackupConfig, programs: Programs) -> None:
    """Answers for this machine's running servers, and stops those that have been replaced."""
    repository = Repository()
    listings: dict[str, list[str]] = {}
    for data in filter(is_running, local_directories(config)):
        if not (generation := generation_of_data(data)):
            continue
        directory = directory_of(generation)
        if generation not in listings:
            listings[generation] = repository.names_in(directory)
        names = listings[generation]
        update_marker(data, names)
        if REPLACED in names:
            say(REFUSAL.format(data))
            programs.run("pg_ctl", "stop", "--no-wait", "-D", data)
        for name in names:
            answer = name.replace("asked-", "running-")
            if answer not in names:
                repository.run("repo-put", f"{directory}/{answer}")


def check_start(data: Path) -> None:
    """Fails if the server has been replaced."""
    try:
        config = BackupConfig.find()
        if config and data in local_directories(config) and (generation := generation_of_data(data)):
            update_marker(data, Repository(timeout=START_TIMEOUT).names_in(directory_of(generation)))
    except (Failure, OSError, ValueError) as error:
        say(f"could not check whether a restore has replaced this server: {error}")
    if (data / REPLACED_MARKER).exists():
        raise Failure(REFUSAL.format(data))


def backup_check_start(_options: argparse.Namespace) -> None:
    with as_server_user():
        for data in local_directories(BackupConfig.load()):
            check_start(data)
