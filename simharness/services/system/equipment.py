"""What a preset brings to a workload of which it is the subject: its thresholds, and the name of its operator class."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from simharness.services.system.definitions import Service
from simharness.services.system.settings import Threshold


def _with_words(service: Service, *words: str) -> Service:
    assert not callable(service.command)  # a threshold gets the service of one replica
    return replace(service, command=(*service.command, *words))


def _adding(*words: str) -> Callable[[Service, object], Service]:
    """Return a function that appends words, with the value in place of `{}`."""
    return lambda service, value: _with_words(service, *[word.format(value) for word in words])


# --- etcd ----------------------------------------------------------------------------------------------------------

_ETCD_CLUSTER_FLAGS: Final = ("--initial-cluster", "--initial-cluster-state", "--discovery", "--discovery-srv")
_ETCD_CONFIG: Final = ("--config-file", "ETCD_CONFIG_FILE")


def _etcd_threshold(flags: Sequence[str], values: Sequence[int]) -> Threshold[Service]:
    """Set the first flag through its variable, which a version without that flag ignores. The others are its newer names."""
    variables = [f"ETCD_{flag.removeprefix('--').replace('-', '_').upper()}" for flag in flags]

    def apply(service: Service, value: object) -> Service:
        return replace(service, env={**service.env, variables[0]: str(value)})

    short_flags = [flag.removeprefix("-") for flag in flags]  # Go accepts one dash too
    return Threshold(variables[0], values, apply, (*flags, *short_flags, *variables, *_ETCD_CONFIG))


_ETCD_THRESHOLDS: Final = (
    _etcd_threshold(["--snapshot-count"], (100, 10, 1)),
    _etcd_threshold(["--experimental-compaction-batch-limit", "--compaction-batch-limit"], (2, 1, 1)),
)


def equip_etcd(service: Service, flags: Sequence[str]) -> Service:
    """Add the operator and the thresholds. Members are replaced only if the preset has formed the cluster."""
    service = replace(service, thresholds=_ETCD_THRESHOLDS)
    if service.replicas == 1:
        return replace(service, operator="EtcdOperator")
    names = {*[f"--{str(flag).lstrip('-').partition('=')[0]}" for flag in flags], *service.env}
    if not names.isdisjoint((*_ETCD_CLUSTER_FLAGS, *_ETCD_CONFIG, "ETCD_INITIAL_CLUSTER_STATE")):
        return replace(service, operator="EtcdClusterOperator")
    rejoin_env = {"ETCD_INITIAL_CLUSTER_STATE": "existing", **(service.rejoin_env or {})}
    return replace(service, operator="EtcdOperatorWithMembers", rejoin_env=rejoin_env)


# --- NATS ----------------------------------------------------------------------------------------------------------

NATS_MONITORING_PORT: Final = 8222
_NATS_PORT_FLAGS: Final = ("-m", "--m", "-http_port", "--http_port", "-ms", "--ms", "-https_port", "--https_port")
_NATS_CONFIG_FLAGS: Final = ("-c", "--c", "-config", "--config")
_NATS_JETSTREAM_FLAGS: Final = ("-js", "--js", "-jetstream", "--jetstream")
_NATS_FILE: Final = "thresholds.conf"


def _with_catch_up_limit(service: Service, limit: object) -> Service:
    script = f"# write {_NATS_FILE}\necho 'jetstream {{ max_outstanding_catchup: {limit} }}' > {_NATS_FILE}"
    return _with_words(replace(service, setup=(*service.setup, ("sh", "-c", script))), f"--config={_NATS_FILE}")


_NATS_THRESHOLDS: Final = (
    Threshold(
        "--http_port",
        [NATS_MONITORING_PORT],
        _adding("--http_port={}"),
        (*_NATS_PORT_FLAGS, *_NATS_CONFIG_FLAGS),
        is_always_set=True,
    ),
    Threshold("max_outstanding_catchup", (4096, 256), _with_catch_up_limit, _NATS_CONFIG_FLAGS),
)


def equip_nats(service: Service, flags: Sequence[str]) -> Service:
    """Add the operator and the thresholds to a JetStream cluster."""
    if service.replicas == 1 or not any(flag in _NATS_JETSTREAM_FLAGS for flag in flags):
        return service
    return replace(service, operator="NatsOperator", thresholds=_NATS_THRESHOLDS)


# --- MongoDB -------------------------------------------------------------------------------------------------------


def equip_mongodb(service: Service, flags: Sequence[str]) -> Service:
    """Add the operator of a replica set, and the thresholds that the user's flags do not mention."""
    values = {"syncdelay": (5, 1), "replBatchLimitOperations": (10, 1), "bgSyncOplogFetcherBatchSize": (10, 1)}
    thresholds = [
        Threshold(name, values[name], _adding("--setParameter", f"{name}={{}}"), ("--config", "-f"))
        for name in values
        if not any(name in str(flag) for flag in flags)
    ]
    return replace(service, operator="MongoOperator", thresholds=tuple(thresholds))
