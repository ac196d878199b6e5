# `user_namespace.sh HOMES COMMAND...` is the first process of the lab's user namespace.
#
# Machines create directories in /home, where an ordinary user cannot write. So the command gets a
# temporary /home, in which the real homes with the names HOMES are mounted.

set -e
homes=$1
shift

temporary=$(mktemp -d /var/tmp/zg-homes-XXXXXX)
chmod 755 "$temporary"

exec 3< /home
mount --bind "$temporary" /home
for name in $homes; do
    mkdir "/home/$name"
    mount --no-canonicalize --rbind "/proc/self/fd/3/$name" "/home/$name"
done
exec 3<&-

clean_up() {
    # If pytest was killed, its machines are still deleting their files.
    for _ in $(seq 300); do
        kill -0 -1 2> /dev/null || break
        sleep 0.1
    done

    umount --lazy /home
    for name in $homes; do
        rmdir "$temporary/$name"
    done
    rmdir "$temporary"
}
trap clean_up EXIT

"$@"
