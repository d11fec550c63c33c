"""TCP and UDP between stacks, over links that lose, duplicate and reorder packets."""

import errno
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.processes.net.names import ANY, HostNames
from simharness.processes.net.segments import TCP, Segment, decode, encode
from simharness.processes.net.stack import Stack
from simharness.processes.net.stream import BUFFER, Connection, Endpoint, TcpState
from simharness.processes.net.tcp_options import TcpOptions
from tests.processes.net.links import MILLISECOND, SECOND, Link, Sender, drain

PERCENT = st.integers(0, 30)

MAX_SILENCE_NS = 30 * SECOND
"""TCP rightly gives up if all its retries are lost. At 30 % loss, that ends one handshake in a hundred.

The last retry of a handshake follows 32 s of silence, and that of data follows 120 s. This limit lets both through.
"""


def exchange(link: Link, there: bytes, back: bytes, options: TcpOptions | None = None) -> tuple[bytes, bytes]:
    """Send one text each way over one connection, both at once; return what arrived."""
    client, server = link.join()
    client.options = server.options = options or TcpOptions()
    stacks = link.stacks
    senders = [Sender(stacks["a"], client, there), Sender(stacks["b"], server, back)]
    arrived, returned = bytearray(), bytearray()
    while not (client.fin_received and server.fin_received and not client.unread and not server.unread):
        for sender in senders:
            sender.go_on()
        drain(stacks["b"], server, arrived)
        drain(stacks["a"], client, returned)
        assert link.step()
        assert link.carried < 50_000, "no progress"
        assert (client.error, server.error) == (0, 0)
    return bytes(arrived), bytes(returned)


def test_three_megabytes_arrive_over_a_bad_link() -> None:
    """20 % of the packets are lost and 10 % overtaken, and each byte arrives in its place."""
    data = Random(1).randbytes(3_000_000)  # noqa: S311 - test data
    link = Link("a", "b", seed=1, loss=20, reordering=10)
    assert exchange(link, data, b"") == (data, b"")


@given(
    seed=st.integers(0, 10**6),
    loss=PERCENT,
    reordering=PERCENT,
    duplication=PERCENT,
    there=st.integers(0, 400_000),
    back=st.integers(0, 400_000),
    options=st.builds(
        TcpOptions,
        send_buffer=st.sampled_from((0, 4_608)),
        receive_buffer=st.sampled_from((0, 2_304, 20_000)),
        max_segment=st.sampled_from((0, 536)),
        no_delay=st.booleans(),
        keeps_alive=st.booleans(),
        keepalive_idle_ns=st.just(SECOND),
        keepalive_probes=st.just(127),
        keepalive_interval_ns=st.just(SECOND),
        user_timeout_ns=st.just(0),
    ),
)
@settings(max_examples=40)
@pytest.mark.slow
def test_each_byte_arrives_in_its_place(
    seed: int, loss: int, reordering: int, duplication: int, there: int, back: int, options: TcpOptions
) -> None:
    """Both directions of a connection, whatever the options say, over any link that delivers a retry in time."""
    texts = Random(seed).randbytes(there), Random(seed + 1).randbytes(back)  # noqa: S311 - test data
    link = Link(
        "a", "b", seed=seed, loss=loss, reordering=reordering, duplication=duplication, max_silence_ns=MAX_SILENCE_NS
    )
    assert exchange(link, *texts, options) == texts


@pytest.mark.parametrize(("seed", "loss", "duplication"), [(34748, 25, 14), (0, 100, 0)])
def test_a_late_retry_saves_the_connection(seed: int, loss: int, duplication: int) -> None:
    """Without the limit on silence, both links lose a packet in every round of the handshake."""
    link = Link("a", "b", seed=seed, loss=loss, duplication=duplication, max_silence_ns=MAX_SILENCE_NS)
    assert exchange(link, bytes(5_000), b"back") == (bytes(5_000), b"back")


@pytest.mark.parametrize("seed", range(5))
def test_a_fast_retransmit_stays_within_a_small_window(seed: int) -> None:
    """If it had data that was never sent, the acknowledgement would be ignored for ever."""
    link, options = Link("a", "b", seed=seed, reordering=30, duplication=30), TcpOptions(4_608, 2_304, 536)
    assert exchange(link, bytes(60_000), b"", options) == (bytes(60_000), b"")


def test_the_same_link_gives_the_same_packets() -> None:
    """Nothing but the arguments decides what is sent and when."""
    runs = [Link("a", "b", seed=3, loss=20, reordering=20, duplication=5) for _ in range(2)]
    for run in runs:
        exchange(run, bytes(200_000), bytes(100_000))
    assert (runs[0].carried, runs[0].now_ns) == (runs[1].carried, runs[1].now_ns)


def test_a_closed_port_refuses() -> None:
    """The answer to a request is a reset, which is ECONNREFUSED."""
    link = Link("a", "b")
    connection = link.connect()
    link.run()
    assert connection.take_error() == errno.ECONNREFUSED
    assert link.now_ns == 20 * MILLISECOND


def test_connecting_gives_up_after_127_seconds() -> None:
    """Seven requests, as Linux sends them."""
    link = Link("a", "b", loss=100)
    connection = link.connect()
    link.run()
    assert connection.take_error() == errno.ETIMEDOUT
    assert (link.now_ns, link.carried) == (127 * SECOND, 7)


def test_a_partition_stalls_and_then_times_out() -> None:
    """Written data is sent 16 times over about 15 minutes."""
    link = Link("a", "b")
    client, server = link.join()
    link.run()
    link.loss = 100
    client.write(b"lost")
    link.stacks["a"].update(client)
    link.run()
    assert client.take_error() == errno.ETIMEDOUT
    assert 900 * SECOND < link.now_ns < 1000 * SECOND
    assert (server.unread, server.error) == (0, 0)


def test_a_short_partition_is_a_delay() -> None:
    """Data written during the partition arrives after it."""
    link = Link("a", "b")
    client, server = link.join()
    link.loss = 100
    client.write(b"late")
    link.stacks["a"].update(client)
    link.run(lambda: link.now_ns > 10 * SECOND)
    link.loss = 0
    link.run(lambda: server.unread)
    assert server.read(10) == b"late"


def test_a_restarted_machine_resets_at_the_next_segment() -> None:
    """Silence until something is sent, then ECONNRESET."""
    link = Link("a", "b")
    client, _ = link.join()
    link.run()
    link.restart("b")
    link.run()
    assert client.state is TcpState.OPEN
    client.write(b"anybody there?")
    link.stacks["a"].update(client)
    link.run()
    assert client.take_error() == errno.ECONNRESET


def test_a_restarted_client_can_take_its_old_port() -> None:
    """The server still has the connection of the client's earlier life: it is reset, and the new one opens."""
    link = Link("a", "b")
    client, server = link.join()
    link.run()
    link.restart("a")
    again = link.stacks["a"].connect(client.local, client.remote)
    link.run(lambda: again.state is TcpState.OPEN)
    assert server.take_error() == errno.ECONNRESET
    assert link.now_ns < SECOND


@pytest.mark.parametrize(("unread", "error"), [(b"", 0), (b"unread", errno.ECONNRESET)])
def test_the_end_of_a_process_closes_its_connections(unread: bytes, error: int) -> None:
    """The other side sees the end of the stream, or a reset if data was left; a new connection is refused."""
    link = Link("a", "b")
    client, server = link.join()
    client.write(unread)
    link.stacks["a"].update(client)
    link.run()
    link.stacks["b"].process_ended()
    link.run()
    assert (client.fin_received, client.take_error()) == (not error, error)
    refused = link.connect()
    link.run()
    assert refused.take_error() == errno.ECONNREFUSED
    assert server.state is (TcpState.CLOSED if error else TcpState.OPEN)


def test_half_of_a_connection_can_be_closed() -> None:
    """The server can still write after the client has ended its side."""
    link = Link("a", "b")
    client, server = link.join()
    client.write(b"question")
    client.finish()
    link.stacks["a"].update(client)
    link.run(lambda: server.fin_received)
    assert server.read(100) == b"question"
    server.write(b"answer")
    server.close()
    link.stacks["b"].update(server)
    link.run()
    assert (client.read(100), client.fin_received, client.error) == (b"answer", True, 0)


def test_a_full_receiver_stops_the_sender_until_it_reads() -> None:
    """The window closes, probes keep the connection alive, and reading opens it again, even if that news is lost."""
    link = Link("a", "b")
    client, server = link.join()
    sender = Sender(link.stacks["a"], client, bytes(BUFFER * 2 + 1000))
    link.run(lambda: sender.go_on() or link.now_ns > 3600 * SECOND)
    assert (server.unread, client.error) == (BUFFER, 0)
    link.loss, arrived = 100, bytearray()
    drain(link.stacks["b"], server, arrived)
    link.collect()
    link.loss = 0
    link.run(lambda: sender.go_on() or drain(link.stacks["b"], server, arrived) or server.fin_received)
    assert len(arrived) == BUFFER * 2 + 1000


def test_writes_of_one_turn_share_a_segment() -> None:
    """One packet goes out for three writes, and carries the acknowledgement of what came in."""
    link = Link("a", "b")
    client, server = link.join()
    link.run()
    client.write(b"ping")
    link.stacks["a"].update(client)
    link.run(lambda: server.unread == 4)
    for _ in range(3):
        server.write(b"pong")
        link.stacks["b"].update(server)
    packets = link.stacks["b"].take_outgoing()
    assert [target for target, _ in packets] == ["a"]
    segment = decode(packets[0][1])
    assert isinstance(segment, Segment)
    assert segment.data == b"pong" * 3


def test_datagrams_reach_the_bound_port_or_nothing() -> None:
    """A datagram is one packet with 28 bytes of headers; nothing tells the sender of a closed port."""
    link = Link("a", "b")
    stacks = link.stacks
    here, there = (stacks[peer].open_port(Endpoint(ANY, 53)) for peer in "ab")
    stacks["a"].send(here.local, b"hello", Endpoint(stacks["b"].address, 53), {})
    stacks["a"].send(here.local, b"hello", Endpoint(stacks["b"].address, 54), {})
    stacks["a"].send(here.local, b"myself", Endpoint("127.0.0.1", 53), {})
    link.run()
    assert [(got.data, got.source) for got in there.waiting] == [(b"hello", Endpoint(stacks["a"].address, 53))]
    assert [(got.data, got.source) for got in here.waiting] == [(b"myself", Endpoint("127.0.0.1", 53))]
    assert link.carried == 2


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_cork_holds_a_small_write_back(is_removed: bool) -> None:
    """The data goes when the cork is removed, or after a timeout."""
    link = Link("a", "b")
    near, far = link.join()
    near.options = TcpOptions(is_corked=True)
    near.write(b"x")
    assert near.take_segments(link.now_ns) == []
    near.options = TcpOptions(is_corked=not is_removed)
    link.stacks["a"].update(near)
    start_ns = link.now_ns
    link.run(lambda: far.unread)
    assert (far.unread, link.now_ns - start_ns < 200_000_000) == (1, is_removed)


@pytest.mark.parametrize("no_delay", [False, True])
def test_small_writes_wait_for_an_acknowledgement(no_delay: bool) -> None:
    """Nagle's algorithm joins the writes that follow a small segment, unless TCP_NODELAY is set."""
    link = Link("a", "b")
    near, far = link.join()
    near.options = TcpOptions(no_delay=no_delay)
    for _ in range(3):
        near.write(b"x")
        link.stacks["a"].update(near)
        link.collect()
    link.run(lambda: far.unread)
    assert far.unread == (3 if no_delay else 1)
    link.run()
    assert far.unread == 3


@pytest.mark.parametrize(
    ("options", "receivers"),
    [
        ({}, "ab"),
        ({"IP_MULTICAST_LOOP": 0}, "b"),
        ({"IP_MULTICAST_TTL": 0}, "a"),
        ({"IP_MULTICAST_IF": b"\x7f\0\0\1"}, ""),
    ],
)
def test_multicast_reaches_the_members(options: dict[str, int | bytes], receivers: str) -> None:
    """`c` has joined another group, and `d` has left."""
    link = Link(*"abcd")
    ports = {peer: stack.open_port(Endpoint(ANY, 53)) for peer, stack in link.stacks.items()}
    for peer, stack in link.stacks.items():
        stack.groups.change(ports[peer], bytes([239, 0, 0, peer == "c", 0, 0, 0, 0]), joins=True)
    link.stacks["d"].groups.leave_all(ports["d"])
    link.stacks["a"].send(ports["a"].local, b"x", Endpoint("239.0.0.0", 53), options)
    link.run()
    assert "".join(peer for peer, port in ports.items() if port.waiting) == receivers


def test_loopback_takes_no_time_and_no_packets() -> None:
    """Both ends of a connection on one machine."""
    stack = Stack("a", ["a", "b"])
    listener = stack.listen(Endpoint("127.0.0.1", 80), 5)
    near: Connection = stack.connect(Endpoint(ANY, 4000), Endpoint("127.0.0.1", 80))
    far = listener.waiting.popleft()
    near.write(bytes(100_000))
    stack.update(near)
    assert far.unread == 100_000
    near.close()
    stack.update(near)
    assert far.fin_received
    assert (stack.take_outgoing(), stack.next_timer_ns()) == ([], None)


def test_no_machine_has_the_address() -> None:
    """Connecting and sending fail at once."""
    stack = Stack("a", ["a"])
    with pytest.raises(OSError, match="unreachable") as caught:
        stack.connect(Endpoint(ANY, 4000), Endpoint("192.0.2.1", 80))
    assert caught.value.errno == errno.ENETUNREACH


@given(st.sets(st.text("abcdef-0123", min_size=1, max_size=8), min_size=1, max_size=40), st.data())
def test_removing_a_peer_moves_no_other(peers: set[str], data: st.DataObject) -> None:
    """An address follows from the name alone."""
    gone = data.draw(st.sampled_from(sorted(peers)))
    before, after = HostNames(peers).address_of, HostNames(peers - {gone}).address_of
    assert after == {peer: address for peer, address in before.items() if peer != gone}
    assert len(set(before.values())) == len(before)


@given(
    st.builds(
        Segment,
        source_port=st.integers(0, 65_535),
        target_port=st.integers(0, 65_535),
        sequence=st.integers(0, 2**32 - 1),
        acknowledgement=st.integers(0, 2**32 - 1),
        flags=st.integers(0, 31),
        window=st.integers(0, 2**16 - 1).map(lambda units: units * 128),
        data=st.binary(max_size=100),
        padding=st.integers(0, 63),
    )
)
def test_decoding_inverts_encoding(segment: Segment) -> None:
    """The tag stands first."""
    packet = encode(segment)
    assert packet.startswith(TCP.encode())
    assert decode(packet) == segment
