// An LD_PRELOAD library that delays fsync and fdatasync by the milliseconds in the file SYNC_DELAY_FILE.
// A waiting call reads the file repeatedly, so removing the file releases it.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define POLL_US 10000

static char *delay_file;

// Redis overwrites its environment to set its process title.
__attribute__((constructor)) static void read_setting(void) {
  const char *value = getenv("SYNC_DELAY_FILE");
  if (value) delay_file = strdup(value);
}

static long long delay_ms(void) {
  char text[32] = "";
  int file = delay_file ? open(delay_file, O_RDONLY | O_CLOEXEC) : -1;
  if (file < 0) return 0;
  ssize_t size = read(file, text, sizeof text - 1);
  close(file);
  return size > 0 ? atoll(text) : 0;
}

static long long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

static int delayed(long call, int fd) {
  long long started_ms = now_ms();
  while (now_ms() - started_ms < delay_ms()) usleep(POLL_US);
  return syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
