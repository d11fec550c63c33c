"""A replicated store of sets, for the tests of rules. The primary answers when every replica has a change."""

import os

import simharness as sim


class Replica:
    """The first peer is the primary. Any replica takes commands, and answers reads from its own copy."""

    def __init__(self, context):
        self.me, self.ids = context.host_id, [peer.id for peer in context.peers]
        self.bug = os.environ.get("STORE_BUG") or context.config.get("bug")
        self.log = []
        self.waiting = {}  # at the primary: for each index of the log, the command and the replicas that lack it

    def values(self, key):
        values = set()
        for call, entry_key, value in self.log:
            if entry_key == key:
                (values.add if call == "save" else values.discard)(value)
        return sorted(values)

    def tick(self, now_ns):
        for index, (_, _, lacking) in self.waiting.items():
            for peer in lacking:
                yield sim.host.Send(peer, {"kind": "copy", "index": index, "entry": self.log[index]})

    def recv(self, message, now_ns):
        if isinstance(message, sim.host.Command):
            if message.call == "fetch":
                yield sim.host.Answer(message.id, self.values(message.key))
            elif self.me == self.ids[0]:
                yield from self.append(message.id, self.me, [message.call, message.key, message.argument])
            else:
                entry = [message.call, message.key, message.argument]
                yield sim.host.Send(self.ids[0], {"kind": "write", "id": message.id, "entry": entry})
        elif isinstance(message, sim.host.Received):
            yield from self.handle(message.sender, message.message)

    def append(self, command, client, entry):
        is_lost = self.bug == "lost_delete" and entry[0] == "delete" and len(entry[2]) > 1
        self.log.append([entry[0], None, None] if is_lost else entry)
        self.waiting[len(self.log) - 1] = command, client, self.ids[1:]
        yield from self.tick(0)

    def handle(self, sender, message):
        match message["kind"]:
            case "write":
                yield from self.append(message["id"], sender, message["entry"])
            case "copy":
                if message["index"] == len(self.log):
                    self.log.append(message["entry"])
                if message["index"] < len(self.log):
                    yield sim.host.Send(sender, {"kind": "has", "index": message["index"]})
            case "has" if message["index"] in self.waiting:
                command, client, lacking = self.waiting[message["index"]]
                lacking = [peer for peer in lacking if peer != sender]
                self.waiting[message["index"]] = command, client, lacking
                if not lacking or self.bug == "one_ack":
                    del self.waiting[message["index"]]
                    yield (
                        sim.host.Answer(command)
                        if client == self.me
                        else sim.host.Send(client, {"kind": "ok", "id": command})
                    )
            case "ok":
                yield sim.host.Answer(message["id"])


REPLICA = sim.JsonKind("tests.stateful.replicated_store:REPLICA", Replica)
