"""The names of the fault kinds, for `faults` and `World.faults`. `model.mutations` has the class of each."""

from typing import Final

PARTITION: Final = "partition"
"""Cut the network between two groups of peers, in both directions. See `mutations.Partition`.

Example:
    >>> faults = sim.faults(sim.PARTITION, sim.HEAL)
"""
HEAL: Final = "heal"
"""End all partitions and one-way cuts. Without it, a cut lasts until the quiet phase. See `mutations.Heal`.

Example:
    >>> faults = sim.faults(sim.PARTITION, sim.ONE_WAY_CUT, sim.HEAL)
"""
LATENCY_SPIKE: Final = "latency_spike"
"""Multiply the latency of some links for a while. See `mutations.LatencySpike`.

Example:
    >>> up_to_50_times = sim.faults(sim.LATENCY_SPIKE, factor_x100=sim.ints(200, 5_000))
"""
LOSS_BURST: Final = "loss_burst"
"""Drop messages on some links for a while. See `mutations.LossBurst`.

Example:
    >>> half_are_lost = sim.faults(sim.LOSS_BURST, loss_ppm=500_000)
"""
RELAY_BUFFER: Final = "relay_buffer"
"""Give the messages on some links a minimum delay for a while. See `mutations.RelayBuffer`.

Example:
    >>> faults = sim.faults(sim.RELAY_BUFFER, floor_ms=sim.ints(500, 5_000))
"""
PEER_KILL: Final = "peer_kill"
"""Power off a machine, losing its unsynced data. See `mutations.PeerKill`.

Example:
    >>> crash_stop = sim.faults(sim.PEER_KILL, peers=[SERVER])
"""
PEER_RESURRECT: Final = "peer_resurrect"
"""Restart a killed peer. See `mutations.PeerResurrect`.

Example:
    >>> faults = sim.faults(sim.PEER_KILL, sim.PEER_RESURRECT, preserve_state=st.just(False))
"""
WORKER_EXIT: Final = "worker_exit"
"""Tell a host that its worker process exited. The host kind must accept this fault. See `mutations.WorkerExit`.

Example:
    >>> faults = sim.faults(sim.WORKER_EXIT, peers=["b", "c"])
"""
RELAY_KILL: Final = "relay_kill"
"""Stop a relay. It loses the messages in its queues. See `mutations.RelayKill`.

Example:
    >>> relay_stays_down = sim.faults(sim.RELAY_KILL)
"""
RELAY_BOOT: Final = "relay_boot"
"""Restart a stopped relay. See `mutations.RelayBoot`.

Example:
    >>> relay_outages = sim.faults(sim.RELAY_KILL, sim.RELAY_BOOT)
"""
RELAY_CAPACITY_CHANGE: Final = "relay_capacity_change"
"""Change the bandwidth or the queue size of a relay. See `mutations.RelayCapacityChange`.

Example:
    >>> faults = sim.faults(sim.RELAY_CAPACITY_CHANGE, queue_bytes=sim.ints(100, 2_000))
"""
RELAY_PEER_CONN_DOWN: Final = "relay_peer_conn_down"
"""Make a relay refuse the messages from one peer to another for a while. See `mutations.RelayPeerConnDown`.

Example:
    >>> faults = sim.faults(sim.RELAY_PEER_CONN_DOWN, duration_ms=sim.ints(1_000, 9_000))
"""
PEER_PAUSE: Final = "peer_pause"
"""Freeze a process for a while, as a long garbage collection does. See `mutations.PeerPause`.

Example:
    >>> longer_than_a_lease = sim.faults(sim.PEER_PAUSE, duration_ms=sim.ints(2_000, 9_000))
"""
PEER_SLOW: Final = "peer_slow"
"""Slow down a peer's local work for a while. The host kind must accept this fault. See `mutations.PeerSlow`.

Example:
    >>> ten_times_slower = sim.faults(sim.PEER_SLOW, factor_x100=1_000)
"""
STALL: Final = "stall"
"""Suspend a program's threads mid-execution to find races. See `mutations.Stall`.

Example:
    >>> faults = sim.faults(sim.STALL, stall_ms=500, stall_ppm=100_000)
"""
PROCESS_EXIT: Final = "process_exit"
"""Kill a program's process while its machine keeps running. See `mutations.ProcessExit`.

Example:
    >>> faults = sim.faults(sim.PROCESS_EXIT, sim.PEER_RESURRECT)
"""
PROCESS_SIGNAL: Final = "process_signal"
"""Send SIGTERM to a program, to test its graceful shutdown. See `mutations.ProcessSignal`.

Example:
    >>> deployments = sim.faults(sim.PROCESS_SIGNAL, sim.PEER_RESURRECT)
"""
CLOCK_OFFSET: Final = "clock_offset"
"""Set a peer's wall clock forward or back. See `mutations.ClockOffset`.

Example:
    >>> faults = sim.faults(sim.CLOCK_OFFSET, offset_ms=sim.ints(-500, 500))
"""
CLOCK_DRIFT: Final = "clock_drift"
"""Make a peer's wall clock run fast or slow. See `mutations.ClockDrift`.

Example:
    >>> one_percent = sim.faults(sim.CLOCK_DRIFT, drift_ppm=sim.ints(-10_000, 10_000))
"""
DUPLICATE_BURST: Final = "duplicate_burst"
"""Deliver messages on some links twice for a while. See `mutations.DuplicateBurst`.

Example:
    >>> all_arrive_twice = sim.faults(sim.DUPLICATE_BURST, duplicate_ppm=1_000_000)
"""
BANDWIDTH_DROP: Final = "bandwidth_drop"
"""Divide the bandwidth of some links for a while. See `mutations.BandwidthDrop`.

Example:
    >>> one_percent_left = sim.faults(sim.BANDWIDTH_DROP, factor_x100=10_000)
"""
ONE_WAY_CUT: Final = "one_way_cut"
"""Cut the network between two groups of peers, in one direction. See `mutations.OneWayCut`.

Example:
    >>> faults = sim.faults(sim.ONE_WAY_CUT, sim.HEAL)
"""
RESTART: Final = "restart"
"""Power-cycle one machine, or all machines in turn. Only synced data survives. See `mutations.Restart`.

Example:
    >>> faults = sim.faults(sim.RESTART, peers=[SERVER], down_ms=sim.ints(10, 500))
"""
DISK_CRASH: Final = "disk_crash"
"""Cut a peer's power between two disk operations. See `mutations.DiskCrash`.

Example:
    >>> torn_writes = sim.faults(sim.DISK_CRASH, kept_ppm=500_000)
"""
DISK_FULL: Final = "disk_full"
"""Refuse all writes to a peer's disk for a while. See `mutations.DiskFull`.

Example:
    >>> faults = sim.faults(sim.DISK_FULL, peers=[SERVER], duration_ms=3_000)
"""
DISK_SYNC_FAILURE: Final = "disk_sync_failure"
"""Fail all syncs on a peer's disk for a while. See `mutations.DiskSyncFailure`.

Example:
    >>> faults = sim.faults(sim.DISK_SYNC_FAILURE, sim.RESTART)  # a restart shows the loss
"""
MESSAGE_LOSS: Final = "message_loss"
"""Drop one message kind for a while. See `mutations.MessageLoss`.

Example:
    >>> faults = sim.faults(sim.MESSAGE_LOSS, duration_ms=sim.ints(100, 2_000))
"""
MESSAGE_DELAY: Final = "message_delay"
"""Delay one message kind for a while, so that other messages overtake it. See `mutations.MessageDelay`.

Example:
    >>> stale_messages = sim.faults(sim.MESSAGE_DELAY, sim.RESTART)
"""
CONNECTION_RESET: Final = "connection_reset"
"""Reset one of a program's TCP connections. See `mutations.ConnectionReset`.

Example:
    >>> oldest_connection = sim.faults(sim.CONNECTION_RESET, connection=0)
"""
CONNECTION_DROP: Final = "connection_drop"
"""Drop all packets on one of a program's TCP connections for a while. See `mutations.ConnectionDrop`.

Example:
    >>> longer_than_a_timeout = sim.faults(sim.CONNECTION_DROP, duration_ms=30_000)
"""
DNS_FAILURE: Final = "dns_failure"
"""Fail a program's DNS lookups for a while. See `mutations.DnsFailure`.

Example:
    >>> faults = sim.faults(sim.DNS_FAILURE, sim.CONNECTION_RESET)  # to reconnect, it looks up
"""
DNS_DELAY: Final = "dns_delay"
"""Delay a program's DNS lookups for a while. See `mutations.DnsDelay`.

Example:
    >>> faults = sim.faults(sim.DNS_DELAY, duration_ms=sim.ints(1_000, 5_000))
"""
