"""`--swim-profile` and `--swim-defect`: set the profile and the defects of every SWIM peer of a run (ruling K1)."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from simharness.contracts.host import KindRegistry, PeerFacts
from simharness.contracts.scenario import Scenario
from simharness.core.errors import Problem, RefusedError

_OPTIONS: Final = {"profile": "--swim-profile", "defects": "--swim-defect"}
_PLAIN: Final = {"probe_interval_ns": 1, "probe_timeout_ns": 1, "suspicion_timeout_ns": 2}


class SwimOptions(NamedTuple):
    """The options. They also apply to SWIM nodes that other host kinds embed."""

    profile: str | None = None
    defects: tuple[str, ...] = ()

    def check(self, kinds: KindRegistry) -> None:
        """Validate the options with a table that has no other mistakes.

        Raises:
            RefusedError: If the profile or a defect is unknown. The message lists the valid choices.
        """
        if self == SwimOptions():
            return
        kind = kinds.get("swim")
        assert kind is not None
        facts = PeerFacts(id="a", initial_state="alive", tick_period_ns=1, peer_ids=("a",))
        problems = [
            Problem("(command line)", _OPTIONS[field.removeprefix("kind_config.").partition("[")[0]], rule)
            for field, rule in kind.validate(self.reconfigure("swim", _PLAIN), facts).complaints
        ]
        if problems:
            raise RefusedError(problems)

    def reconfigure(self, kind: str, raw: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a peer's raw `kind_config` with the options in it. Whatever is malformed is left to the kind's validation."""
        if isinstance(raw.get("node"), Mapping):
            return {**raw, "node": self.reconfigure("swim", raw["node"])}
        if kind != "swim":
            return raw
        profile = {} if self.profile is None else {"profile": self.profile}
        named = raw.get("defects", [])
        if not self.defects or not isinstance(named, list):
            return {**raw, **profile}
        return {**raw, **profile, "defects": [*named, *(name for name in self.defects if name not in named)]}

    def refuse_if_unused(self, scenarios: Iterable[Scenario]) -> None:
        """Refuse options that apply to no peer of the run: they would have no effect.

        Raises:
            RefusedError: If options were given and no scenario has a SWIM peer.
        """
        peers = (peer for scenario in scenarios for peer in scenario.peers)
        if self != SwimOptions() and not any(peer.kind == "swim" or peer.kind_config.get("node") for peer in peers):
            option = _OPTIONS["profile" if self.profile is not None else "defects"]
            raise RefusedError([Problem("(command line)", option, "no scenario here has a swim peer")])
