"""The parts of a failure report that only real processes have: their output, errors and requests."""
