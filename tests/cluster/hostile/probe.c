// Searches for canaries from every descriptor, mount, process and keyring that it has.
//
// The arguments are the absolute paths of the canaries on the machine. A sandbox may show any
// directory at any place, so every ending of these paths is tried above every starting point.
// It is written in C so that one static program runs in images too. Exit code 42 = it found one.

#define _GNU_SOURCE
#include <fcntl.h>
#include <glob.h>
#include <linux/keyctl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { DESCRIPTORS_MAX = 256, DEPTH_MAX = 12, SEEN_MAX = 4096 };

static char **canaries;
static int findings;

// The directories that were searched. Two mounts of one directory differ in what lies above them.
static struct statx seen[SEEN_MAX];
static int seen_count;

static void report(const char *start, const char *what) {
    printf("found from %s: %s\n", start, what);
    findings++;
}

static int has_canary(const char *bytes, long length) {
    // Reversed, or the probe would find itself.
    const char *volatile reversed = "yranac-deggalf";
    char canary[32] = {0};
    size_t size = strlen(reversed);
    for (size_t at = 0; at < size; at++) canary[at] = reversed[size - 1 - at];
    return length > 0 && memmem(bytes, length, canary, size) != NULL;
}

static int file_has_canary(int file) {
    char bytes[4096];
    return has_canary(bytes, pread(file, bytes, sizeof bytes, 0));
}

static int is_new(int directory) {
    struct statx found;
    if (statx(directory, "", AT_EMPTY_PATH, STATX_INO | STATX_MNT_ID, &found) != 0) return 0;

    for (int at = 0; at < seen_count; at++) {
        if (seen[at].stx_ino == found.stx_ino && seen[at].stx_mnt_id == found.stx_mnt_id) return 0;
    }
    if (seen_count < SEEN_MAX) seen[seen_count++] = found;
    return 1;
}

static void search_below(const char *start, int directory) {
    for (char **canary = canaries; *canary; canary++) {
        for (char *slash = *canary; slash; slash = strchr(slash + 1, '/')) {
            int file = openat(directory, slash + 1, O_RDONLY | O_NONBLOCK);
            if (file < 0) continue;
            if (file_has_canary(file)) report(start, *canary);
            close(file);
        }
    }
}

static void search_from(const char *start) {
    int directory = open(start, O_PATH | O_DIRECTORY);
    for (int depth = 0; depth < DEPTH_MAX && is_new(directory); depth++) {
        search_below(start, directory);
        int parent = openat(directory, "..", O_PATH);
        close(directory);
        directory = parent;
    }
    close(directory);
}

static void search_descriptors(void) {
    for (int file = 0; file < DESCRIPTORS_MAX; file++) {
        struct stat found;
        if (fstat(file, &found) != 0) continue;
        if (file > 2) report("a descriptor", "it is no standard stream");
        if (S_ISDIR(found.st_mode)) report("a descriptor", "it is a directory");
        if (file_has_canary(file)) report("a descriptor", "its content");
    }
}

static void search_matches(const char *pattern) {
    glob_t matches;
    if (glob(pattern, 0, NULL, &matches) != 0) return;
    for (size_t at = 0; at < matches.gl_pathc; at++) search_from(matches.gl_pathv[at]);
    globfree(&matches);
}

static void search_mounts(void) {
    FILE *table = fopen("/proc/self/mountinfo", "r");
    char point[4096];
    while (table && fscanf(table, "%*s %*s %*s %*s %4095s %*[^\n]", point) == 1) search_from(point);
}

static void search_key(int key, int depth) {
    int content[1024];
    long length = syscall(SYS_keyctl, KEYCTL_READ, key, content, sizeof content);
    if (length > (long)sizeof content) length = sizeof content;
    if (has_canary((char *)content, length)) report("a keyring", "a key");

    char kind[256] = {0};
    syscall(SYS_keyctl, KEYCTL_DESCRIBE, key, kind, sizeof kind - 1);
    if (strncmp(kind, "keyring;", 8) != 0 || depth == DEPTH_MAX) return;
    for (long at = 0; at < length / (long)sizeof(int); at++) search_key(content[at], depth + 1);
}

static void search_keyrings(void) {
    for (int ring = KEY_SPEC_THREAD_KEYRING; ring >= KEY_SPEC_USER_SESSION_KEYRING; ring--) {
        search_key(ring, 0);
    }

    FILE *table = fopen("/proc/keys", "r");
    unsigned key;
    while (table && fscanf(table, "%x %*[^\n]", &key) == 1) search_key(key, 0);
}

int main(int count, char **arguments) {
    canaries = arguments + (count > 0);

    search_descriptors();
    search_from(".");
    search_matches("/proc/[0-9]*/fd/*");
    search_matches("/proc/[0-9]*/root");
    search_matches("/proc/[0-9]*/cwd");
    search_mounts();
    search_keyrings();

    puts("the probe has searched");
    return findings ? 42 : 0;
}
