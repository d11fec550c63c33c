"""Find the secrets of a scenario: the values that its file and its bundle hold only as references."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from simharness.simulator.plugins.external_peers import env_files_of
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.support.env_file import file_candidates
from simharness.support.secret_masks import Secrets
from simharness.support.secret_sources import is_literal, remember, secrets_from, shell_candidates


def secrets_of(scenario: Scenario, file_text: str = "") -> Secrets:
    """Return the secrets of a scenario, and add them to those that all output is masked with.

    `file_text` is the text of the file that the scenario was just read from, if any.
    """
    return secrets_of_peers(scenario.peers, scenario.name, msgspec.to_builtins(scenario.test), file_text)


def secrets_of_peers(
    peers: Sequence[PeerDecl], name: str = "", test: Mapping[str, Any] | None = None, file_text: str = ""
) -> Secrets:
    """Do the same for the parts of a scenario.

    A setting that the user wrote as a literal is public, even if a variable has the same value.
    Plain words, such as `inventory`, have two more rules:

    - A word of the shell is a secret only if a setting contains it. Otherwise a match is chance.
    - A word of an `env_file` is public if the test names it too, as in the command `python inventory.py`.
    """
    names = "\n".join([name, *(f"{peer.id}\n{peer.kind}" for peer in peers)])
    variables = "\n".join(strings_in([peer.kind_config.get("env") for peer in peers]))
    other_settings = [value for peer in peers for key, value in peer.kind_config.items() if key != "env"]
    settings = "\n".join(strings_in([other_settings, test]))

    from_files = [candidate for path in env_files_of(peers) for candidate in file_candidates(path)]
    public_values = [candidate.value for candidate in from_files if candidate.is_plain and candidate.value in settings]
    from_shell = [
        candidate
        for candidate in shell_candidates()
        if not candidate.is_plain or candidate.value in variables or candidate.value in settings
    ]
    public_values += [candidate.value for candidate in (*from_files, *from_shell) if candidate.value in names]
    public_values += [
        candidate.value
        for candidate in (*from_files, *from_shell)
        if (candidate.value in variables or candidate.value in settings) and is_literal(candidate, file_text)
    ]
    secrets = [candidate for candidate in (*from_files, *from_shell) if candidate.value not in public_values]
    remember(secrets, public_values)
    return secrets_from(secrets)


def strings_in(value: object) -> Iterator[str]:
    """Yield the strings in plain data, except for the keys."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from strings_in(item)
