"""The commands of one run, and the rules for their answers.

The start and the end of a command are recorded as `Operation` events, just as a client would record them.
"""

from functools import partial
from typing import Any

from simharness.simulator.engine.records import COMMAND_ID, OPERATION
from simharness.simulator.hosts.host import Answer
from simharness.support import canonical_json
from simharness.support.errors import EngineAbort
from simharness.support.safe_repr import shown


class Commands:
    """Matches answers with commands. Both methods return the event for the caller to record."""

    def __init__(self) -> None:
        self.answers: dict[int, Answer] = {}
        """The first answer to each command, by its id."""
        self._definite_answers: dict[int, tuple[str, Any]] = {}
        """The outcome and the result of each command that has an answer other than `unknown`."""
        self._peer_by_command: dict[int, str] = {}

    def give(self, command_id: int, peer_id: str, call: str, key: Any, argument: Any) -> dict[str, Any]:
        """Note that a peer is given a command."""
        self._peer_by_command[command_id] = peer_id
        return _operation(command_id, "invoke", {"call": call, "key": key, "argument": argument})

    def answer(self, answer: Answer, peer_id: str, now_ns: int) -> dict[str, Any] | None:
        """Take a peer's answer. Only the first answer to a command has an event.

        Raises:
            EngineAbort: If the answer is invalid or contradicts an earlier one.
        """
        abort = partial(EngineAbort, host_id=peer_id, at_ns=now_ns)
        if type(answer.id) is not int or self._peer_by_command.get(answer.id) != peer_id:
            raise abort(
                rule="unknown-command", detail=f"answers the command {shown(answer.id)}, which it was not given"
            )
        if answer.outcome not in ("ok", "fail", "unknown"):
            raise abort(
                rule="unknown-action",
                detail=f"the outcome of an answer is {shown(answer.outcome)}, not ok, fail or unknown",
            )
        try:  # make two copies, because the test code that reads `answers` may modify its copy
            recorded = canonical_json.copy({"result": answer.result})
            returned = canonical_json.copy({"result": answer.result})
        except ValueError as error:
            raise abort(rule="unwritable-event", detail=str(error)) from None
        if answer.outcome != "unknown":
            given = (answer.outcome, recorded["result"] if answer.ok else None)
            first = self._definite_answers.setdefault(answer.id, given)
            if given != first:
                both = f"answers the command {answer.id} with {shown(first)}, then with {shown(given)}"
                raise abort(rule="contradictory-answer", detail=f"{both}; answer once, and ignore later replies")
        if answer.id in self.answers:
            return None
        self.answers[answer.id] = Answer(answer.id, returned["result"], answer.outcome)
        return _operation(answer.id, answer.outcome, recorded)


def _operation(command_id: int, phase: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Return an `Operation` event. The prefix of its id sets it apart from the operations that hosts record themselves."""
    return {"kind": OPERATION, "type": phase, "id": f"{COMMAND_ID}{command_id}", **fields}
