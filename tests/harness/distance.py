"""Distance between servers: seeded delay and jitter on each link, and slow WAL flushes.

Each server is at one of three sites. Those of site N have PGHOSTADDR=127.0.N.1, where a relay (relay.c) listens on the port of every server.
Clients connect directly. A link carries the connections that one site opens to another, and delays requests and replies separately.
Symmetric delays would hide most races: news of a commit could hardly reach a node by a detour before the commit itself does.
"""

import atexit
import functools
import itertools
import random
import shutil
import struct
import subprocess
import tempfile
import zlib
from pathlib import Path

from . import settings

SITES = (1, 2, 3)
LINKS = tuple(itertools.permutations(SITES, 2))
#: The delay of a packet differs from that of its link by up to this fraction.
JITTER = 0.3


def address(site):
    return f"127.0.{site}.1"


def slow_flushes(milliseconds):
    """Settings with which each WAL flush takes that much longer, at most 100 ms."""
    return {"fsync": "on", "commit_delay": round(milliseconds * 1000), "commit_siblings": 0} if milliseconds else {}


@functools.cache
def _relay_program():
    directory = Path(tempfile.mkdtemp(prefix="orochi-relay-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    subprocess.run(["cc", "-O1", Path(__file__).with_name("relay.c"), "-o", directory / "relay"], check=True)
    return directory / "relay"


class _Relay:
    """Carries the connections from one site to one port of the target site."""

    def __init__(self, source, target, port):
        self.source, self.target = source, target
        seed = zlib.crc32(f"{settings.SEED} {source} {target}".encode())
        # A stopped process gets SIGHUP if the tests' process group is orphaned.
        self.process = subprocess.Popen([_relay_program(), address(source), str(port), str(seed)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        bufsize=0, start_new_session=True)
        assert self.process.stdout.readline(), f"the relay cannot listen on {address(source)}:{port}"

    def apply(self, delays):
        self.process.stdin.write(struct.pack("ddd", *delays.get((self.source, self.target), (0, 0)), JITTER))

    def close(self):
        self.process.kill()
        self.process.communicate()


class Network:
    """The links between the sites. They start with the delays that OROCHI_DISTANCE asks for."""

    def __init__(self):
        self._relays, self._random, self._sites = {}, random.Random(f"{settings.SEED} network"), itertools.cycle(SITES)
        self.shuffle_delays(settings.DISTANCE_MS)

    def next_site(self):
        return next(self._sites)

    def add(self, port, site, sources=SITES):
        """Makes a port reachable from the source sites, unless it already is."""
        if port not in self._relays:
            self._relays[port] = [_Relay(source, site, port) for source in sources]
            for relay in self._relays[port]:
                relay.apply(self._delays)

    def remove(self, port):
        for relay in self._relays.pop(port, ()):
            relay.close()

    def set_delays(self, milliseconds_by_link):
        """Takes (request, reply) by (source, target), and also applies to open connections. Other links have no delay."""
        self._delays = milliseconds_by_link
        for relay in itertools.chain(*self._relays.values()):
            relay.apply(self._delays)

    def set_distance(self, site, milliseconds):
        """Delays only the requests from and to this site."""
        self.set_delays({link: (milliseconds, 0) for link in LINKS if site in link})

    def shuffle_delays(self, longest):
        """Round trips take no time on two links, `longest` milliseconds on two, and a random part of that on the others."""
        fractions = self._random.sample([0, 0, self._random.random(), self._random.random(), 1, 1], len(LINKS))
        splits = self._random.choices([(longest, 0), (longest / 2, longest / 2), (0, longest)], (4, 1, 1), k=len(LINKS))
        self.set_delays({link: (request * fraction, reply * fraction) for link, fraction, (request, reply) in zip(LINKS, fractions, splits, strict=True)})

    def relay_pids(self, source=None, target=None):
        """The relays that lead from `source` or to `target`. Stopping them is a silent network partition."""
        return [relay.process.pid for relay in itertools.chain(*self._relays.values()) if relay.source == source or relay.target == target]


#: With OROCHI_DISTANCE, the network of all servers that have no other.
DEFAULT_NETWORK = Network() if settings.DISTANCE_MS else None
