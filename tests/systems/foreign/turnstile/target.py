import simharness as sim
from turnstile.host import CAPACITY


class Queues(sim.extension.SweepTarget):
    """A model of the room without the engine: the seed is the number of visitors."""

    case_options = {"doors": ("1", "2")}  # never changed

    def run(self, seed, case):
        inside = min(seed * int(case["doors"]), CAPACITY + ("off_by_one" in self.bugs))
        failed = ["within_capacity"] if inside > CAPACITY else []
        return {"outcome": "Fail" if failed else "Pass", "digest": str(inside), "failed": failed}
