"""The node of docs/reference/hosts.md passes the conformance suite, as the page shows it."""

from tests.documents import block

_NAMES = {"__name__": __name__}
for _name in ("replicas", "conformance"):
    exec(block("docs/reference/hosts.md", "test", _name).text, _NAMES)  # noqa: S102  # the page's own code

TestReplica = _NAMES["TestReplica"]
