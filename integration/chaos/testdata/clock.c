// Shows a process another time: the real one plus the microseconds in the file that
// CHAOS_CLOCK names. Loaded into redis-server by LD_PRELOAD. libfaketime cannot do it, as it
// allocates memory before jemalloc, which asks for the time, is ready.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile long long *offset;

__attribute__((constructor)) static void begin(void) {
	int file = open(getenv("CHAOS_CLOCK"), O_RDONLY);
	void *page = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
	if (page != MAP_FAILED) offset = page;
}

int clock_gettime(clockid_t clock, struct timespec *t) {
	int failed = syscall(SYS_clock_gettime, clock, t);
	if (!failed && offset && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
		long long us = t->tv_sec * 1000000LL + t->tv_nsec / 1000 + *offset;
		t->tv_sec = us / 1000000, t->tv_nsec = us % 1000000 * 1000;
	}
	return failed;
}

int gettimeofday(struct timeval *restrict t, void *restrict zone) {
	struct timespec now;
	(void)zone;
	int failed = clock_gettime(CLOCK_REALTIME, &now);
	t->tv_sec = now.tv_sec, t->tv_usec = now.tv_nsec / 1000;
	return failed;
}

time_t time(time_t *t) {
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	return t ? (*t = now.tv_sec) : now.tv_sec;
}
