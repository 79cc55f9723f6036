/* relay HOST PORT SEED: forwards HOST:PORT to the same port of 127.0.0.1, with a delay in each direction.
 *
 * Data keeps its order, and its delay does not depend on how much is in flight. Standard input carries `struct delay` records,
 * and its end terminates the relay. This is C because every message between nodes passes through it.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { MAX_SOCKETS = 16384, WINDOW_BYTES = 1 << 20, MAX_EVENTS = 64, IDLE_MS = 60000 };

/* An empty packet is the end of the stream. */
struct packet { struct packet *next; double due_ms; int length, sent; char data[]; };

/* A socket, and the packets that were read from it for its peer. Unused if `peer` is 0. */
static struct end { int peer, queued_bytes; bool is_client, readable, writable, hung_up, at_eof; struct packet *first, *last; } ends[MAX_SOCKETS];
/* Means for each direction, and the fraction by which a packet may differ from them. */
static struct delay { double request_ms, reply_ms, jitter; } delay;
static int poller, highest;

static void require(bool condition, const char *operation) {
    if (condition) return;
    perror(operation);
    exit(1);
}

static double now_ms(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static void watch(int fd, unsigned events) {
    require(fd < MAX_SOCKETS && epoll_ctl(poller, EPOLL_CTL_ADD, fd, &(struct epoll_event) {events, {.fd = fd}}) == 0, "relay: watch");
}

static void open_end(int fd, int peer) {
    watch(fd, EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET);
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int) {1}, sizeof(int));
    ends[fd] = (struct end) {.peer = peer};
    if (fd > highest) highest = fd;
}

static void drop_packet(struct end *end) {
    struct packet *packet = end->first;
    end->first = packet->next;
    end->queued_bytes -= packet->length;
    free(packet);
}

static void close_end(int fd) {
    while (ends[fd].first) drop_packet(&ends[fd]);
    ends[fd] = (struct end) {0};
    close(fd);
}

static void accept_client(int listener, struct sockaddr_in address) {
    int client = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    if (client < 0) return;
    int server = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    /* A refused connection shows as the end of the stream. */
    connect(server, (struct sockaddr *) &address, sizeof address);
    open_end(client, server);
    open_end(server, client);
    ends[client].is_client = true;
}

static bool can_receive(const struct end *end) {
    return end->readable && !end->at_eof && end->queued_bytes < WINDOW_BYTES;
}

static void receive(int fd, double now) {
    static char buffer[65536];
    struct end *end = &ends[fd];
    while (can_receive(end)) {
        int length = read(fd, buffer, sizeof buffer);
        end->readable = length == sizeof buffer || end->hung_up;
        if (length < 0 && errno == EAGAIN) return;
        if (length < 0) length = 0;
        struct packet *packet = malloc(sizeof *packet + length);
        require(packet, "relay: malloc");
        double mean_ms = end->is_client ? delay.request_ms : delay.reply_ms;
        *packet = (struct packet) {.due_ms = now + mean_ms * (1 + delay.jitter * (2 * drand48() - 1)), .length = length};
        memcpy(packet->data, buffer, length);
        *(end->first ? &end->last->next : &end->first) = packet;
        end->last = packet;
        end->queued_bytes += length;
        end->at_eof = length == 0;
    }
}

/* Sends the packets that are due. Returns the milliseconds until this socket has more work. */
static int deliver(int fd, double now) {
    struct end *end = &ends[fd];
    while (end->first && ends[end->peer].writable) {
        struct packet *packet = end->first;
        int wait_ms = packet->due_ms - now + 0.5;
        if (wait_ms > 0) return can_receive(end) ? 0 : wait_ms;
        if (packet->length == 0) {
            close_end(end->peer);
            close_end(fd);
            break;
        }
        int sent = send(end->peer, packet->data + packet->sent, packet->length - packet->sent, MSG_NOSIGNAL);
        if (sent < 0 && errno == EAGAIN) ends[end->peer].writable = false;
        else if (sent < 0 || (packet->sent += sent) == packet->length) drop_packet(end);
    }
    return can_receive(end) ? 0 : IDLE_MS;
}

int main(int count, char **arguments) {
    require(count == 4, "usage: relay HOST PORT SEED");
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(arguments[2])), .sin_addr = {inet_addr(arguments[1])}};
    srand48(atol(arguments[3]));
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int) {1}, sizeof(int));
    require(bind(listener, (struct sockaddr *) &address, sizeof address) == 0 && listen(listener, 1024) == 0, "relay: listen");
    poller = epoll_create1(0);
    watch(STDIN_FILENO, EPOLLIN);
    watch(listener, EPOLLIN);
    puts("listening");
    fflush(stdout);

    for (int timeout_ms = IDLE_MS;;) {
        struct epoll_event events[MAX_EVENTS];
        int ready = epoll_wait(poller, events, MAX_EVENTS, timeout_ms);
        for (int i = 0; i < ready; i++) {
            int fd = events[i].data.fd;
            if (fd == STDIN_FILENO) {
                if (read(fd, &delay, sizeof delay) != sizeof delay) return 0;
            } else if (fd == listener) {
                accept_client(listener, address);
            } else {
                ends[fd].hung_up |= (events[i].events & (EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0;
                ends[fd].readable |= ends[fd].hung_up || events[i].events & EPOLLIN;
                ends[fd].writable |= ends[fd].hung_up || events[i].events & EPOLLOUT;
            }
        }
        double now = now_ms();
        timeout_ms = IDLE_MS;
        for (int fd = 0; fd <= highest; fd++) {
            receive(fd, now);
            int wait_ms = deliver(fd, now);
            if (wait_ms < timeout_ms) timeout_ms = wait_ms;
        }
    }
}
