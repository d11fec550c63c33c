"""Changes of files that Linux refuses to an ordinary user. Each prints its error. None would do harm if it went through."""

import ctypes
import errno
import os
import sqlite3
import sys
import uuid

LIBC = ctypes.CDLL(None, use_errno=True)
NEW = "simharness-test"


def in_c(name, *arguments):
    if getattr(LIBC, name)(*arguments) < 0:
        raise OSError(ctypes.get_errno(), name)


CHANGES = [
    (f"/var/log/{NEW}", "EACCES", lambda path: open(path, "a")),
    (f"/var/lib/dpkg/{NEW}", "ENOENT", lambda path: open(path, "w")),  # also where that directory exists
    (f"/usr/{NEW}", "ENOENT", lambda path: open(path, "r+")),
    (f"/usr/{NEW}", "ENOENT", os.remove),
    (f"/{NEW}", "EACCES", os.makedirs),
    (f"/{NEW}/data", "ENOENT", lambda path: open(path, "w")),
    (f"/root/.cache/{NEW}", "EACCES", os.mkdir),
    ("/etc/hosts", "EACCES", lambda path: open(path, "a")),
    ("/usr/bin/env", "EPERM", lambda path: os.chmod(path, 0o755)),
    (f"/usr/lib/{NEW}", "EACCES", lambda path: in_c("creat", path.encode(), 0o600)),
    (f"/usr/lib/{NEW}", "ENOENT", lambda path: in_c("open", path.encode(), os.O_WRONLY)),
]


def main():
    for path, _, change in CHANGES:
        try:
            change(path)
        except OSError as error:
            print(errno.errorcode[error.errno])


def modes():
    """Print the result of each use of files whose modes forbid it."""
    for name in ("read_only", "closed"):
        os.mkdir(name)
        open(f"{name}/file", "w").close()
    open("secret", "w").close()
    os.chmod("read_only", 0o500), os.chmod("closed", 0), os.chmod("secret", 0)
    for use in (
        lambda: open("secret"),
        lambda: open("secret", "w"),
        lambda: open("read_only/new", "w"),
        lambda: os.remove("read_only/file"),
        lambda: os.listdir("closed"),
        lambda: os.stat("closed/file"),
        lambda: os.utime("closed/file"),
    ):
        try:
            print(use())
        except OSError as error:
            print(errno.errorcode[error.errno])
    print(os.access("secret", os.R_OK), os.access("closed/file", os.F_OK), os.access("read_only/file", os.W_OK))


def libraries():
    try:
        sqlite3.connect(f"/var/lib/{NEW}.db")
    except sqlite3.OperationalError as error:
        print(error)
    print(uuid.uuid1(), uuid.uuid1())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
