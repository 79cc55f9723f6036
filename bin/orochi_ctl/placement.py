"""Decides from Raft's membership which node each server should be a standby of.

In a ring, a node has a home server on the first port of one machine, and a partner on the second port of another. Either can be its primary.
All machines reach the same decisions, and carrying out one does not change the others. So servers can be created concurrently, and an
interrupted change needs no journal.

Adding d to the ring of a, b and c takes two rounds. First d:5433 becomes another partner of node 3. That frees a:5433 for d's node.
"""

from .common import Json
from .deployment import Address, Topology, address_of


class Placement:
    """`hosts` are the admitted machines. Servers elsewhere were added by hand, and are left alone."""

    def __init__(self, topology: Topology, hosts: list[str], members: list[Json], leaving: str | None = None) -> None:
        self.topology, self.leaving = topology, leaving
        self.members = {address_of(member): member for member in sorted(members, key=lambda member: member["member"])
                        if member["host"] in hosts and member["port"] in topology.ports}
        self.staying = {address: member for address, member in self.members.items() if address.host != leaving}
        self.machines = list(dict.fromkeys(address.host for address in self.staying))
        #: The machines of init that have yet to join.
        self.missing = [host for host in topology.machines if host in hosts and host not in (*self.machines, leaving)]
        self.nodes = sorted({member["node"] for member in self.members.values() if member["node"]})
        self.homes, self.partners = self.hosts_by_node(topology.port), self.hosts_by_node(topology.port + 1)

    def hosts_by_node(self, port: int) -> dict[int, str]:
        """Of two servers, the newer counts."""
        return {member["node"]: address.host for address, member in self.staying.items() if address.port == port and member["node"]}

    def role_of(self, host: str) -> str:
        """What a new server on a machine's first port becomes. A primary is a new node."""
        port, roles = self.topology.port, [member["role"] for member in self.staying.values()]
        if predecessor := self.members.get(Address(host, port)) or self.members.get(Address(self.leaving or "", port)):
            return "witness" if predecessor["role"] == "witness" else "standby"
        if self.topology.layout == "ring":
            return "standby" if self.node_of(Address(host, port)) else "primary"
        name = self.leaving or host
        is_last = name == self.topology.machines[-1] if name in self.missing or self.leaving else len(roles) == 2
        return "witness" if is_last and "witness" not in roles else "standby"

    def node_of(self, address: Address) -> int | None:
        """The node for a new standby, or None if none needs it yet."""
        if predecessor := self.members.get(address) or self.members.get(Address(self.leaving or "", address.port)):
            return predecessor["node"]
        if self.topology.layout == "single":
            return next(iter(self.nodes), None)
        if address.port == self.topology.port:
            return next((node for node in self.nodes if node not in self.homes and self.partners.get(node) != address.host), None)
        return self.assignments().get(address)

    def chains(self) -> list[list[int]]:
        """The open parts of the ring. Each begins with a node without a partner, and each node's home machine has the partner of the next."""
        hosted = {host: node for node, host in self.partners.items()}
        chains = [[node] for node in self.nodes if node not in self.partners]
        for chain in chains:
            while following := hosted.get(self.homes.get(chain[-1], "")):
                chain.append(following)
        return sorted(chains, key=min)

    def assignments(self) -> dict[Address, int]:
        """The next round: servers on the second port that are missing or redundant, and their new nodes."""
        chains = self.chains() if self.topology.layout == "ring" else []
        links = [(chain[-1], chains[index - 1][0]) for index, chain in enumerate(chains)]
        if self.missing and len(self.homes) == len(self.nodes):
            # The ring stays open for them.
            links = links[1:]
        elif len(chains) == 1 and len(chains[0]) == 1:
            links = [(chains[0][0], max(self.partners))] if self.partners else []
        return {Address(self.homes[neighbor], self.topology.port + 1): node for neighbor, node in links if neighbor in self.homes}
