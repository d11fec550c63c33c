"""The decoder on the page about programs works as it is printed."""

from typing import Any

from tests.documents import block

PAGE = "docs/reference/programs.md"


def test_the_decoder_describes_its_format() -> None:
    scope: dict[str, Any] = {}
    exec(block(PAGE, "test", "decoder").text, scope)  # noqa: S102  # the page's own code
    assert [scope["describe"](data) for data in (b"\x07\x02", b"hello", b"")] == ["heartbeat 2", None, None]
