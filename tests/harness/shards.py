"""Distributed tables made by hand on servers that know each other by a map: each has the tables, and the partitions of its shards."""

import json
import time

from . import process
from .session import ok

SHARDS = 8

#: Settings of such servers: each is told what it has.
CONFIG = {"orochi.enable_ddl_propagation": "off"}


class Nodes:
    """Servers with the same database, and connections to it."""

    def __init__(self, servers, database="postgres", cluster_version=None):
        self.servers, self.database = servers, database
        self.version = 0
        # Without a map, a server reports the highest version of its library.
        self.cluster_version = cluster_version or int(servers[0].scalar("SELECT orochi.cluster_version()", database=database))
        self.groups = {}
        self.publish()
        # A server that has not found a map does not look again.
        for server in servers:
            server.restart()

    def publish(self, only=None, **groups):
        """Gives all servers, or the ones that are named, a new map."""
        self.version += 1
        self.groups.update(groups)
        for number, server in enumerate(self.servers, 1):
            if only is not None and number not in only:
                continue
            nodes = [{"id": id, "host": "127.0.0.1", "port": other.port} for id, other in enumerate(self.servers, 1)]
            found = {"version": self.version, "me": number, "database": self.database, "nodes": nodes, "groups": self.groups,
                     "cluster_version": self.cluster_version}
            folder = server.data / "orochi_cluster"
            folder.mkdir(exist_ok=True)
            process.give_away(folder)
            if self.version == 1:
                (folder / "secret").write_text("shared by all nodes of this cluster")
                process.give_away(folder / "secret")
            new = folder / "new.json"
            new.write_text(json.dumps(found))
            process.give_away(new)
            new.rename(folder / "map.json")
        # So long a session believes in the map that it knows, unless its own server has written another.
        time.sleep(0.05)

    def connect(self, number, **options):
        """A connection to a node, by its number."""
        return self.servers[number - 1].connect(self.database, **options)

    def everywhere(self, *statements):
        """Executes statements on every node."""
        for number in range(1, len(self.servers) + 1):
            with self.connect(number) as session:
                for statement in statements:
                    ok(session, statement)

    def distribute(self, source, target, key, places=None, shards=SHARDS, group=None, method="heap"):
        """Makes a distributed table with the columns and rows of one that is whole on every node. `places` are the nodes of the shards."""
        places = places or [1 + shard % len(self.servers) for shard in range(shards)]
        group = group or f"{target}:{shards}".replace('"', "")
        for number in range(1, len(self.servers) + 1):
            session = self.connect(number)
            ok(session, f"CREATE TABLE {target} (LIKE {source} INCLUDING ALL) PARTITION BY HASH ({key})")
            columns = ok(session, f"""SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                                      WHERE attrelid = '{target}'::regclass AND attnum > 0 AND attgenerated = ''""")[0][0]
            for shard in (shard for shard, place in enumerate(places) if place == number):
                part = f"{target}_{shard}"
                ok(session, f"CREATE TABLE {part} PARTITION OF {target} FOR VALUES WITH (MODULUS {shards}, REMAINDER {shard}) USING {method}")
                ok(session, f"INSERT INTO {part} ({columns}) SELECT {columns} FROM {source} t"
                            f" WHERE satisfies_hash_partition('{target}'::regclass, {shards}, {shard}, t.{key})")
            ok(session, f"SECURITY LABEL FOR orochi_cluster ON TABLE {target} IS 'shards={shards}, group={group}'")
            session.close()
        self.publish(**{group: places})
