"""Property tests with Hypothesis: state machines, scenario spaces, and the conformance suite for host kinds."""
