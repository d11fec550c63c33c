"""A run that is over needs no garbage collector, which would have to search all its records."""

import gc
import weakref

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import MemorySink, engine_for
from simharness.simulator.scenario_files.loader import load
from tests.documents import ROOT


def test_it_is_freed_at_once() -> None:
    kinds, sink = Kinds(), MemorySink()
    scenario, held = load(ROOT / "scenarios/smoke/mesh3.toml", kinds).scenario, weakref.ref(sink)
    gc.disable()
    try:
        engine_for(scenario, kinds, sink).run()
        del sink
        assert held() is None
    finally:
        gc.enable()
