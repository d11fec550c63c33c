"""Find the class that `Service.operator` names."""

from typing import Final

from simharness.services.guest.operators.etcd_operator import EtcdClusterOperator, EtcdOperator, EtcdOperatorWithMembers
from simharness.services.guest.operators.mongodb_operator import MongoOperator
from simharness.services.guest.operators.nats_operator import NatsOperator

OPERATORS: Final[dict[str, type]] = {
    each.__name__: each
    for each in (EtcdOperator, EtcdClusterOperator, EtcdOperatorWithMembers, MongoOperator, NatsOperator)
}
