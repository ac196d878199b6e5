/* Answers each connection to port 80 with one line. It uses no more of libc than syscall(), so
 * that its image stays small in the record of a release. */

#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>

void _start(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(80)};
    long listener = syscall(SYS_socket, AF_INET, SOCK_STREAM, 0);
    syscall(SYS_bind, listener, &address, sizeof address);
    syscall(SYS_listen, listener, 8);

    for (;;) {
        long connection = syscall(SYS_accept4, listener, 0, 0, 0);
        syscall(SYS_write, connection, "served\n", 7);
        syscall(SYS_close, connection);
    }
}
