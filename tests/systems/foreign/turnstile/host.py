import simharness as sim

CAPACITY = 3


class Turnstile:
    """Admits one visitor at each tick until the room is full, or until the crowd is inside."""

    def __init__(self, context):
        self.inside = 0
        self.waiting = {"small": 2, "large": 10}[context.config.get("crowd", "large")]
        self.limit = CAPACITY + ("off_by_one" in context.config.get("bugs", ()))

    def tick(self, now_ns):
        if self.inside == min(self.limit, self.waiting):
            return []
        self.inside += 1
        return [sim.host.RecordEvent({"kind": "Admitted", "inside": self.inside})]

    def recv(self, message, now_ns):
        return []


KIND = sim.JsonKind("turnstile", Turnstile, event_kinds=["Admitted"])
