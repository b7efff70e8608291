// Replaces the lookup of two names; see `resolver` in native.rs.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (name && strcmp(name, "hangs.test") == 0) {
        for (unsigned left = 600; left > 0;) left = sleep(left);
        return EAI_AGAIN;
    }
    if (!name || strcmp(name, "localhost") != 0) return real(name, service, hints, found);
    int error = real("127.0.0.2", service, hints, found);
    if (error) return error;
    struct addrinfo *last = *found;
    while (last->ai_next) last = last->ai_next;
    return real("127.0.0.1", service, hints, &last->ai_next);
}
