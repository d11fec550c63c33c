"""A program that prints all that it can learn about its machine."""

import gc
import getpass
import glob
import grp
import mimetypes
import multiprocessing
import os
import pathlib
import platform
import posix
import pwd
import resource
import shutil
import signal
import socket
import ssl
import sys
import tempfile
import threading
import time
import uuid


def read(path):
    with open(path) as file:
        return file.read()


def status(path):
    result = os.stat(path)
    return (*result[1:], result.st_blocks, result.st_blksize)


def listings():
    os.mkdir("listed")
    for name in "dbeac":
        os.mkdir(f"listed/{name}")
    return {
        "".join(os.path.basename(name) for name in names)
        for names in (
            os.listdir("listed"),
            posix.listdir("listed"),
            next(os.walk("listed"))[1],
            next(os.fwalk("listed"))[1],
            glob.glob("listed/*"),
            pathlib.Path("listed").iterdir(),
            pathlib.Path("listed").glob("*"),
            pathlib.Path("listed").rglob("*"),
        )
    }


def inodes():
    """A file keeps its number under each name and without one. A new file has a new number."""
    with open("log", "w") as file:
        first = os.stat("log").st_ino
        os.rename("log", "log.1")
        os.link("log.1", "log.2")
        os.remove("log.1")
        same = [entry.inode() for entry in os.scandir() if entry.name == "log.2"]
        os.remove("log.2")
        same.append(os.fstat(file.fileno()).st_ino)
    open("log", "w").close()
    return first, same == [first, first], os.stat("log").st_ino


def collections():
    gc.enable()
    before = gc.get_stats()[0]["collections"]
    kept = [[] for _ in range(10_000)]
    return gc.get_stats()[0]["collections"] - before


PROBES = """
os.cpu_count(), multiprocessing.cpu_count(), os.sched_getaffinity(0), os.getloadavg()
[os.sysconf(f"SC_{name}") for name in ("NPROCESSORS_ONLN", "OPEN_MAX", "CHILD_MAX", "ARG_MAX")]
os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), os.sysconf(os.sysconf_names["SC_NPROCESSORS_CONF"])
socket.gethostname(), socket.getfqdn(), socket.if_nameindex(), platform.node(), platform.platform()
platform.freedesktop_os_release()["ID"], posix.uname().release
os.getpid(), posix.getpid(), os.getppid(), os.getpgrp(), os.getsid(0), threading.get_native_id()
os.nice(0), os.getpriority(os.PRIO_PROCESS, 0)
os.getuid(), os.geteuid(), os.getgid(), os.getgroups(), os.getlogin(), getpass.getuser()
pwd.getpwuid(os.getuid()).pw_dir, len(pwd.getpwall()), grp.getgrgid(os.getgid()).gr_name
os.setuid(0)
os.chown(".", 0, 0)
os.chown(".", os.getuid(), -1), pathlib.Path().owner()
resource.getrlimit(resource.RLIMIT_NOFILE), resource.getrlimit(resource.RLIMIT_CORE)
resource.setrlimit(resource.RLIMIT_NOFILE, (5, 9)), resource.getrlimit(resource.RLIMIT_NOFILE)
resource.getrusage(resource.RUSAGE_SELF).ru_maxrss, time.process_time()
[os.isatty(fd) for fd in range(3)], sys.stdout.isatty(), tuple(shutil.get_terminal_size()), sys.stdin.read()
os.get_terminal_size()
signal.getsignal(signal.SIGINT).__name__, signal.getsignal(signal.SIGHUP), signal.pthread_sigmask(signal.SIG_BLOCK, [])
listings()
status("listed")
inodes()
status("log")
tuple(shutil.disk_usage(".")), os.open("log", os.O_RDONLY) < 10
os.getcwd(), tempfile.gettempdir(), os.path.expanduser("~"), tempfile.mkdtemp(), sys.orig_argv
read("/etc/hostname"), read("/etc/machine-id"), read("/proc/loadavg"), read("/proc/uptime")
read("/proc/cpuinfo").count("processor"), read("/proc/meminfo").split()[1], read("/proc/sys/kernel/random/uuid")
os.path.isfile("/etc/hosts"), os.path.exists("/etc/passwd"), os.access("/etc/passwd", os.R_OK), os.access("/etc/hosts", os.R_OK)
read("/proc/self/status")
read("/etc/../sys/fs/cgroup/cpu.max")
os.listdir("/sys/class/net")
mimetypes.guess_type("document.ez")
str(uuid.uuid1()), uuid.getnode(), ssl.RAND_bytes(4).hex()
sys.getrecursionlimit(), threading.stack_size(), collections()
""".strip().splitlines()


def main():
    for probe in PROBES:
        try:
            print(repr(eval(probe)))
        except OSError as error:
            print(type(error).__name__, error.errno)


def with_psutil():
    import psutil

    memory = psutil.virtual_memory()
    print(psutil.cpu_count(), memory.total, memory.percent, psutil.cpu_percent(1), psutil.disk_usage("/").total)
