/* For LD_PRELOAD: resolves db.test by the file $TEST_RESOLVER, which has a delay in seconds and an address. Without an address, the lookup fails. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result)
{
    __typeof__(getaddrinfo) *next = dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || strcmp(name, "db.test") != 0)
        return next(name, service, hints, result);

    FILE *file = fopen(getenv("TEST_RESOLVER"), "r");
    if (!file)
        return EAI_AGAIN;
    char address[64];
    unsigned delay = 0;
    int fields = fscanf(file, "%u %63s", &delay, address);
    fclose(file);
    while (delay > 0)
        delay = sleep(delay);
    return fields == 2 ? next(address, service, hints, result) : EAI_AGAIN;
}
