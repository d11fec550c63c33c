"""Two requests label the same word, in a project that forbids overlapping spans. One must be refused."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.doccano.servers import create, create_project, doccano
from properties.real.real_servers import concurrently

ROUNDS = 20


def overlaps(run):
    path = f"{project}/examples/{create(client, f'{project}/examples', text='Ada lives in London')}/spans"

    def annotate():
        return client.post(path, json={"label": person, "start_offset": 0, "end_offset": 3}).status_code

    statuses = run(annotate, annotate)
    spans = client.get(path).json()
    edit = client.patch(f"{path}/{spans[0]['id']}", json={"label": place}).status_code
    print(f"  {statuses=}, spans={len(spans)}; changing the label answers {edit}")
    return len(spans) > 1


with doccano() as client:
    project = create_project(client)
    person, place = (create(client, f"{project}/span-types", text=text) for text in ("PER", "LOC"))
    control = overlaps(lambda a, b: [a(), b()])
    concurrent = sum(overlaps(concurrently) for _ in range(ROUNDS))
print(f"one after the other: the spans overlap: {control}")
print(f"at the same time:    they overlap in {concurrent} of {ROUNDS} rounds")
sys.exit(0 if concurrent and not control else 1)
