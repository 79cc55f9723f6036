"""Wall clocks that a test can set for each server."""

import struct

from . import process
from .server import Server

#: A mapped file holds the offset in nanoseconds, so reading the clock needs no system call.
_LIBRARY = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
static int (*real_clock)(clockid_t, struct timespec *);
static volatile long long *offset;
__attribute__((constructor)) static void load(void) {
    int file = open(OFFSET, O_RDONLY);
    offset = mmap(NULL, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    close(file);
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}
int clock_gettime(clockid_t id, struct timespec *time) {
    if (!real_clock) load();
    int result = real_clock(id, time);
    if (id == CLOCK_REALTIME) {
        long long skewed = time->tv_sec * 1000000000LL + time->tv_nsec + *offset;
        *time = (struct timespec) {skewed / 1000000000, skewed % 1000000000};
    }
    return result;
}
int gettimeofday(struct timeval *value, void *zone) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    *value = (struct timeval) {time.tv_sec, time.tv_nsec / 1000};
    return 0;
}
"""


class Clock:
    """Replaces the wall clock of a server from its next start."""

    def __init__(self, server, seconds_ahead=0):
        self._path = server.root / "offset"
        self._path.touch()
        process.give_away(self._path)
        self.set(seconds_ahead)
        process.run(["cc", "-shared", "-fPIC", f'-DOFFSET="{self._path}"', "-xc", "-", "-o", "clock.so"], server.root, stdin=_LIBRARY)
        server.variables.append(f"LD_PRELOAD={server.root / 'clock.so'}")

    def set(self, seconds_ahead):
        with open(self._path, "r+b") as file:
            file.write(struct.pack("q", round(seconds_ahead * 1e9)))


class SkewedServer(Server):
    def __init__(self, installation):
        super().__init__(installation)
        self._clock = Clock(self)

    def set_clock(self, hours_ahead):
        self._clock.set(hours_ahead * 3600)
