"""The events with which an external host reports an error.

The code of an *external* host runs outside the simulator; see `Kind.is_external`. Such a host cannot abort a run
with an exception, so it records its errors. The names of these events and fields are part of the bundle format.
"""

from typing import Final

PROGRAM_FAILED: Final = "ProgramFailed"
"""The host's code has failed. By default, a scenario with external hosts asserts that this event never occurs.

- `signature` names the error without its varying details. Two failures are the same if their signatures are equal.
- `error` is the message, and `traceback` is the stack.
- `raised`, if the error is an exception, is a `Raised`.
"""
PROGRAM_ERROR_TOLERATED: Final = "ProgramErrorTolerated"
"""An error that does not fail the run. It has the fields of `PROGRAM_FAILED`, and `excuse` may say why."""

STATUS_EVENT: Final = "MemberStatus"
"""A workload has polled `member`. `status` has the fields of the answer, and `id` numbers the polls."""
WORKLOAD_FAILED: Final = "WorkloadFailed"
"""The host has checked a history itself, and fails next. The fields are those of a `Judgement`:

- `note`: what is wrong, in one sentence.
- `operations`: the `id` of each operation that proves it, as in the host's `Operation` events.
- `statuses`, if it has any: the `id` of each `MemberStatus` event that proves it.
- `reasons`: for a cycle, why each of them must precede the next one. Otherwise it is empty.

A system that has not recovered in time also gives lines with `details`, and higher `limits` to try, such as `recovery_seconds=120`.
"""
IS_WORKLOAD_VERDICT: Final = "is_workload_verdict"
"""The field that marks the `PROGRAM_FAILED` event which follows from a `WORKLOAD_FAILED` event."""

STALE_IMPORT: Final = "stale-import"
"""The rule of an abort, or the signature of a failure: the host has got a module that was imported too early."""
SHARES_IMPORTS: Final = "shares_imports"
"""The setting of an external host that avoids `STALE_IMPORT`, if it is false."""
