"""Prints a digest of the working directory, then makes the change that the argument names."""

import hashlib
import mmap
import os
import shutil
import sys


def digest():
    entries = []
    for directory, names, files in os.walk("."):
        for name in names + files:
            path = os.path.join(directory, name)
            status = os.lstat(path)
            if os.path.islink(path):
                entries.append((path, os.readlink(path)))
            elif os.path.isdir(path):
                entries.append((path, status.st_mode))
            else:
                with open(path, "rb") as file:
                    entries.append((path, status.st_mode, status.st_mtime_ns, file.read()))
    return hashlib.sha256(repr(sorted(entries)).encode()).hexdigest()


def write(path, mode):
    with open(path, mode) as file:
        file.write("changed\n")


def nothing():
    pass


def create():
    os.makedirs("new/deep")
    write("new/deep/file", "w")
    write("dir/new", "w")


def overwrite():
    write("a", "w")


def append():
    write("dir/b", "a")


def truncate():
    os.truncate("a", 0)


def delete():
    os.remove("a")
    shutil.rmtree("dir")


def rename():
    os.rename("a", "moved")


def swap():
    os.rename("a", "temporary")
    os.rename("dir/b", "a")
    os.rename("temporary", "dir/b")


def chmod():
    os.chmod("a", 0o755)


def protect_directory():
    write("dir/new", "w")
    os.chmod("dir", 0o555)


def hard_link():
    os.link("a", "linked")
    write("linked", "a")


def file_to_directory():
    os.remove("a")
    os.mkdir("a")
    write("a/file", "w")


def directory_to_symlink():
    shutil.rmtree("dir")
    os.symlink("other", "dir")


def redirect_symlink():
    write("target", "w")
    os.remove("link")
    os.symlink("target", "link")


def write_through_mapping():
    with open("a", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        # After a read, some file systems map the page writable, and never notice the write.
        mapping[0] = mapping[1] + 1


def keep_size_and_time():
    status = os.stat("a")
    write("a", "r+")
    os.utime("a", ns=(status.st_atime_ns, status.st_mtime_ns))


CHANGES = [
    nothing,
    create,
    overwrite,
    append,
    truncate,
    delete,
    rename,
    swap,
    chmod,
    protect_directory,
    hard_link,
    file_to_directory,
    directory_to_symlink,
    redirect_symlink,
    write_through_mapping,
    keep_size_and_time,
]

if __name__ == "__main__":
    print(digest())
    globals()[sys.argv[1]]()
