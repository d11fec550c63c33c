"""Datagrams that are not of the run: dropped, counted, and without effect."""

import socket
from pathlib import Path

import pytest

from simharness.live import coordinator
from simharness.live.datagrams import Envelope, sign, verify
from simharness.live.run import run_live
from tests.live.support import MESH, head, loaded, swim

OTHER_RUN = sign(Envelope(0, 1, 0, 0).pack(b"\x00\x00\x00\x04ping{}"), b"other")
FOREIGN = (b"", b"\xff" * 30, bytes(60_000), OTHER_RUN, OTHER_RUN[:-1], OTHER_RUN + b"\0", OTHER_RUN[:16])


@pytest.mark.slow
def test_foreign_datagrams_are_dropped_and_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Wrong sizes, and frames of another run, whole or cut."""
    addresses = []

    def bound_sockets(address: str, vertices: list[str]) -> dict[str, socket.socket]:
        sockets = bind(address, vertices)
        addresses.extend(bound.getsockname() for bound in sockets.values())
        return sockets

    def send(now_ns: int) -> None:
        while now_ns and addresses:
            address = addresses.pop()
            for datagram in FOREIGN:
                sender.sendto(datagram, address)

    bind = coordinator.bound_sockets
    monkeypatch.setattr(coordinator, "bound_sockets", bound_sockets)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        result = run_live(loaded(tmp_path, head(1_000), swim("a"), swim("b"), MESH), tmp_path / "out", watch=send)
    assert result.termination.reason == "duration"
    assert result.foreign_datagrams == 2 * len(FOREIGN)


def test_a_seal_holds_for_one_key_and_every_byte() -> None:
    """A datagram that was changed, cut or sealed with another key is none of the run."""
    whole = sign(b"frame", b"key")
    assert verify(whole, b"key") == b"frame"
    assert verify(whole, b"other") is None
    for place in range(len(whole)):
        assert verify(whole[:place], b"key") is None
        assert verify(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :], b"key") is None
