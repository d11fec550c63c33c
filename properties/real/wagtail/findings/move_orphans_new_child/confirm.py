"""Move or delete a page while a child is added to it. The child must not stay behind."""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, serially
from properties.real.wagtail.real_site import wagtail

ROUNDS = 10


def leaves_orphan(site, run, name, delay=0):
    parent = site.add_section(name)
    target = site.add_section(f"{name}-target")

    def move():
        time.sleep(delay)
        return site.submit(f"pages/{parent}/move/{target}/confirm/")

    statuses = run(lambda: site.add_child(parent, f"{name}-child"), move)
    path = site.read("path", f"{name}-child")
    if path is None or path.startswith(site.read("path", name)):
        return False
    edit = site.client.get(f"/admin/pages/{site.read('id', f'{name}-child')}/edit/").status_code
    second = site.add_child(parent, "second")
    print(
        f"  after {statuses}, the child has no parent. Its editor answers {edit}, and adding another answers {second}"
    )
    return True


def survives_deletion(site, run, name, delay=0):
    parent = site.add_section(name)
    site.add_section(f"{name}-next")  # or the next round would reuse the parent's path

    def add():
        time.sleep(delay)
        return site.add_child(parent, f"{name}-child")

    run(add, lambda: site.submit(f"pages/{parent}/delete/"))
    return site.read("id", name) is None and site.read("id", f"{name}-child") is not None


with wagtail() as site:
    control = sum(leaves_orphan(site, serially, f"control{n}") for n in range(3))
    concurrent = sum(leaves_orphan(site, concurrently, f"concurrent{n}", n / 200) for n in range(ROUNDS))
    delete_control = sum(survives_deletion(site, serially, f"delete-control{n}") for n in range(3))
    deletions = sum(survives_deletion(site, concurrently, f"delete{n}", n / 200) for n in range(ROUNDS))
print(f"orphans: {control} of 3 one after the other, {concurrent} of {ROUNDS} at the same time")
print(f"after a deletion: {delete_control} of 3 one after the other, {deletions} of {ROUNDS} at the same time")
sys.exit(0 if control == delete_control == 0 and concurrent and deletions else 1)
