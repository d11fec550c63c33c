import simharness as sim


class WithinCapacity(sim.extension.Assertion, frozen=True, kw_only=True, tag="within_capacity"):
    """At most `capacity` visitors are in a room."""

    capacity: int

    def checker(self, scenario):
        return CapacityChecker(self.capacity)


class CapacityChecker(sim.extension.Checker):
    def __init__(self, capacity):
        super().__init__()
        self.capacity = capacity

    def subscriptions(self):
        return (sim.extension.Subscription("Admitted", "", "", self.on_admitted),)

    def on_admitted(self, at_ns, host, event, key):
        if event["inside"] > self.capacity:
            self.violated(sim.extension.EvidenceRef(at_ns, "", key))

    def on_end(self, end_ns, *, cut):
        self.pass_unless_cut(cut)
