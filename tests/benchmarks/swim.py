"""SWIM: node-seconds of virtual time a processor second, events recorded."""

import sys

from tests.benchmarks.measuring import Row, Scale, Spread, child, rounds
from tests.benchmarks.meshes import loaded, scratch, swim_text
from tests.documents import ROOT

_UNIT = " node-seconds a second"


def node_seconds(scale: Scale) -> list[Row]:
    """A healthy cluster of 5, 50 and 200 peers, current profile, events recorded."""
    rows = []
    for peers, seconds, count in ((5, 60, 5), (50, 60, 3), (200, 60, 3)):
        if scale.tiny and peers > 5:
            continue
        virtual_s = scale.of(seconds, 2)
        for snapshots in (False, True):
            scenario = loaded(swim_text(peers, virtual_s * 10**9, snapshots=snapshots))
            with scratch() as bundles:
                work = {"run": lambda scenario=scenario, bundles=bundles: bundles.run_recording(scenario)}
                (times,) = rounds(work, scale.of(count, 1)).values()
            rates = Spread.over([peers * virtual_s / max(taken, 1e-9) for taken in times])
            what = f"SWIM, {peers} peers{', a snapshot a second' if snapshots else ''}"
            if peers == 200 and not snapshots:
                rows.append(Row.at_least(what, rates, 10_000, 20_000, _UNIT))
            else:
                rows.append(Row(what, rates.shown(_UNIT)))
    return rows


def large_cluster(scale: Scale) -> list[Row]:
    """1,000 peers for a minute, with `--huge` also for ten, events recorded; each in a process of its own."""
    peers, rows = scale.of(1_000, 5), []
    for virtual_s in (60, 600) if scale.huge else (scale.of(60, 2),):
        spent = child(["-m", "tests.benchmarks.swim", str(peers), str(virtual_s)], ROOT)
        assert spent.code == 0, spent.output
        measured = f"{peers * virtual_s / spent.processor_s:,.0f}{_UNIT}, {spent.memory_mib:,.0f} MiB"
        rows.append(Row(f"SWIM, {peers:,} peers, {virtual_s} s", measured))
    return rows


if __name__ == "__main__":
    with scratch() as place:
        place.run_recording(loaded(swim_text(int(sys.argv[1]), int(sys.argv[2]) * 10**9, snapshots=False)))
