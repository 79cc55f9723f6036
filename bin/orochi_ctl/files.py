"""Durable file operations."""

import contextlib
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from .common import Json


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write(path: Path, text: str, mode: int | None = None, owner: tuple[int, int] | None = None) -> None:
    """Atomically and durably."""
    new = path.with_name(path.name + ".new")
    new.unlink(missing_ok=True)
    with new.open("x", errors="surrogateescape") as file:
        file.write(text)
        if owner:
            os.fchown(file.fileno(), *owner)
        if mode:
            os.fchmod(file.fileno(), mode)
    sync(new)
    new.rename(path)
    sync(path.parent)


def read_json(path: Path) -> Json:
    """Empty if the file is missing or damaged."""
    with contextlib.suppress(FileNotFoundError, ValueError):
        return json.loads(path.read_text())
    return {}


def overwrite(path: Path, text: str) -> None:
    """For a small file in a directory that is not writable. It takes one write, padded with empty lines, so the file is never empty."""
    content = text.encode(errors="surrogateescape")
    with path.open("r+b") as file:
        file.write(content.ljust(path.stat().st_size, b"\n"))
        file.flush()
        os.fsync(file.fileno())
        file.truncate(len(content))


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def empty(directory: Path) -> None:
    for path in directory.glob("*"):
        remove(path)


def entries(directory: Path) -> list[Path]:
    """Nothing if the directory is missing."""
    return [path for path in directory.iterdir() if path.name != "lost+found"] if directory.is_dir() else []


def walk(path: Path) -> Iterator[Path]:
    """The path and everything below it, without following symbolic links."""
    yield path
    for child in [] if path.is_symlink() else entries(path):
        yield from walk(child)


def copy(source: Path, target: Path) -> None:
    """Durably, with symbolic links and without sockets."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
    elif source.is_dir():
        target.mkdir()
        for path in source.iterdir():
            copy(path, target / path.name)
        shutil.copymode(source, target)
        sync(target)
    elif source.is_file():
        shutil.copy2(source, target)
        sync(target)
