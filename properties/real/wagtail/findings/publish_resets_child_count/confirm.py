"""Publish a page while its first child is added, or while it is moved. The child must still be served."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, serially
from properties.real.wagtail.real_site import wagtail

ROUNDS = 10


def breaks_tree(site, run, name):
    parent = site.add_section(name)
    statuses = run(lambda: site.add_child(parent, "story"), lambda: site.publish(f"pages/{parent}/edit/", name))
    if statuses != [302, 302] or site.read("numchild", name) == 1:
        return False
    visit = site.client.get(f"/{name}/story/").status_code
    second = site.add_child(parent, "second")
    print(f"  both succeed, but numchild is 0. The child answers {visit}, and adding another answers {second}")
    return True


def undoes_move(site, run, name):
    page = site.add_section(name)
    target = site.add_section(f"{name}-target")
    assert site.add_child(page, "story") == 302
    statuses = run(
        lambda: site.submit(f"pages/{page}/move/{target}/confirm/"), lambda: site.publish(f"pages/{page}/edit/", name)
    )
    visits = [site.client.get(f"{above}/{name}/story/").status_code for above in ("", f"/{name}-target")]
    if statuses != [302, 302] or 200 in visits or site.read("depth", name) == 4:
        return False
    print(f"  both succeed, but the page is back at its old position. The child's old and new URLs answer {visits}")
    return True


with wagtail() as site:
    control = sum(breaks_tree(site, serially, f"control{n}") for n in range(3))
    assert site.client.get("/control0/story/").status_code == 200
    concurrent = sum(breaks_tree(site, concurrently, f"concurrent{n}") for n in range(ROUNDS))
    move_control = sum(undoes_move(site, serially, f"move-control{n}") for n in range(3))
    moves = sum(undoes_move(site, concurrently, f"move{n}") for n in range(ROUNDS))
print(f"broken trees: {control} of 3 one after the other, {concurrent} of {ROUNDS} at the same time")
print(f"undone moves: {move_control} of 3 one after the other, {moves} of {ROUNDS} at the same time")
sys.exit(0 if control == move_control == 0 and concurrent and moves else 1)
