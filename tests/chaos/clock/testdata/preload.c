// Adds the offset in the file $DLM_CHAOS_CLOCK to the wall clock.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile struct { int64_t offset, used, nanos; } *shared;
static int (*original)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_offset(void) {
	original = dlsym(RTLD_NEXT, "clock_gettime");
	const char *path = getenv("DLM_CHAOS_CLOCK");
	if (!path) return;
	int fd = open(path, O_RDWR);
	shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (shared == MAP_FAILED) abort();
	close(fd);
}

int clock_gettime(clockid_t id, struct timespec *now) {
	// jemalloc reads the clock before the constructor has run.
	int result = original ? original(id, now) : syscall(SYS_clock_gettime, id, now);
	if (shared && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) {
		int64_t offset = shared->offset;
		int64_t nanos = now->tv_nsec + shared->nanos;
		now->tv_sec += offset + nanos / 1000000000;
		now->tv_nsec = nanos % 1000000000;
		if (shared->used != offset) shared->used = offset;
	}
	return result;
}

int gettimeofday(struct timeval *out, void *zone) {
	struct timespec now;
	if (zone) syscall(SYS_gettimeofday, NULL, zone);
	int result = clock_gettime(CLOCK_REALTIME, &now);
	TIMESPEC_TO_TIMEVAL(out, &now);
	return result;
}

time_t time(time_t *out) {
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	if (out) *out = now.tv_sec;
	return now.tv_sec;
}
