"""A plain gRPC client of etcd. The preset `sim.etcd` starts the cluster."""

import etcd3
from etcd3 import etcdrpc

TIMEOUT_SECONDS = 4


def connect(host):
    # By default, gRPC shares connections, so a new client would inherit the backoff of an old client.
    return etcd3.client(host, timeout=TIMEOUT_SECONDS, grpc_options=[("grpc.use_local_subchannel_pool", 1)])


class Member:
    def __init__(self, member):
        self.etcd = connect(member)

    def is_leader(self):
        status = self.etcd.maintenancestub.Status(etcdrpc.StatusRequest(), TIMEOUT_SECONDS)
        return status.leader == status.header.member_id

    def close(self):
        self.etcd.close()


class Registers(Member):
    def read(self, key):
        value, _ = self.etcd.get(key)
        return value and int(value)

    def write(self, key, value):
        self.etcd.put(key, str(value))
