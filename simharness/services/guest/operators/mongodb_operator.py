"""The operator of a MongoDB replica set. Like the preset, it needs `pymongo`.

Sources: the pages of `replSetGetStatus`, `replSetStepDown`, `replSetReconfig` and `fsync` in MongoDB's manual.
"""

from collections.abc import Callable
from typing import Any, Final

from simharness.services.guest.workloads.calls import Refused, action
from simharness.services.guest.workloads.status import Status

_TIMEOUT_MS: Final = 4_000
_PRIMARY: Final = "PRIMARY"
_REJECTIONS: Final = (
    *("NotWritablePrimary", "NotMaster", "Unauthorized", "InvalidReplicaSetConfig", "NotYetInitialized"),
    *("CommandFailed", "ConflictingOperationInProgress", "CurrentConfigNotCommittedYet", "ConfigurationInProgress"),
)
"""The errors of commands that have not begun."""


class MongoOperator:
    """Asks one member of the replica set."""

    def __init__(self, member: str) -> None:
        import pymongo  # noqa: PLC0415  # only a replica set needs it

        self._errors = pymongo.errors
        timeouts = dict.fromkeys(("serverSelectionTimeoutMS", "connectTimeoutMS", "socketTimeoutMS"), _TIMEOUT_MS)
        self._client = pymongo.MongoClient(member, directConnection=True, retryReads=False, **timeouts)

    def connect(self) -> None:
        """Reach the member. Without this, a request that was never sent would have an unknown outcome."""
        self._command("ping")

    def close(self) -> None:
        """Close the connections."""
        self._client.close()

    def _command(self, name: str, value: object = 1, **options: object) -> Any:
        try:
            return self._client.admin.command(name, value, **options)
        except (self._errors.OperationFailure, self._errors.NotPrimaryError) as error:
            details = error.details if isinstance(error.details, dict) else {}
            message = details.get("errmsg", str(error))
            raise (Refused if details.get("codeName") in _REJECTIONS else ConnectionError)(message) from error

    def status(self) -> Status:
        """Return the member's role and its majority commit point. Only a primary is sure to have its term on disk."""
        status = self._command("replSetGetStatus")
        primaries = [member for member in status["members"] if member["stateStr"] == _PRIMARY]
        is_leader = any(member.get("self") for member in primaries)
        committed = status["optimes"]["lastCommittedOpTime"]["ts"]
        return Status(
            is_leader=is_leader,
            follows=_host_of(primaries[0]["name"]) if len(primaries) == 1 and not is_leader else None,
            term=int(status["term"]) if is_leader else None,
            index=committed.time << 32 | committed.inc,
        )

    @action
    def step_down(self) -> None:
        """Make a primary hand over to a secondary that has caught up."""
        self._command("replSetStepDown", 3, secondaryCatchUpPeriodSecs=2)

    @action
    def step_up(self) -> None:
        """Make a secondary call an election."""
        self._command("replSetStepUp")

    @action
    def checkpoint(self) -> None:
        """Write all data files."""
        self._command("fsync")

    def remove_member(self, member: str) -> None:
        """Remove a member from the configuration, unless it is gone already. Only a primary can, and not itself."""
        if self.status().follows == member:
            self.step_up()
        self._reconfigure(lambda members: [each for each in members if _host_of(each["host"]) != member])

    def add_member(self, member: str) -> None:
        """Add a member with the defaults, unless it is there already."""

        def with_member(members: list[Any]) -> list[Any]:
            if any(_host_of(each["host"]) == member for each in members):
                return members
            return [*members, {"_id": max(each["_id"] for each in members) + 1, "host": member}]

        self._reconfigure(with_member)

    def _reconfigure(self, change: Callable[[list[Any]], list[Any]]) -> None:
        """Also repeat an unchanged configuration, because the command returns once a majority has it."""
        config = self._command("replSetGetConfig")["config"]
        config.pop("term", None)
        self._command(
            "replSetReconfig", config | {"version": config["version"] + 1, "members": change(config["members"])}
        )


def _host_of(address: str) -> str:
    return address.partition(":")[0]
