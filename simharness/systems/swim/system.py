"""Register SWIM's host kinds, assertions, checks, properties and commands with simharness.

The plugin registry reads `SYSTEM`. Code is named by `module:attribute` or `file:class` strings, so
that it is imported only when it is used.
"""

from typing import Final

from simharness.extension import Option, Plugin, Subcommand
from simharness.simulator.plugins.registry import LIBRARY

SYSTEM: Final = Plugin(
    kinds={"stage": "simharness.systems.swim.stage.kind:KIND", "swim": "simharness.systems.swim.kind:KIND"},
    assertions={
        "all_alive_at": "simharness.systems.swim.assertions:AllAliveAt",
        "all_alive_throughout": "simharness.systems.swim.assertions:AllAliveThroughout",
        "convergence_after": "simharness.systems.swim.assertions:ConvergenceAfter",
        "dead_peer_resurrects_within": "simharness.systems.swim.assertions:DeadPeerResurrectsWithin",
        "name_resolves_within": "simharness.systems.swim.assertions:NameResolvesWithin",
        "no_dead_when_probes_ok": "simharness.systems.swim.assertions:NoDeadWhenProbesOk",
        "no_flap_while_probes_ok": "simharness.systems.swim.assertions:NoFlapWhileProbesOk",
        "peer_detected_dead_within": "simharness.systems.swim.assertions:PeerDetectedDeadWithin",
        "self_incarnation_bounded": "simharness.systems.swim.assertions:SelfIncarnationBounded",
        "swim_rules_hold": "simharness.systems.swim.assertions:SwimRulesHold",
        "worker_alive_throughout": "simharness.systems.swim.assertions:WorkerAliveThroughout",
    },
    checks={
        "healthy_cluster": "simharness.systems.swim.checks:healthy_cluster",
        "incarnation_rules_hold": "simharness.systems.swim.assertions.incarnation_rules:IncarnationRulesHold",
        "join_sends_no_names_again": "simharness.systems.swim.assertions.traffic:join_sends_no_names_again",
        "know_each_other": "simharness.systems.swim.assertions.shared_state:KnowEachOther",
        "load_bounded": "simharness.systems.swim.assertions.load:LoadBounded",
        "no_member_exits": "simharness.systems.swim.assertions.exits:NoMemberExits",
        "no_new_accusation": "simharness.systems.swim.assertions.accusations:NoNewAccusation",
        "none_dead_throughout": "simharness.systems.swim.assertions.alive:NoneDeadThroughout",
        "only_dead_peers_declared_dead": "simharness.systems.swim.checks:only_dead_peers_declared_dead",
        "peer_stays_dead": "simharness.systems.swim.assertions.revival:PeerStaysDead",
        "traffic_settles": "simharness.systems.swim.protocol_checks:traffic_settles",
        "views_are_true": "simharness.systems.swim.assertions.true_views:ViewsAreTrue",
    },
    properties={
        "asymmetric_loss": f"{LIBRARY}/swim/test_battery.py:AsymmetricLoss",
        "cluster_operation": f"{LIBRARY}/swim/test_cluster_operation.py:ClusterOperation",
        "large_cluster_operation": f"{LIBRARY}/swim/test_cluster_operation.py:LargeClusterOperation",
        "confirmed_death": f"{LIBRARY}/swim/test_failure_detection.py:ConfirmedDeath",
        "joins": f"{LIBRARY}/swim/test_lifecycle.py:Joins",
        "names_by_gossip": f"{LIBRARY}/swim/test_lifecycle.py:NamesByGossip",
        "death_during_pauses": f"{LIBRARY}/swim/test_operations.py:DeathDuringPauses",
        "death_during_restarts": f"{LIBRARY}/swim/test_operations.py:DeathDuringRestarts",
        "demand_served": f"{LIBRARY}/swim/test_probes.py:DemandServed",
        "detection_time": f"{LIBRARY}/swim/test_failure_detection.py:DetectionTime",
        "gossip_flap": f"{LIBRARY}/swim/test_flap.py:GossipFlap",
        "gossip_flap_healthy": f"{LIBRARY}/swim/test_flap.py:GossipFlapHealthy",
        "gossip_flap_rules": f"{LIBRARY}/swim/test_flap.py:GossipFlapRules",
        "gossip_ends": f"{LIBRARY}/swim/test_operations.py:GossipEnds",
        "healthy_cluster": f"{LIBRARY}/swim/test_probes.py:HealthyCluster",
        "join_cost": f"{LIBRARY}/swim/test_liveness.py:JoinCost",
        "kill_detect": f"{LIBRARY}/swim/test_failure_detection.py:KillDetect",
        "lasting_fault": f"{LIBRARY}/swim/test_liveness.py:LastingFault",
        "mesh_under_faults": f"{LIBRARY}/swim/test_clusters.py:MeshUnderFaults",
        "mesh_under_short_faults": f"{LIBRARY}/swim/test_clusters.py:MeshUnderShortFaults",
        "message_size": f"{LIBRARY}/swim/test_clusters.py:MessageSize",
        "names_in_operation": f"{LIBRARY}/swim/test_operations.py:NamesInOperation",
        "outage_after_loss": f"{LIBRARY}/swim/test_operations.py:OutageAfterLoss",
        "outage_of_one": f"{LIBRARY}/swim/test_operations.py:OutageOfOne",
        "outage_settles": f"{LIBRARY}/swim/test_operations.py:OutageSettles",
        "short_faults": f"{LIBRARY}/swim/test_operations.py:ShortFaults",
        "partition_heal": f"{LIBRARY}/swim/test_recovery.py:PartitionHeal",
        "pause_excused": f"{LIBRARY}/swim/test_recovery.py:PauseExcused",
        "relay_conn_drop": f"{LIBRARY}/swim/test_battery.py:RelayConnDrop",
        "relay_hol": f"{LIBRARY}/swim/test_relay_hol.py:RelayHol",
        "restart_rejoin": f"{LIBRARY}/swim/test_recovery.py:RestartRejoin",
        "returning_peer": f"{LIBRARY}/swim/test_liveness.py:ReturningPeer",
        "rolling_upgrade": f"{LIBRARY}/swim/test_operations.py:RollingUpgrade",
        "slow_host": f"{LIBRARY}/swim/test_liveness.py:SlowHost",
        "slow_network": f"{LIBRARY}/swim/test_liveness.py:SlowNetwork",
        "small_relay_queue": f"{LIBRARY}/swim/test_liveness.py:SmallRelayQueue",
        "stage_death": f"{LIBRARY}/swim/test_stage_death.py:StageDeath",
    },
    bugs="simharness.systems.swim.planted_bugs:BUGS",
    options={
        "bug": Option({"swim": "bugs", "stage": "node.bugs"}, "simharness.systems.swim.config:Bug", is_list=True),
        "profile": Option({"swim": "profile", "stage": "node.profile"}, "simharness.systems.swim.config:PROFILES"),
        "rule_off": Option(
            {"swim": "rules_off", "stage": "node.rules_off"},
            "simharness.systems.swim.model.lockstep:RULES_OFF_CHOICES",
            is_list=True,
            warning="rules switched off",
        ),
    },
    commands={
        "swim": Subcommand(
            "simharness.systems.swim.commands.swim",
            "SWIM: calibrate, export and render runs",
            "0 done, 2 bad input; see each action for others",
        )
    },
)
