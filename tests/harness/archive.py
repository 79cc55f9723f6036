"""A WAL archive in a directory, which can fail, and refuses to overwrite a file."""

import shutil
from contextlib import contextmanager

from . import process


class Archive:
    def __init__(self, root):
        self.root, self.backup = root, root / "backup"
        root.mkdir()
        process.give_away(root)
        command = f"test ! -e {root}/broken -a ! -e {root}/%f && cp --sparse=always %p {root}/part.$$ && mv {root}/part.$$ {root}/%f"
        self.config = {"archive_mode": "on", "archive_command": command}

    def back_up(self, primary):
        primary.run("pg_basebackup", "-D", self.backup, "-d", primary.dsn(), "-c", "fast", "--no-sync")

    @contextmanager
    def outage(self):
        (self.root / "broken").touch()
        yield
        (self.root / "broken").unlink()

    def catch_up(self, primary):
        name = switch_wal(primary)
        process.wait_until((self.root / name).exists, 120, f"{name} is archived")

    def restore(self, server):
        """Replaces the data of a stopped server, and recovers to the end of the archive."""
        shutil.rmtree(server.data)
        process.run(["cp", "-a", self.backup, server.data], server.root)
        process.run(["touch", server.data / "recovery.signal"], server.root)
        server.configure({**server.config, "archive_mode": "off", "restore_command": f"cp {self.root}/%f %p"})
        server.start()
        process.wait_until(lambda: server.scalar("SELECT pg_is_in_recovery()") == "f", 300, "recovery ends")


def switch_wal(primary):
    """Returns the name of the completed segment."""
    return primary.scalar("SELECT pg_create_restore_point('switch'); SELECT pg_walfile_name(pg_switch_wal() - 1)")
