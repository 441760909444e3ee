// An LD_PRELOAD library that simulates slower hardware without root or kernel modules.
//   BENCH_FSYNC_US  is added to every fsync and fdatasync.
//   BENCH_LINK_US   is added in each direction to every IPv4 TCP connection that the process opens.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_SECOND 1000000000

static int64_t fsync_ns, link_ns;

static int64_t setting_ns(const char *name) {
  const char *value = getenv(name);
  return value ? atoll(value) * 1000 : 0;
}

__attribute__((constructor)) static void read_settings(void) {
  fsync_ns = setting_ns("BENCH_FSYNC_US");
  link_ns = setting_ns("BENCH_LINK_US");
}

static int64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (int64_t)now.tv_sec * NS_PER_SECOND + now.tv_nsec;
}

static struct timespec duration(int64_t ns) {
  return (struct timespec){ns / NS_PER_SECOND, ns % NS_PER_SECOND};
}

static int slow_sync(long call, int fd) {
  struct timespec left = duration(fsync_ns);
  while (fsync_ns > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) continue;
  return syscall(call, fd);
}

int fsync(int fd) { return slow_sync(SYS_fsync, fd); }
int fdatasync(int fd) { return slow_sync(SYS_fdatasync, fd); }

struct chunk {
  struct chunk *next;
  int64_t due_ns;
  ssize_t size;
  char bytes[];
};

struct direction {
  int from, to;
};

// Keeps reading while earlier chunks wait, so the delay does not limit bandwidth.
static void *forward(void *argument) {
  const struct direction *way = argument;
  struct pollfd source = {.fd = way->from, .events = POLLIN};
  struct chunk *first = NULL, *last = NULL;
  char buffer[65536];
  prctl(PR_SET_TIMERSLACK, 1);
  while (source.fd >= 0 || first) {
    int64_t wait_ns = first ? first->due_ns - now_ns() : 0;
    if (first && wait_ns <= 0) {
      struct chunk *due = first;
      if (send(way->to, due->bytes, due->size, MSG_NOSIGNAL) != due->size) source.fd = -1;
      first = due->next;
      free(due);
      continue;
    }
    struct timespec timeout = duration(wait_ns);
    if (first && ppoll(&source, 1, &timeout, NULL) <= 0) continue;
    ssize_t size = read(way->from, buffer, sizeof buffer);
    if (size <= 0) {
      source.fd = -1;
      continue;
    }
    struct chunk *chunk = malloc(sizeof *chunk + size);
    if (!chunk) abort();
    *chunk = (struct chunk){NULL, now_ns() + link_ns, size};
    memcpy(chunk->bytes, buffer, size);
    if (first) last->next = chunk;
    else first = chunk;
    last = chunk;
  }
  shutdown(way->to, SHUT_WR);
  return NULL;
}

static void *relay(void *argument) {
  struct direction *out = argument, back = {out->to, out->from};
  int on = 1;
  setsockopt(out->from, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  setsockopt(out->to, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  pthread_t thread;
  if (pthread_create(&thread, NULL, forward, &back) != 0) abort();
  forward(out);
  pthread_join(thread, NULL);
  close(out->from);
  close(out->to);
  free(out);
  return NULL;
}

// Connects the caller's socket to a new local socket, and returns that one.
static int intercept(int fd) {
  struct sockaddr_in local = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
  struct sockaddr *address = (struct sockaddr *)&local;
  socklen_t length = sizeof local;
  int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (bind(listener, address, length) != 0 || listen(listener, 1) != 0) abort();
  if (getsockname(listener, address, &length) != 0) abort();
  if (syscall(SYS_connect, fd, address, length) != 0 && errno != EINPROGRESS) abort();
  int accepted = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
  if (accepted < 0) abort();
  close(listener);
  return accepted;
}

int connect(int fd, const struct sockaddr *address, socklen_t length) {
  int type = 0;
  getsockopt(fd, SOL_SOCKET, SO_TYPE, &type, &(socklen_t){sizeof type});
  if (link_ns == 0 || type != SOCK_STREAM || address->sa_family != AF_INET) {
    return syscall(SYS_connect, fd, address, length);
  }
  int server = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (syscall(SYS_connect, server, address, length) != 0) {
    int error = errno;
    close(server);
    errno = error;
    return -1;
  }
  // The relay threads inherit this mask, so they never receive the program's signals.
  sigset_t all, previous;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &previous);
  struct direction *out = malloc(sizeof *out);
  if (!out) abort();
  *out = (struct direction){intercept(fd), server};
  pthread_t thread;
  if (pthread_create(&thread, NULL, relay, out) != 0) abort();
  pthread_detach(thread);
  pthread_sigmask(SIG_SETMASK, &previous, NULL);
  return 0;
}
