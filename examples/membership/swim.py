import simharness as sim

PERIOD_NS = 1 * sim.NS_PER_S
PING_TIMEOUT_NS = 300 * sim.NS_PER_MS
SUSPICION_TIMEOUT_NS = 3 * sim.NS_PER_S
RANK = {"Alive": 0, "Suspect": 1, "Dead": 2}


class Swim(sim.Node):
    def on_start(self):
        self.others = [peer for peer in self.peer_ids() if peer != self.id]
        self.view = {}  # peer -> (incarnation, state)
        self.probe_id = 0
        self.acked_id = 0
        for peer in self.peer_ids():
            self.set_state(peer, 0, "Alive")
        self.after(self.rng.below(PERIOD_NS), self.probe)

    def probe(self):
        # Dead members are probed too, so that the sides of a partition meet again.
        targets = self.others
        self.probe_id += 1
        target = targets[self.probe_id % len(targets)]
        self.gossip(target, "ping", origin=self.id, probe_id=self.probe_id)
        self.after(PING_TIMEOUT_NS, self.probe_indirectly, target)
        self.after(PERIOD_NS, self.end_probe, target)

    def probe_indirectly(self, target):
        if self.acked_id != self.probe_id:
            relays = [peer for peer in self.others if peer != target]
            relay = relays[self.rng.below(len(relays))]
            self.gossip(relay, "ping_req", target=target, probe_id=self.probe_id)

    def end_probe(self, target):
        if self.acked_id != self.probe_id:
            incarnation, _ = self.view[target]
            self.update(target, incarnation, "Suspect")
        self.probe()

    def on_ping_req(self, sender, view, target, probe_id):
        self.merge(view)
        self.gossip(target, "ping", origin=sender, probe_id=probe_id)

    def on_ping(self, sender, view, origin, probe_id):
        self.merge(view)
        self.gossip(sender, "ack", origin=origin, probe_id=probe_id)

    def on_ack(self, sender, view, origin, probe_id):
        self.merge(view)
        if origin != self.id:
            self.gossip(origin, "ack", origin=origin, probe_id=probe_id)
        elif probe_id == self.probe_id:
            self.acked_id = probe_id

    def gossip(self, peer, kind, **fields):
        self.send(peer, kind, view=self.view, **fields)

    def merge(self, view):
        for peer, (incarnation, state) in view.items():
            self.update(peer, incarnation, state)

    def update(self, peer, incarnation, state):
        known_incarnation, known_state = self.view[peer]
        if (incarnation, RANK[state]) <= (known_incarnation, RANK[known_state]):
            return
        if peer != self.id:
            self.set_state(peer, incarnation, state)
        else:
            self.set_state(peer, incarnation + 1, "Alive")  # refute the rumour

    def set_state(self, peer, incarnation, state):
        self.view[peer] = (incarnation, state)
        if peer == self.id:
            self.record("SwimIncarnationBumped", to=incarnation)
        else:
            self.record("SwimTransition", peer=peer, to=state, incarnation=incarnation)
        if state == "Suspect":
            self.after(SUSPICION_TIMEOUT_NS, self.declare_dead, peer, incarnation)

    def declare_dead(self, peer, incarnation):
        self.update(peer, incarnation, "Dead")


SWIM = sim.JsonKind("swim:SWIM", Swim)
