"""`os._exit` raises only in the code of a host. Other threads and forked children still end their process."""

import os
import subprocess
import sys

import pytest

from simharness.support.process_state import side_effects_limited
from tests.cli.support import environment

_SCRIPT = """
import os, sys, threading
from simharness.support.process_state import side_effects_limited
with side_effects_limited():
    {code}
"""
_THREAD = "thread = threading.Thread(target=os._exit, args=(7,)); thread.start(); thread.join()"
_FORK = """
    try: child = os.fork() or os._exit(7)
    except SystemExit: sys.exit(9)
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_the_real_function_is_restored() -> None:
    real = os._exit
    with pytest.raises(SystemExit, match="3"), side_effects_limited():
        os._exit(3)
    assert os._exit is real


@pytest.mark.parametrize("code", [_THREAD, _FORK], ids=["thread", "fork"])
def test_others_end_their_process(code: str) -> None:
    assert (
        subprocess.run([sys.executable, "-c", _SCRIPT.format(code=code)], env=environment(), check=False).returncode
        == 7
    )
