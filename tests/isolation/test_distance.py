"""The relays between sites."""

import random
import select
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import distance, process

HOUR_MS = 3_600_000


@pytest.fixture
def link():
    """A network, and both ends of a connection from site 1 to site 2."""
    network, port = distance.Network(), process.free_port()
    network.add(port, 2)
    with socket.create_server(("127.0.0.1", port)) as listener, socket.create_connection((distance.address(1), port)) as client, listener.accept()[0] as server:
        yield network, client, server
    network.remove(port)


def test_jitter_keeps_the_order_of_data_and_its_end(link):
    network, client, server = link
    network.set_distance(2, 10)
    pieces = [random.Random(length).randbytes(length) for length in [*range(1000), 20_000_000]]
    with ThreadPoolExecutor() as pool:
        received = pool.submit(server.makefile("rb").read)
        for piece in pieces:
            client.sendall(piece)
        client.close()
    assert received.result() == b"".join(pieces)


def test_each_direction_has_its_own_delay(link):
    network, client, server = link
    network.set_delays({(1, 2): (HOUR_MS, 0), (2, 1): (HOUR_MS, HOUR_MS)})
    server.sendall(b"r")
    assert client.recv(1) == b"r"
    client.sendall(b"q")
    assert not select.select([server], [], [], 0.1)[0]
