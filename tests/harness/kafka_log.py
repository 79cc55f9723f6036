"""A read-only Kafka broker on loopback, for logs that no other test broker can produce: truncated, compacted, or with markers.

It serves partition 0 of topic "t". Layouts follow Kafka's message specifications, and the ends of leader epochs KIP-320.
"""

import contextlib
import socket
import socketserver
import struct
import threading
import time

from . import ports

#: Entries of a log that are no messages: a transaction marker, and an offset that compaction has removed.
COMMIT, COMPACTED = object(), object()

_PRODUCE, _FETCH, _LIST_OFFSETS, _METADATA, _OFFSET_COMMIT, _FIND_COORDINATOR, _API_VERSIONS, _EPOCH_END = 0, 1, 2, 3, 8, 10, 18, 23
#: The highest versions, which are the only ones that are implemented. librdkafka derives the record format from Produce.
_VERSIONS = {_PRODUCE: 7, _FETCH: 11, _LIST_OFFSETS: 5, _METADATA: 12, _OFFSET_COMMIT: 2, _FIND_COORDINATOR: 0, _API_VERSIONS: 3, _EPOCH_END: 2}
_OFFSET_OUT_OF_RANGE, _GROUP_AUTHORIZATION_FAILED, _FENCED_LEADER_EPOCH, _UNKNOWN_LEADER_EPOCH = 1, 30, 74, 75
_EARLIEST = -2
#: One topic with one partition, whose fields follow.
_TOPIC = b"\0\0\0\1\0\1t\0\0\0\1"


def _pack(form, *values):
    return struct.pack(f">{form}", *values)


def _sized(data):
    assert len(data) < 64
    return bytes([2 * len(data)]) + data


def _crc32c(data):
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82f63b78 * (crc & 1)
    return crc ^ 0xffffffff


def _record_batch(offset, epoch, value):
    key, value, attributes = (b"\0\0\0\1", bytes(6), 0x30) if value is COMMIT else (b"k", value.encode(), 0)
    body = _pack("hiqqqhii", attributes, 0, 0, 0, 7, 0, 0, 1) + _sized(bytes(3) + _sized(key) + _sized(value) + b"\0")
    return _pack("qiibI", offset, len(body) + 9, epoch, 2, _crc32c(body)) + body


def _epoch_end(log, start, requested):
    """The largest epoch up to the requested one, and the first offset of the next. Retention also removes epochs."""
    retained = list(enumerate(log))[start:]
    if requested == log[-1][0]:
        return requested, len(log)
    later = [offset for offset, (epoch, _) in retained if epoch > requested]
    if not later:
        return -1, -1
    return max((epoch for _, (epoch, _) in retained if epoch <= requested), default=requested), later[0]


class _Handler(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.connections.append(self.request)
        with contextlib.suppress(OSError):
            while size := self.rfile.read(4):
                request = self.rfile.read(int.from_bytes(size))
                response = request[4:8] + self.server.broker.answer(int.from_bytes(request[:2]), request.partition(_TOPIC)[2])
                self.wfile.write(_pack("i", len(response)) + response)


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


class LogBroker:
    """`log` has an epoch and a value for each offset, and may be replaced at any time. Its last epoch is the leader's."""

    def __init__(self, log):
        self.log = log
        #: The first offset that retention has kept.
        self.start = 0
        self.allows_groups = True
        self.committed = []
        self.requests = 0
        self.port = ports.next_free()
        self.address = f"127.0.0.1:{self.port}"

    @contextlib.contextmanager
    def running(self):
        with _Server(("127.0.0.1", self.port), _Handler) as server:
            server.broker, server.connections = self, []
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            try:
                yield self
            finally:
                server.shutdown()
                for connection in server.connections:
                    with contextlib.suppress(OSError):
                        connection.shutdown(socket.SHUT_RDWR)

    def answer(self, kind, partition):
        self.requests += 1
        log = self.log
        leader = log[-1][0]
        if kind == _API_VERSIONS:
            return _pack("hB", 0, len(_VERSIONS) + 1) + b"".join(_pack("hhhx", key, 0, last) for key, last in _VERSIONS.items()) + bytes(5)
        if kind == _METADATA:
            brokers = _pack("Bi", 2, 1) + b"\x0a127.0.0.1" + _pack("ixx", self.port)
            partitions = b"\2" + _pack("hiii", 0, 0, 1, leader) + _pack("Bi", 2, 1) * 2 + b"\1\0"
            return bytes(5) + brokers + b"\2c" + _pack("iB", 1, 2) + b"\0\0\2t" + bytes(range(16)) + b"\0" + partitions + bytes(6)
        if kind == _FIND_COORDINATOR:
            if not self.allows_groups:
                return _pack("hihi", _GROUP_AUTHORIZATION_FAILED, -1, 0, -1)
            return _pack("hih9si", 0, 1, 9, b"127.0.0.1", self.port)
        if kind == _OFFSET_COMMIT:
            self.committed.append(struct.unpack_from(">iq", partition)[1])
            return _TOPIC + bytes(6)
        known = struct.unpack_from(">ii", partition)[1]
        error = 0 if known in {-1, leader} else _FENCED_LEADER_EPOCH if known < leader else _UNKNOWN_LEADER_EPOCH
        if kind == _EPOCH_END:
            epoch, end = _epoch_end(log, self.start, struct.unpack_from(">iii", partition)[2])
            return bytes(4) + _TOPIC + _pack("hiiq", error, 0, epoch, end)
        position = struct.unpack_from(">iiq", partition)[2]
        if kind == _LIST_OFFSETS:
            offset, epoch = (self.start, log[self.start][0]) if position == _EARLIEST else (len(log), leader)
            return bytes(4) + _TOPIC + _pack("ihqqi", 0, error, -1, offset, epoch)
        error = error or (0 if self.start <= position <= len(log) else _OFFSET_OUT_OF_RANGE)
        records = b"".join(_record_batch(at, *log[at]) for at in range(position, len(log)) if not error and log[at][1] is not COMPACTED)
        time.sleep(0 if records else 0.1)
        return bytes(10) + _TOPIC + _pack("ihqqqiii", 0, error, len(log), len(log), self.start, 0, -1, len(records)) + records
