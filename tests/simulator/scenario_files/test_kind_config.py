"""The `Config` of a kind: the loader checks a `kind_config` against it, and fills in the defaults."""

from typing import Annotated, Any, Literal

import msgspec
import pytest

import simharness as sim
from simharness.simulator.scenario_files.kind_config import resolve_config

FACTS = sim.extension.PeerFacts(id="a", initial_state="ready", tick_period_ns=1, peer_ids=("a",))


class Shard(msgspec.Struct):
    first: int
    last: int | None = None


class Store(sim.extension.Kind):
    class Config(msgspec.Struct):
        target: str
        quorum: Annotated[int, msgspec.Meta(ge=1, le=9)] = 2
        offset_ppm: int = 0
        mode: Literal["sync", "async"] = "sync"
        shards: list[Shard] = []
        limits: dict[str, int] | None = None
        label: Annotated[str, msgspec.Meta(pattern="^[a-z]*$")] = ""
        backup: bool | Shard | None = None
        ratio: Annotated[list[int], msgspec.Meta(min_length=1, description="[a, b]")] | None = None

    def validate(self, config: Any, facts: Any) -> sim.extension.Validated:
        too_large = config["quorum"] > len(facts.peer_ids)
        return sim.extension.Validated(
            config, (sim.extension.ConfigError("kind_config.quorum", "too large"),) if too_large else ()
        )

    def new(self, context: Any) -> Any:
        raise NotImplementedError


def test_defaults_are_filled_in_and_none_is_left_out() -> None:
    """The result is what a scenario file can hold, and resolves to itself. The name of a field implies no bounds."""
    resolved = resolve_config(Store(), {"shards": [{"first": 1}], "offset_ppm": -5, "quorum": 1, "target": "x"}, FACTS)
    config = {"target": "x", "quorum": 1, "offset_ppm": -5, "mode": "sync", "shards": [{"first": 1}], "label": ""}
    assert resolved == (config, ()) == resolve_config(Store(), config, FACTS)


@pytest.mark.parametrize(
    ("table", "mistakes"),
    [
        ({"quorum": True}, [(".quorum", "must be an integer, not a boolean")]),
        ({"quorum": 10}, [(".quorum", "must be an integer from 1 to 9")]),
        ({"quorum": 2, "mod": 1}, [(".mod", "unknown field; write mode"), (".quorum", "too large")]),
        ({"mode": "asnyc"}, [(".mode", "unknown value; write async")]),
        ({"shards": [{"first": 1}, {}]}, [(".shards[1].first", "missing; this field is required")]),
        ({"shards": [3]}, [(".shards[0]", "must be a table, not an integer")]),
        ({"limits": {"a b": "1"}}, [(".limits.'a b'", "must be an integer, not a string")]),
        ({"label": "A"}, [("", "Expected `str` matching regex '^[a-z]*$' - at `$.label`")]),
        ({"backup": 1}, [(".backup", "must be a boolean or a table, not an integer")]),
        ({"backup": {"first": "1"}}, [(".backup.first", "must be an integer, not a string")]),
        ({"ratio": []}, [(".ratio", "must not be empty; write [a, b]")]),
        ({"target": 1}, [(".target", "must be a string, not an integer")]),
    ],
)
def test_each_mistake_is_reported_once(table: dict[str, Any], mistakes: list[tuple[str, str]]) -> None:
    """The rules of the kind come after those of its `Config`, but not for a field that is wrong already."""
    errors = resolve_config(Store(), {"target": "x", "quorum": 1} | table, FACTS).errors
    assert list(errors) == [(f"kind_config{field}", rule) for field, rule in mistakes]


def test_rules_between_fields_see_the_valid_part_of_an_inner_table() -> None:
    """A wrong value hides only the rules that name its field."""

    class Backed(Store):
        def validate(self, config: Any, facts: Any) -> sim.extension.Validated:
            del facts
            first = config["backup"]["first"]
            return sim.extension.Validated.of(
                config, [("backup.first", f"{first} is taken"), ("backup.first", "is after last")]
            )

    errors = resolve_config(Backed(), {"target": "x", "backup": {"first": 7, "last": "9"}}, FACTS).errors
    assert [rule for _, rule in errors] == ["must be an integer, not a string", "7 is taken"]
