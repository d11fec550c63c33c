"""The undo log does not read the holes of a file, and still restores all of it."""

import os
import sys
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.processes.disk.power_loss import Inode

SIZE = 3 << 20
OFFSETS = st.integers(0, SIZE - 1)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="disk faults need Linux")
@settings(max_examples=15)
@given(written=st.lists(OFFSETS, max_size=3), new_size=OFFSETS, is_preallocated=st.booleans())
def test_a_power_loss_undoes_the_truncation_of_a_sparse_file(written, new_size, is_preallocated) -> None:
    with tempfile.NamedTemporaryFile() as file:
        path = Path(file.name)
        os.truncate(path, SIZE)
        if is_preallocated:
            os.posix_fallocate(file.fileno(), 0, SIZE)
        durable = bytearray(SIZE)
        for offset in written:
            os.pwrite(file.fileno(), b"x", offset)
            durable[offset] = ord("x")
        inode = Inode(path.stat())
        inode.before_resize(path, new_size)
        os.truncate(path, new_size)
        inode.lose_power(path, kept_ppm=0)
        is_restored = path.read_bytes() == durable  # a difference would take pytest long to print
    assert is_restored
