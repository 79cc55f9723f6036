"""After a power loss, postmaster.pid can name a process of the machine's other server."""

import pytest

from harness import settings

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about orochi_ctl")]


def test_prestart_removes_a_lock_file_whose_process_id_is_reused(make_server):
    crashed = make_server(name="crashed")
    neighbor = make_server(name="neighbor")
    crashed.crash()
    lock_file = crashed.data / "postmaster.pid"
    _, _, rest = lock_file.read_text().partition("\n")
    lock_file.write_text(f"{neighbor.postmaster.pid}\n{rest}")
    assert "removing the stale" in crashed.run("orochi_ctl", "prestart", "-D", crashed.data).stderr
    crashed.start()

    assert "is running" in crashed.run("orochi_ctl", "prestart", "-D", crashed.data, check=False).stderr
    assert lock_file.exists()
