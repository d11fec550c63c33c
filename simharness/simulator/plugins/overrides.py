"""`--bug NAME` and `--option SYSTEM.NAME=VALUE`: set a field of `kind_config` in every peer of a system (ruling K1)."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from simharness.simulator.plugins.plugin import Option
from simharness.simulator.plugins.registry import plugin_with, plugins
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.code_reference import load_reference
from simharness.support.errors import UsageError, choose

BUG: Final = "bug"
"""The option of a system that switches its planted bugs on."""


class _Setting(NamedTuple):
    """One value for one option."""

    name: str
    option: Option
    value: str


class Overrides(NamedTuple):
    """The planted bugs and options of a command line. Build it with `parse`."""

    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    """Each as `SYSTEM.NAME=VALUE`."""
    settings: tuple[tuple[_Setting, ...], ...] = ()
    """The fields that each bug and each option sets. Several systems may have a bug of the same name."""

    @classmethod
    def parse(cls, bugs: Iterable[str] = (), options: Iterable[str] = ()) -> "Overrides":
        """Look up the names. Those of bugs may be in any case.

        Raises:
            InputError: If a name or a value is unknown, or a field that is not a list gets two values.
        """
        by_bug = {settings[0].value: settings for settings in map(_settings_of_bug, bugs)}
        by_option = {text: (_setting_of_option(text),) for text in options}
        settings = (*by_bug.values(), *by_option.values())
        values: dict[str, str] = {}
        for name, option, value in (setting for group in settings for setting in group):
            if not option.is_list and values.setdefault(name, value) != value:
                rule = f"{name} takes one value, not both {values[name]} and {value}"
                raise UsageError("--bug" if value in by_bug else "--option", rule)
        return cls(tuple(by_bug), tuple(by_option), settings)

    def words(self, option_flag: str = "--option") -> list[str]:
        """Return the command-line options that give the same overrides."""
        return [f"{option_flag}={text}" for text in self.options] + [f"--bug={name}" for name in self.bugs]

    def warnings(self) -> list[str]:
        """Return a line for each option that weakens verdicts."""
        return _warnings((option, value) for group in self.settings for _, option, value in group)

    def reconfigure(self, kind: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a peer's `kind_config` with the values in it. The kind's validation reports malformed tables."""
        for group in self.settings:
            for _, option, value in group:
                table, field = _locate(option, kind, config)
                if table is None:
                    continue
                if not option.is_list:
                    config = _replaced(config, option.fields[kind], value)
                elif isinstance(listed := table.get(field, []), list) and value not in listed:
                    config = _replaced(config, option.fields[kind], [*listed, value])
        return config

    def applied_to(self, kind: str, config: Mapping[str, Any]) -> list[int]:
        """Return the indices in `settings` of the bugs and options that are set in a peer's `kind_config`."""
        return [
            index
            for index, group in enumerate(self.settings)
            if any(value in _values(option, kind, config) for _, option, value in group)
        ]

    def applied_in(self, scenario: Scenario) -> list[int]:
        """Return the indices in `settings` of the bugs and options that are set in any peer."""
        return [index for peer in scenario.peers for index in self.applied_to(peer.kind, peer.kind_config)]

    def refuse_if_unused(self, scenarios: Iterable[Scenario], applied: Iterable[int] = ()) -> None:
        """Refuse a bug or an option that applies to no peer. Else a run would pass that never had the bug.

        Args:
            scenarios: The scenarios, with the overrides in them.
            applied: The results of `applied_to` for other peers.

        Raises:
            UsageError: If there is one.
        """
        if not self.settings:
            return
        used = {*applied, *[index for scenario in scenarios for index in self.applied_in(scenario)]}
        for index, group in enumerate(self.settings):
            if index not in used:
                kinds = " or ".join([kind for setting in group for kind in setting.option.fields])
                rule = f"no scenario here has a {kinds} peer to which {group[0].value} applies"
                raise UsageError("--bug" if index < len(self.bugs) else "--option", rule)


def bugs_switched_on(scenario: Scenario) -> tuple[str, ...]:
    """Return the planted bugs that any peer has switched on, sorted."""
    options = {kind: _bug_option(kind) for kind in dict.fromkeys([peer.kind for peer in scenario.peers])}
    return tuple(
        sorted({name for peer in scenario.peers for name in _values(options[peer.kind], peer.kind, peer.kind_config)})
    )


def option_warnings(scenario: Scenario) -> list[str]:
    """Return a line for each option that weakens the verdicts of a scenario, such as `rules switched off: A, B`."""
    owners = {kind: plugin_with("kinds", kind) for kind in dict.fromkeys([peer.kind for peer in scenario.peers])}
    return _warnings(
        (option, value)
        for peer in scenario.peers
        if (plugin := owners[peer.kind]) is not None
        for option in plugin.options.values()
        for value in _values(option, peer.kind, peer.kind_config)
    )


def _warnings(settings: Iterable[tuple[Option, object]]) -> list[str]:
    values: dict[str, set[str]] = {}
    for option, value in settings:
        if option.warning:
            values.setdefault(option.warning, set()).add(str(value))
    return [f"{warning}: {', '.join(sorted(names))}" for warning, names in values.items()]


def without_bugs(kind: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a peer's `kind_config` with its planted bugs switched off."""
    option = _bug_option(kind)
    return config if _locate(option, kind, config)[0] is None else _replaced(config, option.fields[kind], None)


def _bug_option(kind: str) -> Option:
    plugin = plugin_with("kinds", kind)
    return plugin.options[BUG] if plugin is not None and BUG in plugin.options else Option({}, ())


def _locate(option: Option, kind: str, config: Mapping[str, Any]) -> tuple[Mapping[str, Any] | None, str]:
    """Return the table that holds the option's field, and the field's name. The table is None if the peer has none."""
    if kind not in option.fields:
        return None, ""
    *path, field = option.fields[kind].split(".")
    table: Any = config
    for name in path:
        table = table.get(name) if isinstance(table, Mapping) else None
    return table if isinstance(table, Mapping) else None, field


def _values(option: Option, kind: str, config: Mapping[str, Any]) -> Sequence[Any]:
    """Return the values that an option has in a peer's `kind_config`."""
    table, field = _locate(option, kind, config)
    value = None if table is None else table.get(field)
    if isinstance(value, list | tuple):
        return value
    return [value] if value else []


def _replaced(table: Mapping[str, Any], path: str, value: object) -> dict[str, Any]:
    """Return a copy of a table with a value at a dotted path. None removes the field."""
    name, _, rest = path.partition(".")
    if rest:
        return {**table, name: _replaced(table[name], rest, value)}
    return {key: item for key, item in table.items() if key != name} if value is None else {**table, name: value}


def _options() -> dict[str, Option]:
    """Return the options of all systems, by `SYSTEM.NAME`."""
    return {f"{owner}.{name}": option for owner, plugin in plugins().items() for name, option in plugin.options.items()}


def _choices(option: Option) -> Sequence[str]:
    return [*map(str, load_reference(option.choices))] if isinstance(option.choices, str) else option.choices


def _settings_of_bug(bug: str) -> tuple[_Setting, ...]:
    options = [(name, option) for name, option in _options().items() if name.endswith(f".{BUG}")]
    known = [_Setting(name, option, value) for name, option in options for value in _choices(option)]
    matching = tuple([setting for setting in known if setting.value.upper() == bug.upper()])
    if not matching:
        choose(bug, [setting.value for setting in known], what="bug", field="--bug")
    return matching


def _setting_of_option(text: str) -> _Setting:
    name, _, value = text.partition("=")
    options = _options()
    option = options[choose(name, options, what="option", field="--option")]
    return _Setting(name, option, choose(value, _choices(option), what=name, field="--option"))
