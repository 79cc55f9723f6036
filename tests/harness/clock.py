"""A server whose wall clock a test can set."""

from . import process
from .server import Server

#: The size of a file is the offset in seconds.
_LIBRARY = """
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t id, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, id, time), saved = errno;
    struct stat file;
    if (id == CLOCK_REALTIME && stat(OFFSET, &file) == 0) time->tv_sec += file.st_size;
    errno = saved;
    return result;
}
int gettimeofday(struct timeval *value, void *zone) {
    struct timespec time;
    clock_gettime(CLOCK_REALTIME, &time);
    *value = (struct timeval) {time.tv_sec, time.tv_nsec / 1000};
    return 0;
}
"""


class SkewedServer(Server):
    def set_clock(self, hours_ahead):
        with open(self.root / "offset", "ab") as file:
            file.truncate(hours_ahead * 3600)

    def init(self):
        process.run(["cc", "-shared", "-fPIC", f'-DOFFSET="{self.root / "offset"}"', "-xc", "-", "-o", "clock.so"], self.root, stdin=_LIBRARY)
        return super().init()

    def _spawn(self):
        command = ["env", f"LD_PRELOAD={self.root / 'clock.so'}", self.installation.bindir / "postgres", "-D", self.data, "-p", self.port]
        with open(self.log_path, "ab") as log:
            self.postmaster = process.spawn(command, self.root, log, self.address_space)
