"""TCP ports that stay free while a test's server is down.

The kernel may give a port of its ephemeral range to any outgoing connection, and a cluster node cannot restart on another port.
So each test process reserves a block below that range.
"""

import functools
import itertools
import socket

_BLOCK = 250
_BLOCKS = range(20_000, 28_000, _BLOCK)


def _bind(port):
    probe = socket.socket()
    try:
        probe.bind(("127.0.0.1", port))
    except OSError:
        probe.close()
        return None
    return probe


@functools.cache
def _block():
    """The socket on the first port, which reserves the block until the process ends, and the other ports in turn."""
    for first in _BLOCKS:
        if reservation := _bind(first):
            return reservation, itertools.cycle(range(first + 1, first + _BLOCK))
    raise RuntimeError("all port blocks are reserved by other test processes")


def next_free():
    """The least recently used free port of this process's block."""
    for port in itertools.islice(_block()[1], _BLOCK):
        if probe := _bind(port):
            probe.close()
            return port
    raise RuntimeError("all ports of this test process are in use")
