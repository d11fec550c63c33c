"""Tests of `simharness.simulator`."""
