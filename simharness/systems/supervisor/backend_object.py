"""One object of the batch scheduler in memory."""

import msgspec

from simharness.systems.supervisor.effects import ObjectState


class BackendObject(msgspec.Struct, kw_only=True, eq=False):
    """Ground truth of one object. Its identity is (job, n, a, id); `opened`: it could run at some time."""

    job: str
    n: int
    a: int
    id: int
    created_at: int
    visible_at: int
    gated: bool = True
    opened: bool = False
    held: bool = False
    bit: bool = False
    state: ObjectState = "pending"
    cause: str | None = None
    lost: bool = False
    lost_until: int | None = None
    runs: int = 0
    stop_requested: bool = False
    revived: bool = False
    kill_at: int | None = None
    ended_at: int | None = None
    purge_at: int | None = None
    purged: bool = False

    @property
    def obj(self) -> str:
        """Its identity within the job, as events and views spell it."""
        return f"{self.n}/{self.a}/{self.id}"

    @property
    def alive(self) -> bool:
        """Whether it is not ended."""
        return self.state != "ended"
