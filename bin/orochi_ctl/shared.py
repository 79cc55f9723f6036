"""Configuration that all machines have, including those that join later.

It consists of the files in Deployment.shared, which only the servers' user can read. `publish` writes them on all machines, and join copies them.
"""

import json

from .client import Client
from .common import Json, quote
from .deployment import Address, Deployment, address_of
from .remote import UNLOGGED, Machines

#: The values of --allow and --set from the latest init.
INIT_OPTIONS = "init.json"
SETTINGS = "settings.json"
FILES = """SELECT json_object_agg(name, pg_read_file(:'directory' || '/' || name)) FROM pg_ls_dir(:'directory', true, false) name
    WHERE name NOT LIKE '%.new' AND NOT (pg_stat_file(:'directory' || '/' || name)).isdir"""


def load(deployment: Deployment, name: str) -> Json:
    """This machine's copy of a JSON file, which is empty until it is published."""
    file = deployment.shared / name
    return json.loads(file.read_text()) if file.exists() else {}


def fetch(client: Client, address: Address, deployment: Deployment) -> dict[str, str]:
    """All files of the machine that `deployment` describes."""
    return client.query(address, FILES, directory=deployment.shared)


def publish(machines: Machines, files: dict[str, str]) -> None:
    members = machines.members()
    machines.require_reachable(members)
    machines.broadcast(members, "store", files=files)


def publish_settings(machines: Machines, settings: dict[str, str]) -> None:
    """ALTER SYSTEM on all present and future servers, for settings that orochi.set_cluster_setting() refuses, such as archive_command."""
    publish(machines, {SETTINGS: json.dumps(load(machines.deployment, SETTINGS) | settings)})
    statements = "".join(f"ALTER SYSTEM SET {name} = E{quote(value)}; " for name, value in settings.items())
    for member in machines.members():
        machines.client.query(address_of(member), f"{UNLOGGED} {statements} SELECT json_build_object('reloaded', pg_reload_conf())")
