"""pg_hba.conf of a deployment that began with an adopted server: the generated block admits only the servers, and clients keep their rules."""

from pathlib import Path

from .client import Client
from .deployment import HBA_FILE, IDENT_FILE, USER, Address, Deployment

#: The first line of such a block, by which later commands recognize it.
SERVERS_ONLY = "# Only for the servers and orochi_ctl. The rules for clients follow this block, and join copies them."
#: Comments in the files may have any encoding.
READ_BYTES = "SELECT json_build_object('hex', encode(coalesce(pg_read_binary_file(:'file', 0, 100000000, true), ''), 'hex'))"


def server_rules(deployment: Deployment) -> list[str]:
    kind = "hostssl" if deployment.topology.tls else "host"
    rules = [SERVERS_ONLY, f"local all,replication {USER} peer"]
    for network in [*deployment.topology.allow, "samehost"]:
        rules.append(f"{kind} all,replication {USER},orochi_node {network} scram-sha-256")
    return rules


def fetch(client: Client, address: Address) -> dict[Path, str]:
    """Another machine's pg_hba.conf and pg_ident.conf, or nothing if its generated rules admit the clients."""
    files = {}
    for file in HBA_FILE, IDENT_FILE:
        content = client.query(address, READ_BYTES, file=file)["hex"]
        files[file] = bytes.fromhex(content).decode(errors="surrogateescape")
    return files if SERVERS_ONLY in files[HBA_FILE] else {}
