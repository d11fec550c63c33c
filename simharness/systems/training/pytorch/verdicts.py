"""How a claim about a job can end other than with a Pass. A claim that holds simply returns."""


class ClaimFailedError(AssertionError):
    """The job violates the claim. The message names the step, the rank and what differs."""


class InconclusiveError(AssertionError):
    """The comparison cannot be made. The message gives the reason. The test fails, because it has shown nothing."""


class NotApplicableError(Exception):
    """The job does not promise this, as with a sampler that draws with replacement. The test is skipped."""
