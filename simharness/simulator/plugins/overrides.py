"""Apply `--bug NAME` and `--option SYSTEM.NAME=VALUE` to the peers of a scenario.

A system's plugin declares each `Option` as a field in the `kind_config` of its host kinds. A planted
bug is a deliberate defect that the option `bug` switches on, to show that the tests can find it.

The command line and the pytest plugin call `Overrides.parse`, pass `reconfigure` to the scenario
loader, and finally call `refuse_if_unused`.
"""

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
    """The option's full name, `SYSTEM.NAME`."""
    option: Option
    value: str


class Overrides(NamedTuple):
    """The planted bugs and options of a command line. Build it with `parse`."""

    bugs: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    """Each as `SYSTEM.NAME=VALUE`."""
    settings: tuple[tuple[_Setting, ...], ...] = ()
    """One group for each entry of `bugs`, followed by one for each entry of `options`.

    A group has several settings only if several systems have a bug of the same name.
    """

    @classmethod
    def parse(cls, bugs: Iterable[str] = (), options: Iterable[str] = ()) -> "Overrides":
        """Look up bugs and options in the plugins. Bug names are case-insensitive.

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
        return _format_warnings((option, value) for group in self.settings for _, option, value in group)

    def reconfigure(self, kind: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a peer's `kind_config` with the values in it. The kind's validation reports malformed tables."""
        for group in self.settings:
            for setting in group:
                config = _apply_setting(setting, kind, config)
        return config

    def applied_to(self, kind: str, config: Mapping[str, Any]) -> list[int]:
        """Return the indices in `settings` of the bugs and options that are set in a peer's `kind_config`."""
        return [
            index
            for index, group in enumerate(self.settings)
            if any(value in _configured_values(option, kind, config) for _, option, value in group)
        ]

    def applied_in(self, scenario: Scenario) -> list[int]:
        """Return the indices in `settings` of the bugs and options that are set in any peer."""
        return [index for peer in scenario.peers for index in self.applied_to(peer.kind, peer.kind_config)]

    def refuse_if_unused(self, scenarios: Iterable[Scenario], applied: Iterable[int] = ()) -> None:
        """Refuse an override that applies to no peer, or a run could pass without ever having the bug.

        Args:
            scenarios: The scenarios, with the overrides in them.
            applied: The results of `applied_to` for other peers.

        Raises:
            UsageError: If a bug or an option is unused.
        """
        if not self.settings:
            return
        used = set(applied)
        for scenario in scenarios:
            used.update(self.applied_in(scenario))
        for index, group in enumerate(self.settings):
            if index not in used:
                kinds = " or ".join([kind for setting in group for kind in setting.option.fields])
                rule = f"no scenario here has a {kinds} peer to which {group[0].value} applies"
                raise UsageError("--bug" if index < len(self.bugs) else "--option", rule)


def bugs_switched_on(scenario: Scenario) -> tuple[str, ...]:
    """Return the planted bugs that any peer has switched on, sorted."""
    options = {kind: _bug_option(kind) for kind in _kind_names(scenario)}
    bugs: set[str] = set()
    for peer in scenario.peers:
        bugs.update(_configured_values(options[peer.kind], peer.kind, peer.kind_config))
    return tuple(sorted(bugs))


def option_warnings(scenario: Scenario) -> list[str]:
    """Return a line for each option that weakens the verdicts of a scenario, such as `rules switched off: A, B`."""
    plugin_by_kind = {kind: plugin_with("kinds", kind) for kind in _kind_names(scenario)}
    settings = []
    for peer in scenario.peers:
        plugin = plugin_by_kind[peer.kind]
        if plugin is None:
            continue
        for option in plugin.options.values():
            settings += [(option, value) for value in _configured_values(option, peer.kind, peer.kind_config)]
    return _format_warnings(settings)


def _kind_names(scenario: Scenario) -> list[str]:
    return list(dict.fromkeys([peer.kind for peer in scenario.peers]))


def _format_warnings(settings: Iterable[tuple[Option, object]]) -> list[str]:
    values: dict[str, set[str]] = {}
    for option, value in settings:
        if option.warning:
            values.setdefault(option.warning, set()).add(str(value))
    return [f"{warning}: {', '.join(sorted(names))}" for warning, names in values.items()]


def without_bugs(kind: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a peer's `kind_config` with its planted bugs switched off."""
    option = _bug_option(kind)
    table, _ = _locate(option, kind, config)
    if table is None:
        return config
    return _replaced(config, option.fields[kind], None)


def _apply_setting(setting: _Setting, kind: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
    table, field = _locate(setting.option, kind, config)
    if table is None:
        return config
    path = setting.option.fields[kind]
    if not setting.option.is_list:
        return _replaced(config, path, setting.value)
    current = table.get(field, [])
    if isinstance(current, list) and setting.value not in current:
        return _replaced(config, path, [*current, setting.value])
    return config


def _bug_option(kind: str) -> Option:
    """Return the `bug` option of a host kind's system, or else an option that matches no peer."""
    plugin = plugin_with("kinds", kind)
    if plugin is None or BUG not in plugin.options:
        return Option(fields={}, choices=())
    return plugin.options[BUG]


def _locate(option: Option, kind: str, config: Mapping[str, Any]) -> tuple[Mapping[str, Any] | None, str]:
    """Return the table that holds the option's field, and the field's name. The table is None if the peer has none."""
    if kind not in option.fields:
        return None, ""
    *path, field = option.fields[kind].split(".")
    table: Any = config
    for name in path:
        table = table.get(name) if isinstance(table, Mapping) else None
    return table if isinstance(table, Mapping) else None, field


def _configured_values(option: Option, kind: str, config: Mapping[str, Any]) -> Sequence[Any]:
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
    if value is None:
        return {key: item for key, item in table.items() if key != name}
    return {**table, name: value}


def _all_options() -> dict[str, Option]:
    """Return the options of all systems, by `SYSTEM.NAME`."""
    return {f"{owner}.{name}": option for owner, plugin in plugins().items() for name, option in plugin.options.items()}


def _choices(option: Option) -> Sequence[str]:
    return [*map(str, load_reference(option.choices))] if isinstance(option.choices, str) else option.choices


def _settings_of_bug(bug: str) -> tuple[_Setting, ...]:
    options = [(name, option) for name, option in _all_options().items() if name.endswith(f".{BUG}")]
    known = [_Setting(name, option, value) for name, option in options for value in _choices(option)]
    matching = tuple([setting for setting in known if setting.value.upper() == bug.upper()])
    if not matching:
        # This raises the usual error, which lists the choices.
        choose(bug, [setting.value for setting in known], what="bug", field="--bug")
    return matching


def _setting_of_option(text: str) -> _Setting:
    name, _, value = text.partition("=")
    options = _all_options()
    option = options[choose(name, options, what="option", field="--option")]
    return _Setting(name, option, choose(value, _choices(option), what=name, field="--option"))
