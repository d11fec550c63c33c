"""A Tarantool master with two synchronous replicas, and a client."""

import tarantool

import simharness as sim

_ROLLED_BACK = (216, 217)  # ER_SYNC_QUORUM_TIMEOUT and ER_SYNC_ROLLBACK


def connect(host):
    """Return a connection that does not retry."""
    options = {"socket_timeout": 4, "connection_timeout": 1, "reconnect_max_attempts": 0, "fetch_schema": False}
    return tarantool.Connection(host, 3301, **options)


def _wait_for_schema(world):
    for name in system.peers("tarantool"):
        world.eventually(lambda name=name: connect(name).eval("return box.space.set:count() == 0")[0])


system = sim.system(
    tarantool=sim.service("tarantool member.lua", replicas=3, ready=3301, files={"member.lua": "tarantool_member.lua"}),
    prepare=_wait_for_schema,
)


def _connect_to_master():
    for name in system.peers("tarantool"):
        try:
            connection = connect(name)
            if not connection.eval("return box.info.ro")[0]:
                return connection
        except tarantool.Error:
            continue
    raise sim.workloads.Refused("no member is writable")


class SetClient:
    """Writes to the writable member, and reads from its own member."""

    def __init__(self, member):
        self.member = connect(member)
        self.master = None

    def add(self, value):
        self.master = self.master or _connect_to_master()
        try:
            self.master.call("box.space.set:insert", [[value]])
        except tarantool.DatabaseError as error:
            if error.args[0] in _ROLLED_BACK:
                raise sim.workloads.Refused(str(error)) from error
            raise

    def read_all(self):
        return [value for (value,) in self.member.call("box.space.set:select")[0]]

    def status(self):
        is_read_only, lsn = self.member.eval("return box.info.ro, box.info.vclock[1]")
        return sim.workloads.Status(is_leader=not is_read_only, index=lsn)

    @sim.workloads.action
    def snapshot(self):
        self.member.eval("box.snapshot()")
