// A library for LD_PRELOAD that shifts the wall clock of a process, and leaves its other clocks alone.
// The file that NEMESIS_CLOCK names holds the offset in nanoseconds. A change of the file takes effect at once.
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000

static const volatile int64_t *offset_ns;

__attribute__((constructor)) static void map_offset(void) {
    int file = open(getenv("NEMESIS_CLOCK"), O_RDONLY);
    void *address = mmap(NULL, sizeof *offset_ns, PROT_READ, MAP_SHARED, file, 0);
    if (address == MAP_FAILED) {
        abort();
    }
    close(file);
    offset_ns = address;
}

int clock_gettime(clockid_t clock, struct timespec *reading) {
    int result = syscall(SYS_clock_gettime, clock, reading);
    if (offset_ns && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t ns = (int64_t)reading->tv_sec * NS_PER_S + reading->tv_nsec + *offset_ns;
        reading->tv_sec = ns / NS_PER_S;
        reading->tv_nsec = ns % NS_PER_S;
    }
    return result;
}

time_t time(time_t *seconds) {
    struct timespec reading;
    clock_gettime(CLOCK_REALTIME, &reading);
    if (seconds) {
        *seconds = reading.tv_sec;
    }
    return reading.tv_sec;
}
