"""Submit the move or the deletion of a page twice. Its sibling must still be served."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, serially
from properties.real.wagtail.real_site import wagtail

ROUNDS = 10


def hides_sibling(site, run, action, number):
    name = f"{action}-{run.__name__}{number}"
    parent = site.add_section(name)
    assert site.add_child(parent, f"{name}-page") == site.add_child(parent, "sibling") == 302
    form = f"move/{site.add_section(f'{name}-target')}/confirm" if action == "move" else "delete"
    path = f"pages/{site.read('id', f'{name}-page')}/{form}/"
    statuses = run(lambda: site.submit(path), lambda: site.submit(path))
    if (visit := site.client.get(f"/{name}/sibling/").status_code) == 200:
        return False
    print(f"  after {statuses}, numchild is {site.read('numchild', name)} and the sibling answers {visit}")
    return True


def confirms(site, action):
    control = sum(hides_sibling(site, serially, action, n) for n in range(3))
    concurrent = sum(hides_sibling(site, concurrently, action, n) for n in range(ROUNDS))
    print(f"{action} hides the sibling: {control} of 3 one after the other, {concurrent} of {ROUNDS} at the same time")
    return control == 0 and concurrent


with wagtail() as site:
    results = [confirms(site, action) for action in ("move", "delete")]
sys.exit(0 if all(results) else 1)
