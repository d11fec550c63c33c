"""Starts processes in each usual way, and looks at them with psutil."""

import multiprocessing
import random
import subprocess
import sys
import time

import psutil


def draw(seconds):
    time.sleep(seconds)
    return random.random()


if __name__ == "__main__":
    for method in ("fork", "spawn"):
        with multiprocessing.get_context(method).Pool(2) as pool:
            start = time.monotonic()
            print(method, len(set(pool.map(draw, [1, 1], 1))), round(time.monotonic() - start))
    print(subprocess.check_output([sys.executable, "-c", "print(6 * 7, end='')"], text=True))
    child = subprocess.Popen(["sleep", "100"])
    seen = psutil.Process(child.pid)
    print(seen.name(), seen.cmdline(), seen in psutil.Process().children(), psutil.cpu_count())
    print(psutil.virtual_memory().total >> 30, psutil.Process().memory_info().rss > 0, psutil.cpu_percent(0.1))
    seen.terminate()
    print(child.wait())
