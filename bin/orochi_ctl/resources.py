"""Settings that fit a machine's memory and disk."""

import contextlib
import os
import shutil
from pathlib import Path

MAX_CONNECTIONS = 200


def memory_limit_mb(membership: Path = Path("/proc/self/cgroup"), cgroups: Path = Path("/sys/fs/cgroup")) -> int:
    """Physical memory, or the lowest limit of this process's cgroup and its ancestors, in either cgroup version."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for line in membership.read_text().splitlines() if membership.exists() else []:
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        for ancestor in group, *group.parents:
            # Other controllers have no such file, and an unlimited group says "max".
            with contextlib.suppress(OSError, ValueError):
                limits.append(int((cgroups / controllers / ancestor / ("memory.limit_in_bytes" if controllers else "memory.max")).read_text()))
    return min(limits) >> 20


def memory_settings(share_mb: int) -> dict[str, str]:
    """A quarter of a server's share goes to shared buffers, and an eighth each to the work memory and the caches of all its sessions."""
    session = share_mb // 8 // MAX_CONNECTIONS
    megabytes = {"shared_buffers": max(share_mb // 4, 16), "effective_cache_size": max(share_mb * 3 // 4, 16),
                 "maintenance_work_mem": min(max(share_mb // 16, 16), 2048), "work_mem": max(session, 4),
                 "orochi.cache_size_mb": min(max(session, 4), 64), "orochi.object_cache_mb": min(max(share_mb // 32, 8), 1024)}
    return {name: str(size) if name.endswith("_mb") else f"{size}MB" for name, size in megabytes.items()}


def slot_wal_limit(data_root: Path, servers: int) -> str:
    """The servers together retain at most a tenth of the volume for unreachable standbys."""
    volume = shutil.disk_usage(next(path for path in (data_root, *data_root.parents) if path.exists())).total
    return f"{max((volume >> 20) // 10 // servers, 1024)}MB"
