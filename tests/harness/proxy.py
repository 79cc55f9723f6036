"""A way to a server that breaks at a message of one's choice."""

import contextlib
import socket
import struct
import threading

#: Codes of first messages that have no type, in the place of a version.
_CANCEL, _SSL, _GSS = 80877102, 80877103, 80877104


class Fuse:
    """Counts the messages that proxies carry between nodes, and does something instead of passing on one of them."""

    def __init__(self):
        self.lock, self.acting = threading.Lock(), threading.Lock()
        self.left, self.action, self.seen = 0, None, 0

    def arm(self, number, action):
        """Has `action(connection)` called at the message of this number, counted from 1 and from now on."""
        with self.lock:
            self.left, self.action, self.seen = number, action, 0

    def disarm(self):
        """Lets everything pass. Returns how many messages have come since `arm`, and whether something was done, which is over then."""
        with self.lock:
            self.action, action = None, self.action
        with self.acting:
            return self.seen, action is None

    def burn(self, connection):
        """A message comes; whether it may pass."""
        with self.lock:
            self.seen += 1
            self.left -= 1
            if self.left != 0 or self.action is None:
                return True
            self.action, action = None, self.action
            self.acting.acquire()
        try:
            action(connection)
        finally:
            self.acting.release()
        return False


class Connection:
    """One client's connection through a proxy."""

    def __init__(self, client, port, fuse):
        self.fuse, self.counts = fuse, False
        self.client, self.server = client, socket.create_connection(("127.0.0.1", port))
        for end in (self.client, self.server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def cut(self):
        """Neither end hears of the other again."""
        for end in (self.client, self.server):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def run(self):
        """Passes on messages until one of the ends closes."""
        try:
            if self._begin():
                back = threading.Thread(target=self._carry, args=(self.server, self.client), daemon=True)
                back.start()
                self._carry(self.client, self.server)
                back.join()
        except OSError:
            pass
        finally:
            self.cut()
            self.client.close()
            self.server.close()

    def _begin(self):
        """Carries what comes before the session. False if there will be none."""
        while True:
            head = _read(self.client, 8)
            if head is None:
                return False
            length, code = struct.unpack("!II", head)
            body = _read(self.client, length - 8) if length > 8 else b""
            # Encrypted, nobody would see where a message ends.
            if code in (_SSL, _GSS):
                self.client.sendall(b"N")
                continue
            self.server.sendall(head + (body or b""))
            self.counts = b"application_name\0orochi\0" in (body or b"")
            return code != _CANCEL

    def _carry(self, source, target):
        try:
            while (head := _read(source, 5)) is not None:
                body = _read(source, struct.unpack("!I", head[1:])[0] - 4)
                if body is None or (self.counts and not self.fuse.burn(self)):
                    break
                target.sendall(head + body)
        except OSError:
            pass
        self.cut()


class Proxy:
    """Listens at a port of its own for a server. `close` has to be called."""

    def __init__(self, server, fuse):
        self.server, self.fuse = server, fuse
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        if server.network:
            server.network.add(self.port, server.site)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client):
        try:
            connection = Connection(client, self.server.port, self.fuse)
        except OSError:
            # The server is away.
            client.close()
            return
        connection.run()

    def close(self):
        """Listens no more."""
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        if self.server.network:
            self.server.network.remove(self.port)


def _read(source, length):
    """So many bytes, or None if the other end has closed."""
    pieces = []
    while length:
        piece = source.recv(length)
        if not piece:
            return None
        pieces.append(piece)
        length -= len(piece)
    return b"".join(pieces)
