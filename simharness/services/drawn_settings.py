"""Draw the settings of a test's services, and put them into a scenario. `system/settings.py` has the terms.

The replicas of a service share each setting, except for the *program*: the first word of the command, or a preset's
`server`. Its strategy has two values, an old and a new one, and each replica draws its own.

A `Selection` holds the Hypothesis choices of the settings that differ from their defaults. A scenario has only the
resulting peers, so it replays without the strategies.
"""

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.search.draws._hypothesis import draw_from
from simharness.search.shrink.origin import Choices
from simharness.search.unshared_imports import with_own_imports
from simharness.services.shared.service_table import table_of
from simharness.services.system.definitions import Service, ServiceSystem, service_words
from simharness.services.system.settings import Place, Threshold, default_of, draw_setting, filled, strategies_in
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.support.errors import ArgumentError

Selection = Mapping[str, Choices]
"""The choices of each setting that is not at its default, by `_Setting.key`."""

_FUNCTION_RESULT: Final = "command()"
"""The first item of the place of a strategy that a command function returns."""
_PROGRAM_SAMPLES: Final = 30


class _Setting(NamedTuple):
    service: str
    place: Place
    strategy: st.SearchStrategy[Any]
    label: str
    """What reports put before its value, such as `LEVEL=`."""
    peer: str = ""
    """The replica, if each draws its own value."""
    threshold: Threshold[Service] | None = None

    @property
    def key(self) -> str:
        return " ".join(map(str, (self.peer or self.service, *self.place)))


class DrawnSettings:
    """The settings of one test.

    Args:
        system: The test's system, with the defaults.
        build_peers: Returns the peers of a system like it.
        variables_of: Returns the names of a peer's environment variables in `system`.

    Raises:
        ArgumentError: If a strategy for a program does not have two values.
    """

    def __init__(
        self,
        system: ServiceSystem,
        build_peers: Callable[[ServiceSystem], tuple[PeerDecl, ...]],
        variables_of: Callable[[str], Collection[str]],
    ) -> None:
        self._system = system
        self._build_peers = build_peers
        self._variables_of = variables_of
        self._settings = {setting.key: setting for name in system.services for setting in _settings_of(system, name)}
        self._new_programs = {each.service: self._new_program(each) for each in self._settings.values() if each.peer}
        self._applied: dict[str, tuple[tuple[PeerDecl, ...], dict[str, list[str]]]] = {}
        """The peers and the descriptions for each selection so far."""

    def draw(self, seed: str | None, subject: str) -> Selection:
        """Draw the user's settings, and the thresholds of the service `subject`. Without a seed, keep all defaults."""
        selection = {}
        for key, setting in self._settings.items():
            threshold = setting.threshold
            if seed is None or (threshold is not None and setting.service != subject):
                continue
            value, choices = draw_setting(setting.strategy, f"{seed} {key}")
            if threshold is not None and threshold.is_always_set:
                selection[key] = (1,)
            elif value != default_of(setting.strategy):
                selection[key] = choices
        return selection

    def strategy_of(self, key: str) -> st.SearchStrategy[Any]:
        """Return the strategy of a setting."""
        return self._settings[key].strategy

    def apply(self, scenario: Scenario, selection: Selection) -> Scenario:
        """Return a scenario with only these settings. One that the test no longer has is ignored."""
        has_settings = any(service.drawn for service in table_of(scenario).services.values())
        if not (selection or has_settings or self._new_programs):
            return scenario
        identity = repr(sorted(selection.items()))
        if identity not in self._applied:
            self._applied[identity] = self._build(selection)
        peers, descriptions = self._applied[identity]
        services = {
            name: replace(service, drawn=tuple(descriptions[name]), new_program=self._new_programs.get(name, ""))
            for name, service in table_of(scenario).services.items()
        }
        return replace(scenario, peers=with_own_imports(peers), test=replace(table_of(scenario), services=services))

    def _build(self, selection: Selection) -> tuple[tuple[PeerDecl, ...], dict[str, list[str]]]:
        system = self._system
        values = [
            (setting, value)
            for key, setting in self._settings.items()
            if key in selection
            for value, _ in draw_from(setting.strategy, selection[key])
            if value != default_of(setting.strategy)
        ]
        by_peer = {}
        descriptions: dict[str, list[str]] = {name: [] for name in system.services}
        for name in system.services:
            for peer in system.peers(name):
                own = [(each, value) for each, value in values if each.service == name and each.peer in ("", peer)]
                by_peer[peer], applied = self._service_with(name, peer, own)
                texts = [_describe(setting, value) for setting, value in applied]
                descriptions[name] += [text for text in texts if text not in descriptions[name]]
        return self._build_peers(dataclasses.replace(system, drawn_services=by_peer)), descriptions

    def _service_with(
        self, name: str, peer: str, values: Sequence[tuple[_Setting, object]]
    ) -> tuple[Service, list[tuple[_Setting, object]]]:
        """Return the service of one replica, and those of the values that it has."""
        applied = [(setting, value) for setting, value in values if setting.threshold is None]
        service = _with_values(self._system, name, peer, {setting.place: value for setting, value in applied})
        assert not callable(service.command)
        users_choices = {*[word.partition("=")[0] for word in service.command], *service.env, *self._variables_of(peer)}
        for setting, value in values:
            if setting.threshold is not None and users_choices.isdisjoint(setting.threshold.conflicts):
                service = setting.threshold.apply(service, value)
                applied.append((setting, value))
        return service, applied

    def _new_program(self, setting: _Setting) -> str:
        old = default_of(setting.strategy)
        samples = [draw_setting(setting.strategy, str(seed))[0] for seed in range(_PROGRAM_SAMPLES)]
        others = list(dict.fromkeys(value for value in samples if value != old))
        if len(others) != 1:
            rule = "must be drawn from two values, the older first, as in `st.sampled_from([old, new])`"
            raise ArgumentError(f"the program of {setting.service}", rule)
        service, _ = self._service_with(setting.service, setting.peer, [(setting, others[0])])
        assert not callable(service.command)
        self._build_peers(dataclasses.replace(self._system, drawn_services={setting.peer: service}))  # it must exist
        return service.command[0]


def has_drawn_program(system: ServiceSystem, name: str) -> bool:
    """Tell whether a service's program is a strategy."""
    return any(setting.peer for setting in _settings_of(system, name))


def _settings_of(system: ServiceSystem, name: str) -> Iterator[_Setting]:
    service = system.services[name]
    replicas = system.peers(name)
    arguments = {} if service.recipe is None else dict(service.recipe.arguments)
    settings = [_Setting(name, place, each, _label_of(arguments, place)) for place, each in strategies_in(arguments)]
    words = _settings_of_function(system, name)
    settings += {setting.place: setting for peer in replicas for setting in words[peer].values()}.values()
    for setting in settings:
        if setting.place in (("server",), (0, 0), ("command", 0), (_FUNCTION_RESULT, 0)):
            yield from [setting._replace(label=f"{peer} runs ", peer=peer) for peer in replicas]
        else:
            yield setting
    for threshold in service.thresholds:
        strategy = st.sampled_from([None, *threshold.values])
        yield _Setting(name, (threshold.name,), strategy, f"{threshold.name}=", threshold=threshold)


def _settings_of_function(system: ServiceSystem, name: str) -> dict[str, dict[Place, _Setting]]:
    """Return the settings in the result of a command function for each replica, by their place in that result.

    The commands may differ in length. So replicas share a setting if they have an equal strategy after the same flag.
    """
    function = system.services[name].command
    replicas = system.peers(name)
    shared: dict[tuple[str, str, int], _Setting] = {}
    by_peer: dict[str, dict[Place, _Setting]] = {peer: {} for peer in replicas}
    for peer in replicas:
        command = function(peer, replicas) if callable(function) else ()
        counts = Counter[tuple[str, str]]()
        for place, strategy in strategies_in(command):
            look = (_label_of(command, place), repr(strategy))
            counts[look] += 1
            owner = () if peer == replicas[0] else (peer,)
            setting = _Setting(name, (_FUNCTION_RESULT, *owner, *place), strategy, look[0])
            by_peer[peer][place] = shared.setdefault((*look, counts[look]), setting)
    return by_peer


def _label_of(arguments: Any, place: Place) -> str:
    """Return the name of an option or a variable, or the flag before a word of a command."""
    *outer, last = place or (0,)
    if isinstance(last, str):
        return f"{last}="
    for key in outer:
        arguments = arguments[key]
    previous = arguments[last - 1] if last else ""
    return f"{previous} " if isinstance(previous, str) and previous.startswith("-") and "=" not in previous else ""


def _describe(setting: _Setting, value: object) -> str:
    if value is None:
        return f"{setting.label}(left out)"
    if isinstance(value, str) and value.startswith("--") and not setting.label.endswith("="):
        return value  # a flag of its own
    return f"{setting.label}{getattr(value, '__name__', value)}"


def _with_values(system: ServiceSystem, name: str, peer: str, values: Mapping[Place, object]) -> Service:
    """Return the service of one replica, with a plain command. Changes that were made after its recipe stay."""
    service = system.services[name]
    if service.recipe is not None and values:
        default = service.recipe.with_values({})
        drawn = service.recipe.with_values(values)
        names = [field.name for field in dataclasses.fields(service)]
        changes = {name: getattr(drawn, name) for name in names if getattr(drawn, name) != getattr(default, name)}
        service = dataclasses.replace(service, **changes)
    if not callable(service.command):
        return service
    settings = _settings_of_function(system, name)[peer]
    own_values = {place: values[setting.place] for place, setting in settings.items() if setting.place in values}
    command = filled(service.command(peer, system.peers(name)), own_values)
    return dataclasses.replace(service, command=service_words(command))
