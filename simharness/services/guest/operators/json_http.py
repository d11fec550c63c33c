"""Request JSON from a server, over one connection."""

import json
from typing import Any, Final

TIMEOUT_SECONDS: Final = 4


class JsonHttp:
    """A connection that stays open. After an `OSError`, the workload replaces the operator that owns it."""

    def __init__(self, host: str, port: int) -> None:
        from http.client import HTTPConnection  # noqa: PLC0415  # slow, and the peer of each test imports presets

        self._connection = HTTPConnection(host, port, timeout=TIMEOUT_SECONDS)
        self._connection.connect()

    def request(self, path: str, body: object = None) -> tuple[int, Any]:
        """Send a GET, or a POST if there is a body. Return the status, and the reply if it is a JSON object, or else {}."""
        self._connection.request(
            "GET" if body is None else "POST", path, None if body is None else json.dumps(body).encode()
        )
        response = self._connection.getresponse()
        text = response.read()
        return response.status, json.loads(text) if text.startswith(b"{") else {}

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()
