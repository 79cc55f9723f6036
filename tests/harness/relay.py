"""Forwards each HOST:PORT of its arguments to the same port of 127.0.0.1. Stopping this process is a silent network partition."""

import contextlib
import socket
import sys
import threading


def pump(source, target):
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def forward(client, port):
    with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
        back = threading.Thread(target=pump, args=(server, client))
        back.start()
        pump(client, server)
        back.join()


def accept(listener):
    while True:
        threading.Thread(target=forward, args=(listener.accept()[0], listener.getsockname()[1])).start()


if __name__ == "__main__":
    for host, port in (argument.split(":") for argument in sys.argv[1:]):
        threading.Thread(target=accept, args=(socket.create_server((host, int(port)), backlog=1024),), daemon=True).start()
    print("listening", flush=True)
    sys.stdin.read()
